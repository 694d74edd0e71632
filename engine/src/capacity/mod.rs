//! The rules for memory and disk space. docs/internals/full-node.md explains them.
//!
//! | module | question |
//! |---|---|
//! | `thresholds` | How large is each reserve and margin? |
//! | `usage` | What have the nodes measured? |
//! | `replicas` | Which node limits a shard? |
//! | `reclaim` | What gives way, in which order, and how much? |
//! | `admission` | May this command, entry or snapshot take room? |
//! | `delivery` | How many jobs may run on a full node? |
//!
//! The rules take plain values and return decisions. `engine/` and `shard/` measure, ask and act.
//!
//! Invariant: a decision affects the replicated state only through a command that the leader logs.
//! So a rule can change without a feature level.

pub(crate) mod admission;
pub(crate) mod delivery;
pub(crate) mod reclaim;
pub(crate) mod replicas;
pub(crate) mod thresholds;
pub(crate) mod usage;

#[cfg(test)]
mod tests;
