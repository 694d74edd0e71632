//! Decides from the reply to a command whether the command has changed its keys.
//!
//! A node needs this for CLIENT TRACKING: it must report changed keys to its clients, but it sees
//! only the replies, not the keys in the shard.
//!
//! Invariant: a reply that is possible with and without a change is no proof.
//! `engine/src/state/keys/tests.rs` compares the proofs with the real effects of the commands.

use super::keys::{Set, When};
use crate::reply::Reply;

/// The reply that proves that a command has written all its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// No reply proves that the keys were written, because the same reply is possible if they were
    /// not.
    Never,
    /// Every reply except an error proves that the keys were written.
    Always,
    /// The reply OK proves that the keys were written.
    Ok,
    /// The reply nil proves that the key was written. An example is SET NX GET: it returns the old
    /// value, and it writes only if there was none.
    Nil,
    /// A value as the reply proves that the key was written. An example is SET XX GET: it returns
    /// the old value, and it writes only if there was one.
    Value,
    /// Exactly this number as the reply proves that the keys were written.
    Int(i64),
}

impl Done {
    /// Returns true if this reply proves that the command has written all its keys.
    #[must_use]
    pub fn matches(self, reply: &Reply) -> bool {
        match self {
            Self::Never => false,
            Self::Always => reply.failure().is_none(),
            Self::Ok => *reply == Reply::OK,
            Self::Nil => *reply == Reply::Nil,
            Self::Value => matches!(reply, Reply::Bulk(_)),
            Self::Int(number) => *reply == Reply::Int(number),
        }
    }
}

impl Set {
    pub(super) fn done(&self) -> Done {
        match self.when {
            _ if !self.get => Done::Ok,
            When::Always => Done::Always,
            When::Absent | When::Version(0) => Done::Nil,
            When::Present => Done::Value,
            // The reply is the old value, whether the condition holds or not.
            When::Version(_) | When::Equal(_) | When::NotEqual(_) | When::Ticket(_) => Done::Never,
        }
    }
}
