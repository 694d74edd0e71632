//! The rows of durable steps. Their encodings are part of snapshots and digests.

use alloc::boxed::Box;
use alloc::vec::Vec;

use quorate_protocol::limits::CHILD_REASON_BYTES;
use quorate_protocol::{wire_enum, wire_struct};

use super::label::Label;
use super::rows::{DeliveryKey, GroupNumber, MessageState};

/// The present ID of a job, and its group or `DEAD`.
pub(crate) type RecordKey = (u64, GroupNumber);
/// The number of a `Record`, and the name of an entry behind a byte for its `Kind`.
pub(crate) type EntryKey = (u64, Label);

/// Stands for the group of a dead letter, which belongs to all groups of its topic.
pub(crate) const DEAD: GroupNumber = 0;

pub(crate) fn record_key((group, id): DeliveryKey) -> RecordKey {
    (id, group)
}

/// Each kind of entries has its own names.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Step = 0,
    Signal = 1,
    Child = 2,
}

impl Kind {
    pub(crate) fn label(self, name: &[u8]) -> Label {
        Label::new(&Vec::from_iter([self as u8].into_iter().chain(name.iter().copied())))
    }
}

/// The inverse of `Kind::label`.
pub(crate) fn kind_and_name(label: &Label) -> (Kind, &[u8]) {
    match &**label {
        [1, name @ ..] => (Kind::Signal, name),
        [2, name @ ..] => (Kind::Child, name),
        all => (Kind::Step, all.get(1..).unwrap_or_default()),
    }
}

wire_struct! {
    /// A job that has entries or a parent. The row moves with the job, and its entries stay.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Record {
        /// From the series of the numbers of topics.
        pub number: u64,
        pub entries: u16,
        /// The sum of `Entry::bytes`, and of the names.
        pub bytes: u32,
        /// The number of deliveries before the one that has last made progress.
        pub spent_attempts: u32,
        /// The job's last wait.
        pub wait: Wait,
        pub parent: Option<Box<Parent>>,
        /// The signal that has timed out, unless the job has made progress since.
        pub last_timeout: Option<Label>,
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Wait {
        /// Rises with each wait of the job, from 1.
        pub number: u32,
        /// The delivery that it has ended, or 0 if the job has moved since.
        pub attempt: u32,
        /// How many of its entries are still open.
        pub open: u16,
        pub kind: WaitKind,
    }
}

wire_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum WaitKind {
        #[default]
        Signal = 0,
        Sleep = 1,
        Children = 2,
    }
}

wire_struct! {
    /// The entry that stands for a child in its parent.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Parent {
        pub first_id: u64,
        pub entry: EntryKey,
    }
}

wire_struct! {
    /// A step, a signal or a child.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Entry {
        /// The number of earlier entries of its job.
        pub position: u16,
        pub state: EntryState,
        /// The shard time at which it has got this state.
        pub time: u64,
        /// For a failed child, the reason.
        pub value: Option<Label>,
        /// Steps, and signals that came before their wait, have none.
        pub details: Option<Box<EntryDetails>>,
    }
}

wire_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum EntryState {
        Open = 0,
        Done = 1,
        /// The child has died, has expired or was removed.
        Failed = 2,
        Timeout = 3,
    }
}

wire_struct! {
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct EntryDetails {
        /// The `Wait::number` of the last wait for it, or 0.
        pub wait: u32,
        pub is_sleep: bool,
        /// The state of a job that waits for this signal. The first QWAIT sets it.
        pub until: Option<MessageState>,
        /// The topic and the first ID of a child.
        pub child: Option<(Label, u64)>,
    }
}

impl Entry {
    /// What its value counts toward the limit of its job.
    pub(crate) fn bytes(&self) -> usize {
        let is_child = self.details.as_ref().is_some_and(|details| details.child.is_some());
        self.value.as_ref().map_or(0, |value| value.len()).max(if is_child { CHILD_REASON_BYTES } else { 0 })
    }

    pub(crate) fn details_mut(&mut self) -> &mut EntryDetails {
        self.details.get_or_insert_default()
    }
}
