//! What a node measures about itself and its clients, for INFO, SLOWLOG, the metrics and the page.

pub mod histogram;
pub mod node_description;
pub mod slow_log;
pub mod traffic;
