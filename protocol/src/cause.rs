//! The causes of errors. A program decides by the code and the cause; the text is for people.
//!
//! Client sessions store errors, and nodes exchange them, as a code and a text only. So the table
//! in this file finds the cause from these two. A node uses it for CLIENT CAUSES.
//!
//! Invariants:
//! - No library reads the text of an error in any other way.
//! - A pattern begins where the text does. So a name of the user, which stands later in the text,
//!   cannot change the cause. The few that begin with `*` are in the last rules.

use crate::op::split_abort_text;
use crate::reply::Code::{self, Busy, ClusterDown, Err, ExecAbort, Fenced, Loading};
use crate::reply::Code::{NotOwner, Oom, QFull, TooBig};
use crate::reply::{Failure, Reply};

macro_rules! causes {
    ($(#[doc = $meaning:literal] $cause:ident = $name:literal,)+) => {
        /// Why a command was refused, where its `Code` does not say enough.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Cause { $(#[doc = $meaning] $cause,)+ }

        impl Cause {
            /// Each cause, with a sentence that explains it.
            #[doc(hidden)]
            pub const ALL: &[(Self, &str)] = &[$((Self::$cause, $meaning.trim_ascii()),)+];

            /// The word of the protocol, such as `topic_full`.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$cause => $name,)+ }
            }
        }
    };
}

causes! {
    /// The topic holds as many messages, tenants or publisher IDs as it may.
    TopicFull = "topic_full",
    /// The tenant has as many messages in the topic as it may.
    TenantFull = "tenant_full",
    /// The shard holds as many messages, topics or bytes of keys as it may.
    ShardFull = "shard_full",
    /// The memory of a node is full, or the part of it that keys may use.
    MemoryFull = "memory_full",
    /// The disk of a node is full.
    DiskFull = "disk_full",
    /// The shard has no place for another client session.
    SessionsFull = "sessions_full",
    /// A name, a value, a transaction or its replies exceed a limit.
    TooLarge = "too_large",
    /// The lock is not held with the token of a fence.
    StaleToken = "stale_token",
    /// The lock that UNLOCK or RENEW names is not held by this owner.
    LockNotHeld = "lock_not_held",
    /// The delivery that a transaction answers has ended, or an earlier attempt has committed it.
    DeliveryEnded = "delivery_ended",
    /// The job has the step already that a transaction would store.
    StepStored = "step_stored",
    /// A command of a strict transaction has failed on the value of its key.
    CommandFailed = "command_failed",
    /// The cluster has a lower feature level than the command needs.
    NeedsLevel = "needs_level",
    /// The node reaches no leader.
    NoLeader = "no_leader",
    /// The node has lost its session with the shard. Treat this like `-TRYAGAIN`.
    NodeSessionEnded = "node_session_ended",
    /// The node does not know the command, or its arguments are wrong.
    BadSyntax = "bad_syntax",
    /// Two clients in a row could not compute the value for which GETV FILL has waited.
    FillFailed = "fill_failed",
    /// The history cannot keep the result of an ACK with ATLEAST, so the result needs its key.
    ResultNotKept = "result_not_kept",
}

