//! What a node makes of the cluster secret: its TLS settings, root's password, and the exceptions
//! of `--allow`.
//!
//! Whether a node has a secret, and what it allows, is fixed at its start. Only the [`Keys`] change
//! while it runs.

mod key_files;
mod keys;
pub(crate) mod marker_file;
mod settings;
mod start;
mod state;

pub use keys::Keys;
pub(crate) use settings::SecurityFlags;
pub use settings::{Allow, SecuritySettings};
pub(crate) use start::{start, warn_while_open};
pub use state::Security;
