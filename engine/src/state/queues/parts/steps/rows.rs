//! The rows of durable jobs and of their steps, signals and children.

use alloc::boxed::Box;
use alloc::vec::Vec;
use quorate_protocol::limits::CHILD_REASON_BYTES;
use quorate_protocol::wire::Added;
use quorate_protocol::{wire_enum, wire_struct};

use crate::shard_time::is_over;
use crate::state::queues::types::{DeliveryKey, GroupNumber, Label, MessageState, Seniority};

/// The number of a `DurableJob`, and the name of an entry behind a byte for its `StepEntryKind`.
pub(crate) type StepEntryKey = (u64, Label);
/// The group in the `JobKey` of a dead letter. Its steps belong to no group of its present topic.
pub(crate) const DEAD: GroupNumber = 0;

wire_struct! {
    /// Identifies the owner of step entries. The keys of one message are adjacent.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct JobKey {
        /// The present ID of the job.
        pub id: u64,
        /// Its group, or `DEAD`.
        pub group: GroupNumber,
    }
}

impl JobKey {
    /// No delivery has the key that this returns for a dead letter.
    pub(crate) fn delivery_key(self) -> DeliveryKey {
        DeliveryKey { group: self.group, id: self.id }
    }
}

pub(crate) fn job_key(DeliveryKey { group, id }: DeliveryKey) -> JobKey {
    JobKey { id, group }
}

/// Each kind of entries has its own names.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum StepEntryKind {
    Step = 0,
    Signal = 1,
    Child = 2,
    /// A message in the inbox. Its name is the ID that the sender has chosen.
    Message = 3,
    /// A wait for the next message, and then the value of that message.
    Receive = 4,
}

impl StepEntryKind {
    pub(crate) fn label(self, name: &[u8]) -> Label {
        Label::new(&Vec::from_iter([self as u8].into_iter().chain(name.iter().copied())))
    }
}

/// The inverse of `StepEntryKind::label`.
pub(crate) fn kind_and_name(label: &Label) -> (StepEntryKind, &[u8]) {
    match &**label {
        [1, name @ ..] => (StepEntryKind::Signal, name),
        [2, name @ ..] => (StepEntryKind::Child, name),
        [3, name @ ..] => (StepEntryKind::Message, name),
        [4, name @ ..] => (StepEntryKind::Receive, name),
        all => (StepEntryKind::Step, all.get(1..).unwrap_or_default()),
    }
}

wire_struct! {
    /// A job that has step entries or a parent. When the job gets a new ID, this row gets a new
    /// key. The entries need not move, because their keys have `number`.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct DurableJob {
        /// From the series of the numbers of topics.
        pub number: u64,
        pub entries: u16,
        /// The sum of `StepEntry::bytes`, and of the names.
        pub bytes: u32,
        /// The number of deliveries before the one that has last made progress.
        pub spent_attempts: u32,
        /// The job's last wait.
        pub wait: JobWait,
        /// For a child, from `LevelChange::JobsWaitForRoom` on.
        pub child_seniority: Added<Seniority>,
        pub parent: Option<Box<Parent>>,
        /// `None` if its inbox is open and has no unread message. See also `Unread::CLOSED`.
        pub unread: Added<Unread>,
        /// The signal that has timed out, unless the job has made progress since. If the job dies
        /// of this timeout and is retried, it waits for the signal again.
        pub last_timeout: Option<Label>,
    }
}

wire_struct! {
    /// The open entries of the kind `Message`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Unread {
        pub messages: u16,
        /// The length of their IDs and values.
        pub bytes: u32,
    }
}

impl Unread {
    /// Stands for a closed inbox, which is always empty.
    pub(super) const CLOSED: Self = Self { messages: 0, bytes: 0 };
}

impl DurableJob {
    /// The number of unread messages, if there are any.
    pub(crate) fn unread_messages(&self) -> Option<u16> {
        self.unread.map(|unread| unread.messages).filter(|messages| *messages > 0)
    }