/// An error has this cause if it has one of the codes, and its text begins with one of the
/// patterns. In a pattern, `*` stands for any text, and `#` for one digit. The text of an aborted
/// transaction is compared without its beginning, such as `nothing was done: command 2 (PUB): `.
pub type Rule = (Cause, &'static [Code], &'static [&'static str]);

const ANY_TEXT: &[&str] = &[""];

/// The first rule that applies gives the cause.
pub const RULES: &[Rule] = &[
    (Cause::TenantFull, &[QFull, ExecAbort], &["the topic holds #* messages of the tenant "]),
    (Cause::TopicFull, &[QFull, ExecAbort], &["the topic holds ", "the topic stores "]),
    (Cause::ShardFull, &[QFull], ANY_TEXT),
    (Cause::ShardFull, &[ExecAbort], &["this shard holds ", "this shard has ", "the keys of this shard "]),
    (Cause::MemoryFull, &[Oom], ANY_TEXT),
    (Cause::MemoryFull, &[ExecAbort], &["OOM "]),
    (Cause::DiskFull, &[Busy], &["shard * rejects writes: the disk of node"]),
    (Cause::StaleToken, &[Fenced], ANY_TEXT),
    (Cause::StaleToken, &[ExecAbort], &["stale token"]),
    (Cause::LockNotHeld, &[NotOwner], ANY_TEXT),
    (
        Cause::LockNotHeld,
        &[ExecAbort],
        &[
            "the named owner does not hold the lock",
            "its owner does not hold the lock",
            "the lock is not held",
        ],
    ),
    (Cause::DeliveryEnded, &[ExecAbort], &["the delivery ", "the lease of this delivery has ended"]),
    (Cause::StepStored, &[ExecAbort], &["the job has the step "]),
    (Cause::CommandFailed, &[ExecAbort], &["ERR ", "WRONGTYPE ", "TOOBIG "]),
    (
        Cause::NeedsLevel,
        &[Err, ExecAbort],
        &["this command needs feature level", "this library needs a cluster of"],
    ),
    (Cause::NoLeader, &[Loading], &["not ready: this node reaches no leader"]),
    (Cause::NoLeader, &[ClusterDown], &["no leader", "shard * has no leader"]),
    (Cause::NodeSessionEnded, &[Err], &["the session of this connection's node has ended"]),
    (Cause::FillFailed, &[Err], &["the value could not be computed"]),
    (Cause::ResultNotKept, &[Err, ExecAbort], &["the history cannot keep the result"]),
    (Cause::SessionsFull, &[Err, Busy], &["#* client sessions are open"]),
    (
        Cause::BadSyntax,
        &[Err, ExecAbort],
        &["syntax error", "unknown command", "unknown opcode", "wrong number of", "* must be a number from "],
    ),
    (Cause::TooLarge, &[TooBig], ANY_TEXT),
    (
        Cause::TooLarge,
        &[ExecAbort],
        &[
            "a transaction can have at most",
            "a message has at most",
            "a hash can have at most",
            "a job can have at most",
            "the replies would exceed",
            "the transaction would delay other clients",
            "* bytes exceeds the limit",
            "#* exceed the limit",
        ],
    ),
];

fn begins_with(text: &str, pattern: &str) -> bool {
    let fits = |text: &[u8], part: &str| {
        text.len() >= part.len()
            && text.iter().zip(part.bytes()).all(|(a, b)| *a == b || (b == b'#' && a.is_ascii_digit()))
    };
    let mut rest = text.as_bytes();
    pattern.split('*').enumerate().all(|(number, part)| {
        let last_start = if number == 0 { 0 } else { rest.len() };
        let start = (0..=last_start).find(|start| fits(&rest[*start..], part));
        start.inspect(|start| rest = &rest[start + part.len()..]).is_some()
    })
}

impl Failure {
    /// The cause of the error, if it has a named one.
    #[must_use]
    pub fn cause(&self) -> Option<Cause> {
        RULES.iter().find(|(_, codes, patterns)| self.matches(codes, patterns)).map(|(cause, ..)| *cause)
    }

    /// The number of the command that has aborted a transaction, from 1 on.
    #[must_use]
    pub fn failed_command(&self) -> Option<u32> {
        split_abort_text(&self.text).0
    }

    fn matches(&self, codes: &[Code], patterns: &[&str]) -> bool {
        let (_, text) = split_abort_text(&self.text);
        codes.contains(&self.code) && patterns.iter().any(|pattern| begins_with(text, pattern))
    }

    /// The body of a frame of the kind *error*.
    #[doc(hidden)]
    #[must_use]
    pub fn to_fields(&self) -> Reply {
        let fields = [
            ("code", Reply::text(self.code.word())),
            ("text", Reply::text(&self.text)),
            ("cause", self.cause().map_or(Reply::Nil, |cause| Reply::text(cause.name()))),
            ("command", self.failed_command().map_or(Reply::Nil, |number| Reply::Int(number.into()))),
        ];
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
    }

    /// The error for a text connection with CLIENT CAUSES: the fields that it has precede its text.
    #[doc(hidden)]
    #[must_use]
    pub fn with_fields_in_text(&self) -> Reply {
        let cause = self.cause().map_or(String::new(), |cause| format!("cause={} ", cause.name()));
        let command = self.failed_command().map_or(String::new(), |number| format!("command={number} "));
        Reply::error(self.code, format!("{cause}{command}{}", self.text))
    }
}
