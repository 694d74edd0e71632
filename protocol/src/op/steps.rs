//! The parsed form of the commands on durable steps. A job owns named *entries*: its steps, its
//! signals and its children.

use bytes::Bytes;

use super::queues::{Pub, Receipt};
use crate::{wire_enum, wire_struct};

wire_struct! {
    /// The arguments of `QSTEP topic id@attempt name value` and `QSIGNAL topic id name value`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SetEntry {
        /// The topic.
        pub topic: Bytes,
        /// The delivery, or for a signal the first or present ID.
        pub receipt: Receipt,
        /// The name of the entry.
        pub name: Bytes,
        /// Its value.
        pub value: Bytes,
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
    }
}

impl Awaited {
    /// The names of the entries.
    #[must_use]
    pub fn names(&self) -> &[Bytes] {
        match self {
            Self::Signal((name, _)) | Self::Sleep((name, _)) => core::slice::from_ref(name),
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

wire_struct! {
    /// `QSTEPS topic id [MAXBODY n]`: lists the entries of a job.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListEntries {
        /// The first topic of the job, or the one that holds it.
        pub topic: Bytes,
        /// The first or the present ID.
        pub id: u64,
        /// The reply has at most this many bytes of each value.
        pub max_body: u64,
    }
}