    pub(crate) fn seniority(&self) -> Seniority {
        match (*self.child_seniority, &self.parent) {
            (Some(seniority), _) => seniority,
            (None, Some(parent)) => Seniority::of_number(parent.entry.0).of_child(),
            (None, None) => Seniority::of_number(self.number),
        }
    }
}

wire_struct! {
    /// A QWAIT that has found open entries.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct JobWait {
        /// Rises with each wait of the job, from 1.
        pub number: u32,
        /// The delivery that QWAIT or QREOPEN has ended, or 0 if the job has died since.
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
        Inbox = 3,
    }
}

wire_enum! {
    /// Why the work of a job is not wanted any more. Its descendants have the same cause.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Abandoned {
        /// Its parent has gone on after its failure, and may have undone other work.
        Caught = 0,
        /// It or an ancestor was removed.
        Cancelled = 1,
    }
}

wire_struct! {
    /// The entry that stands for a child in its parent.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Parent {
        pub first_id: u64,
        pub entry: StepEntryKey,
    }
}

wire_struct! {
    /// An entry of any `StepEntryKind`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct StepEntry {
        /// The number of earlier entries of its job.
        pub position: u16,
        pub state: StepEntryState,
        /// The shard time at which it has got this state.
        pub time: u64,
        /// For a failed child, the reason.
        pub value: Option<Label>,
        /// Steps, and signals that came before their wait, have none.
        pub details: Option<Box<StepEntryDetails>>,
    }
}

wire_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum StepEntryState {
        Open = 0,
        Done = 1,
        /// The child has died, has expired or was removed.
        Failed = 2,
        Timeout = 3,
        /// The receive has found the inbox empty and closed.
        InboxClosed = 4,
    }
}

wire_struct! {
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct StepEntryDetails {
        /// The `JobWait::number` of the last wait for it, or 0. A failed child has 1 if a QWAIT has
        /// named it only after its failure.
        pub wait: u32,
        /// How often QREOPEN has discarded its value, modulo 256.
        pub reopenings: Added<u8>,
        pub is_sleep: bool,
        /// The state of a job that waits for this signal. The first QWAIT sets it.
        pub until: Option<MessageState>,
        /// The CRC-32 of a child's body, by which a replay finds the child of each body.
        pub body_crc: Added<u32>,
        /// The topic and the first ID of a child.
        pub child: Option<(Label, u64)>,
    }
}

impl StepEntry {
    pub(super) fn new(state: StepEntryState, value: Option<&[u8]>, now: u64) -> Self {
        Self { position: 0, state, time: now, value: value.map(Label::new), details: None }
    }

    /// The shard time at which the wait for a signal ends.
    pub(crate) fn deadline(&self, clock: i64) -> Option<u64> {
        self.details.as_ref()?.until.as_ref()?.delay_end(clock)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state == StepEntryState::Open
    }

    /// Returns true if the wait for a signal is over at the shard time `now`.
    pub(crate) fn is_late(&self, now: u64, clock: i64) -> bool {
        self.deadline(clock).is_some_and(|deadline| is_over(deadline, now))
    }

    /// The topic and the first ID of the child for which this entry stands.
    pub(crate) fn child(&self) -> Option<&(Label, u64)> {
        self.details.as_ref()?.child.as_ref()
    }

    pub(crate) fn child_id(&self) -> Option<u64> {
        self.child().map(|(_, id)| *id)
    }

    /// What the value counts toward the limit of its job. A child reserves room for a reason, so
    /// that its failure can always be stored.
    pub(crate) fn bytes(&self) -> usize {
        let is_child = self.child_id().is_some();
        self.value.as_ref().map_or(0, |value| value.len()).max(if is_child { CHILD_REASON_BYTES } else { 0 })
    }

    pub(super) fn reopenings(&self) -> Option<u8> {
        self.details.as_ref()?.reopenings.0
    }

    pub(super) fn details_mut(&mut self) -> &mut StepEntryDetails {
        self.details.get_or_insert_default()
    }
}
