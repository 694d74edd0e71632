//! Decides whether a command is accepted, before it changes anything.
//!
//! | file | purpose |
//! |---|---|
//! | `room.rs` | the limits of topics, tenants, groups and the shard |
//! | `duplicates.rs` | whether an earlier message stands for a PUB |
//! | `name_tenants.rs` | whether that message belongs to another tenant |
//! | `transaction.rs`, `plan.rs`, `earlier_commands.rs` | the checks before EXEC |
//! | `work.rs` | how much work and memory a command needs |
//! | `full_node.rs` | which commands a full node still accepts |
//! | `references.rs` | whether the rows of a snapshot refer to existing topics and groups |

mod duplicates;
mod earlier_commands;
mod full_node;
pub(super) mod name_tenants;
pub(crate) mod plan;
pub(crate) mod references;
mod room;
mod transaction;
pub(super) mod work;
