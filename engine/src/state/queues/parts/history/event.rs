//! The stored form of an event. It never changes.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::EVENT_RESULT_BYTES_MAX;
use quorate_protocol::op::{EventOutcome, Headers};
use quorate_protocol::wire::Added;
use quorate_protocol::{wire_enum, wire_struct};

use crate::state::queues::types::Label;

wire_struct! {
    /// The failure of a job in a group, or its end there.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Event {
        pub outcome: EventOutcome,
        pub first_id: u64,
        /// The shard time, from which the history counts the age.
        pub time: u64,
        pub name: Option<Bytes>,
        pub tenant: Option<Label>,
        pub key: Option<Label>,
        pub group: Bytes,
        pub attempt: u32,
        pub worker: Option<Label>,
        pub reason: Option<Bytes>,
        /// These three are milliseconds since 1970, because shard time stands still in an outage.
        pub published_at: Option<u64>,
        pub started_at: Option<u64>,
        pub ended_at: u64,
        /// `None` for a failure.
        pub job: Option<EndedJob>,
    }
}

wire_struct! {
    /// What an event keeps of a job that has left its group.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct EndedJob {
        /// The headers and the body, unless they exceed `EVENT_MESSAGE_BYTES_MAX`.
        pub message: Option<(Headers, Bytes)>,
        /// The length of the body; without `message`, together with the headers.
        pub size: u32,
        /// From `ACK … RESULT value HISTORY`.
        pub result: Added<KeptResult>,
        pub parent: Option<ParentName>,
        /// The number of all its step entries.
        pub steps: u16,
        /// The first of them, as `views/events.rs` encodes them.
        pub entries: Bytes,
        /// The number of unread messages in its inbox, if there were any.
        pub unread: Added<u16>,
        /// The topic to which it has moved as a dead letter.
        pub dlq: Option<Bytes>,
    }
}

wire_struct! {
    /// The topic and the first ID of a parent, and the name that it has given to its child.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ParentName {
        pub topic: Bytes,
        pub id: u64,
        pub name: Bytes,
    }
}

wire_enum! {
    /// What an event keeps of the result of its job. A part of a result would be of no use.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum KeptResult {
        Whole(value: Bytes) = 0,
        TooLarge = 1,
    }
}

impl KeptResult {
    pub(crate) fn of(value: &Bytes) -> Self {
        if value.len() > EVENT_RESULT_BYTES_MAX { Self::TooLarge } else { Self::Whole(value.clone()) }
    }

    pub(crate) fn value(&self) -> Option<&Bytes> {
        if let Self::Whole(value) = self { Some(value) } else { None }
    }
}

impl Event {
    /// The Unix time at which shard time was 0, as it was known at this event.
    pub(crate) fn clock(&self) -> i64 {
        self.ended_at.wrapping_sub(self.time).cast_signed()
    }
}
