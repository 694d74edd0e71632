//! Internal crate of Quorate: its commands, replies and wire formats.
//!
//! Any release may change this API. Programs use `quorate-client`, which exports the module `reply`
//! and keeps it stable.
//!
//! Clients send requests as RESP or inline text (`resp`), or as binary frames (`frame`). `command`
//! parses a request into an `op`, whatever its format. `reply` defines the replies, and `cause`
//! says why an error has occurred. Nodes exchange the messages in `peer`, `cache` and
//! `snapshot_messages`, encoded as in `wire`. `acl` defines users, and `rights` decides what they
//! may do. `limits` holds all limits.
//!
//! This crate does no I/O and reads no clock.
#![warn(missing_docs)]

pub mod acl;
pub mod backup;
pub mod before_login;
pub mod cache;
pub mod cause;
pub mod command;
pub mod database;
pub mod feature_level;
pub mod frame;
pub mod health;
pub mod id;
pub mod library_keys;
pub mod limits;
pub mod line;
pub mod live_messages;
pub mod long_keys;
pub mod members;
pub mod op;
pub mod pattern;
pub mod peer;
pub mod peer_framing;
pub mod placement;
mod push;
pub mod reply;
pub mod resources;
pub mod resp;
pub mod rights;
pub mod sentinel;
mod shared_work;
pub mod snapshot_chunks;
pub mod snapshot_messages;
pub mod spread;
mod telnet;
pub mod tracked_push;
pub mod user_text;
pub mod wire;
mod work;
