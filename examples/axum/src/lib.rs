//! A shop whose orders wait for an approval, and are then charged once.

pub mod bank;
pub mod orders;
pub mod probes;
pub mod web;
