//! The parsed form of the commands on durable steps. A job owns named *entries*: its steps, its
//! signals, its children and its inbox.

use core::fmt;

use bytes::Bytes;

use super::jobs::DeadLetterRights;
use super::queues::{Pub, Receipt};
use crate::wire::{Added, Malformed, Wire};
use crate::{wire_enum, wire_struct};

/// How the reason of a child begins that has succeeded, but whose result its parent cannot store.
/// Digests depend on this text.
pub const RESULT_TOO_LARGE: &str = "the result of the child is too large";

/// The arguments of `QSTEP topic id@attempt name value` and `QSIGNAL topic id name value`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetEntry {
    /// The topic.
    pub topic: Bytes,
    /// The delivery, or for a signal the first or present ID.
    pub receipt: Receipt,
    /// For a signal: where the user may read and write.
    pub rights: DeadLetterRights,
    /// The name of the entry.
    pub name: Bytes,
    /// Its value.
    pub value: Bytes,
}

/// The rights stand within the receipt, because an `Added` must precede an `Option`.
impl Wire for SetEntry {
    fn put(&self, out: &mut Vec<u8>) {
        self.topic.put(out);
        self.receipt.id.put(out);
        Added(self.rights.0.clone()).put(out);
        self.receipt.attempt.put(out);
        self.name.put(out);
        self.value.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (topic, id) = Wire::take(input)?;
        let (Added(patterns), attempt) = Wire::take(input)?;
        let (name, value) = Wire::take(input)?;
        Ok(Self { topic, receipt: Receipt { id, attempt }, rights: DeadLetterRights(patterns), name, value })
    }
}

wire_enum! {
    /// What QWAIT waits for.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Awaited {
        /// `SIGNAL name [TIMEOUT ms]`.
        Signal(name_and_timeout: (Bytes, Option<u64>)) = 0,
        /// `SLEEP name ms`: like a signal, but the end of the time is no timeout.
        Sleep(name_and_time: (Bytes, u64)) = 1,
        /// `CHILDREN name …`, without repetitions.
        Children(names: Vec<Bytes>) = 2,
        /// `INBOX name [TIMEOUT ms]`: the oldest unread message.
        Inbox(name_and_timeout: (Bytes, Option<u64>)) = 3,
        /// `INBOX name [TIMEOUT ms] CLOSE`: instead of a timeout, any unread message, or else the
        /// close of the inbox.
        InboxOrClose(name_and_timeout: (Bytes, Option<u64>)) = 4,
    }
}

impl Awaited {
    /// Returns true for INBOX, with or without CLOSE.
    #[must_use]
    pub fn is_receive(&self) -> bool {
        matches!(self, Self::Inbox(_) | Self::InboxOrClose(_))
    }

    /// The names of the entries.
    #[must_use]
    pub fn names(&self) -> &[Bytes] {
        match self {
            Self::Signal((name, _))
            | Self::Sleep((name, _))
            | Self::Inbox((name, _))
            | Self::InboxOrClose((name, _)) => core::slice::from_ref(name),
            Self::Children(names) => names,
        }
    }
}

wire_struct! {
    /// `QWAIT topic id@attempt …`: returns entries, or ends the delivery until they are closed.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AwaitEntries {
        /// The topic.
        pub topic: Bytes,
        /// The delivery.
        pub receipt: Receipt,
        /// The entries.
        pub awaited: Awaited,
    }
}

wire_struct! {
    /// `QREOPEN topic id name`: discards the value of a receive or a signal.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Reopen {
        /// The first topic of the job, or the one that holds it.
        pub topic: Bytes,
        /// The first or the present ID.
        pub id: u64,
        /// The name of the receive or the signal.
        pub name: Bytes,
        /// Where the user may read and write.
        pub rights: DeadLetterRights,
    }
}

wire_struct! {
    /// `PUB … PARENT topic id@attempt name`: publishes a child, and opens its entry.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Spawn {
        /// The topic of the parent.
        pub topic: Bytes,
        /// The delivery of the parent.
        pub receipt: Receipt,
        /// The name of the entry.
        pub name: Bytes,
        /// The child. It has no ID, UNIQUE, KEY or FULL.
        pub child: Pub,
    }
}

/// `QSTEPS topic id [MAXBODY n]`: lists the entries of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListEntries {
    /// The first topic of the job, or the one that holds it.
    pub topic: Bytes,
    /// The first or the present ID.
    pub id: u64,
    /// The reply has at most this many bytes of each value; below 2^63.
    pub max_body: u64,
    /// Where the user may read.
    pub rights: DeadLetterRights,
}

/// This bit of the encoded `max_body` says that the patterns of `rights` follow.
const HAS_PATTERNS: u64 = 1 << 63;

impl Wire for ListEntries {
    fn put(&self, out: &mut Vec<u8>) {
        self.topic.put(out);
        self.id.put(out);
        match &self.rights.0 {
            None => self.max_body.put(out),
            Some(patterns) => {
                (self.max_body | HAS_PATTERNS).put(out);
                patterns.put(out);
            }
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (topic, id) = Wire::take(input)?;
        let max_body = u64::take(input)?;
        let patterns = if max_body & HAS_PATTERNS == 0 { None } else { Some(Wire::take(input)?) };
        Ok(Self { topic, id, max_body: max_body & !HAS_PATTERNS, rights: DeadLetterRights(patterns) })
    }
}

wire_struct! {
    /// Stands for the closed entries that a job had at one moment. The default stands for none.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct EntriesMark {
        /// The number of all entries at that moment.
        pub entries: u16,
        /// The shard time of the newest closed one.
        pub time: u64,
        /// A checksum of the job and of the closed entries.
        pub checksum: u64,
    }
}

impl EntriesMark {
    /// Reads what `Display` has written, or `0`.
    #[must_use]
    pub fn parse(word: &[u8]) -> Option<Self> {
        if word == b"0" {
            return Some(Self::default());
        }
        let mut parts = core::str::from_utf8(word).ok()?.splitn(3, '-');
        let entries = parts.next()?.parse().ok()?;
        let time = parts.next()?.parse().ok()?;
        let checksum = parts.next()?.parse().ok()?;
        Some(Self { entries, time, checksum })
    }
}

impl fmt::Display for EntriesMark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}-{}", self.entries, self.time, self.checksum)
    }
}

wire_struct! {
    /// `QSTEPS topic id KNOWN mark`: lists the entries of a job that the client does not know.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListNewEntries {
        /// The other arguments.
        pub list: ListEntries,
        /// What the client knows.
        pub known: EntriesMark,
    }
}
