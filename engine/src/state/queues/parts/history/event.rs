//! The stored form of an event. It never changes.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::{EventOutcome, Headers};
use quorate_protocol::wire_struct;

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
        pub parent: Option<ParentName>,
        /// The number of all its step entries.
        pub steps: u16,
        /// The first of them, as `views/events.rs` encodes them.
        pub entries: Bytes,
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
