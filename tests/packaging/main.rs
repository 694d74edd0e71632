//! Tests the Helm chart and the systemd units.

mod helm_chart;
mod systemd_unit;
