//! Reads what people type: addresses, lists, numbers, sizes, durations and paths. All programs use
//! these functions, for flags, environment variables and settings files alike.
//!
//! Invariants:
//! - Each form that the manual shows stays valid, and no form changes its meaning.
//! - A form with two meanings is an error that says what to write.
//! - An error is one line, and quotes no text that may hold a password. The caller adds the name
//!   of the setting.

mod address;
mod path;
mod quantity;
mod text;
mod variables;

pub use address::{ADMIN_PORT, CLIENT_PORT, ListenError, PEER_PORT, address, listen_address, without_scheme};
pub(crate) use address::{Endpoint, LOOPBACK};
pub use path::{expand_path, path};
pub use quantity::{duration, milliseconds, number, size};
pub use text::{file_text, list, nearest, quoted, trim};
pub use variables::{VARIABLES, is_blank_variable, misspelt_variables, unknown_variables};
