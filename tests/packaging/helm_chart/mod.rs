//! Tests the Helm chart without a container runtime: its values, its objects on a real API server,
//! and its pods as processes.

mod api_server;
mod chart;
mod monitoring;
mod operations;
mod pods;
mod values;
