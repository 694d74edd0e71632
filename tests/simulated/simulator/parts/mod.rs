//! The parts of a simulated cluster. None of them knows `World`, which connects them.

pub mod background;
pub mod backup;
pub mod client;
pub mod client_cache;
pub mod disk;
pub mod event;
pub mod mapped_files;
pub mod network;
pub mod node;
pub mod observers;
pub mod operator;
pub mod programs;
pub mod releases;
pub mod users;
pub mod wires;
pub mod zones;
