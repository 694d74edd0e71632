//! The tests that take long or need PostgreSQL. `cargo test` skips them, and `.ci/run` runs them.

mod cache_coherence;
mod checked_load;
mod client_libraries;
mod client_memory;
mod connections;
mod disk_failures;
mod health;
mod helm_chart;
mod key_file_reloads;
mod logins;
mod message_files;
mod monitoring;
mod network_partition;
mod node_replacement;
mod node_sessions;
mod postgres_relay;
mod rolling_upgrade;
mod script_limits;
mod secured_clients;
mod simulation;
mod slow_services;
mod status;
mod systemd_unit;
mod tls;
mod vanished_clients;
