//! The settings of a node.
//!
//! They come from a TOML file, from environment variables `QUORATE_*` and from flags. Environment
//! variables override the file, and flags override both. The same parser reads all three sources.
//! The settings are checked once, at the start, before anything is written or sent.

mod addresses;
mod check;
mod data_place;
mod effective;
mod error;
mod file;
mod flags;
mod founders;
pub(crate) mod sentinel;
pub(crate) mod values;

pub(crate) use check::{check_node_id, of_node, read};
pub(crate) use data_place::holds_data;
pub use effective::{Config, Origin};
pub use error::SettingsError;
pub use flags::NodeFlags;
pub(crate) use founders::{founders_spec, parse_cluster};
pub use values::{Eviction, LogFormat};
