//! The parsed form of the commands that show and steer jobs.
//!
//! A *job* is a published message together with the dead letters and redriven messages that come
//! from it. The ID that PUB has returned names them all.

use bytes::Bytes;

use crate::acl::NamePattern;
use crate::wire::{Added, Malformed, Wire};
use crate::{wire_enum, wire_newtype, wire_struct};

/// The memory of a header or a pattern besides its text.
const ITEM_BYTES: usize = 64;

wire_newtype! {
    /// The names and values of PUB HEADER.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Headers(pub Vec<(Bytes, Bytes)>);
}

impl Headers {
    /// Their size in memory and in a reply.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(name, value)| ITEM_BYTES + name.len() + value.len()).sum()
    }
}

wire_newtype! {
    /// The topics in which a command may use dead letters; `None` for all. Only the shard knows
    /// where a dead letter is, so the client's node sends the patterns of the user along.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
    pub struct DeadLetterRights(pub Option<Vec<NamePattern>>);
}

impl DeadLetterRights {
    /// Returns true if the command may use this topic.
    #[must_use]
    pub fn cover(&self, topic: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|patterns| patterns.iter().any(|pattern| pattern.covers(topic, false)))
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.iter().flatten().map(|pattern| ITEM_BYTES + pattern.text.len()).sum()
    }
}

wire_enum! {
    /// The state of a job in a group. The whole job has the lowest state of its groups.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum JobState {
        /// A consumer has it.
        Leased = 0,
        /// It waits for a consumer.
        Ready = 1,
        /// It waits for a time, or for the earlier message with its UNIQUE text.
        Delayed = 2,
        /// It is a dead letter.
        Dead = 3,
    }
}

impl JobState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Leased, Self::Ready, Self::Delayed, Self::Dead];

    /// The word in commands and replies.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Leased => "leased",
            Self::Ready => "ready",
            Self::Delayed => "delayed",
            Self::Dead => "dead",
        }
    }
}

wire_struct! {
    /// `QGET topic id [MAXBODY n]`: describes a job.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct GetJob {
        /// The first topic of the job, or the one that holds it.
        pub topic: Bytes,
        /// The first or the present ID.
        pub id: u64,
        /// The reply has at most this many bytes of the body.
        pub max_body: u64,
        /// Where the user may read.
        pub rights: DeadLetterRights,
    }
}

wire_struct! {
    /// `QGET topic id [MAXBODY n] WAIT ms [RESULT key]`: waits for the end of a job.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct AwaitJob {
        /// The job, and how much of it the reply shows.
        pub job: GetJob,
        /// The key that a worker sets together with its ACK. With it, the wait also ends when the
        /// first of several groups is done.
        pub result: Option<Bytes>,
        /// The longest time that the read waits, in milliseconds; above 0.
        pub wait_ms: u64,
    }
}

/// The arguments of `QREMOVE topic id …` and `QRETRY topic id …`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobIds {
    /// The first topic of the jobs, or the one that holds them.
    pub topic: Bytes,
    /// First or present IDs; 1 to `MANY_MAX`.
    pub ids: Vec<u64>,
    /// `FORGET` of QREMOVE: the topic forgets the publisher IDs and names of the removed jobs.
    pub forget: Added<()>,
    /// `CHILDREN`: the command also reaches the children of the jobs, and theirs.
    pub children: bool,
    /// `DEADCHILDREN` of QREMOVE, which also sets `children`: dead children are removed too.
    pub dead_children: bool,
    /// `GROUP` of QRETRY: the jobs stay as they are in all other groups.
    pub group: Option<Bytes>,
    /// Where the user may read and write.
    pub rights: DeadLetterRights,
}

impl Wire for JobIds {
    fn put(&self, out: &mut Vec<u8>) {
        self.topic.put(out);
        self.ids.put(out);
        self.forget.put(out);
        // Without CHILDREN, this byte is the one with which an `Option` begins.
        [self.rights.0.is_some(), self.children, self.dead_children, self.group.is_some()].put(out);
        if let Some(patterns) = &self.rights.0 {
            patterns.put(out);
        }
        if let Some(group) = &self.group {
            group.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (topic, ids, forget) = (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        let [has_patterns, children, dead_children, has_group] = <[bool; 4]>::take(input)?;
        let rights = DeadLetterRights(has_patterns.then(|| Wire::take(input)).transpose()?);
        let group = has_group.then(|| Wire::take(input)).transpose()?;
        Ok(Self { topic, ids, forget, children, dead_children, group, rights })
    }
}

impl JobIds {
    /// Returns true if the command changes jobs in the group with this name.
    #[must_use]
    pub fn reaches(&self, group: &[u8]) -> bool {
        self.group.as_ref().is_none_or(|only| only == group)
    }
}

wire_struct! {
    /// The options of PEEK and QHISTORY that a job must match.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct JobFilter {
        /// TENANT.
        pub tenant: Option<Bytes>,
        /// KEY.
        pub key: Option<Bytes>,
        /// CONTAINS: a part of the body or of a reason. Case does not count.
        pub text: Option<Bytes>,
    }
}

impl JobFilter {
    pub(super) fn bytes(&self) -> usize {
        [&self.tenant, &self.key, &self.text].into_iter().flatten().map(Bytes::len).sum()
    }
}

wire_struct! {
    /// `PEEK topic CURSOR c [COUNT n] [STATE s] [GROUP g] [MAXBODY n] …`: lists jobs.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct JobsPage {
        /// The topic.
        pub topic: Bytes,
        /// The lowest message ID that is listed.
        pub from: u64,
        /// The highest one. The first page sets it, so a listing ends although jobs keep coming.
        pub last: Option<u64>,
        /// The maximum number of jobs.
        pub count: u32,
        /// `None`: all jobs.
        pub filter: Added<JobFilter>,
        /// `None`: all messages that the topic itself holds.
        pub state: Option<JobState>,
        /// `None`: all groups.
        pub group: Option<Bytes>,
        /// The reply has at most this many bytes of each body.
        pub max_body: u64,
        /// Where the user may read.
        pub rights: DeadLetterRights,
    }
}

wire_struct! {
    /// The arguments of `QPAUSE topic [GROUP g | TENANT t]`, and of QRESUME.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Pause {
        /// The topic.
        pub topic: Bytes,
        /// Only this tenant, in all groups.
        pub tenant: Added<Bytes>,
        /// `None`: all groups, also later ones.
        pub group: Option<Bytes>,
    }
}

wire_struct! {
    /// QSET RATE.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Rate {
        /// The most deliveries to a group in any window.
        pub count: u32,
        /// The length of the window.
        pub window_ms: u64,
    }
}

wire_struct! {
    /// The options of QSET that limit deliveries. `None` is no change, and `Some(None)` is OFF.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct ThrottleChange {
        /// RATE.
        pub rate: Option<Option<Rate>>,
        /// MAXLEASED.
        pub max_leased: Option<Option<u32>>,
    }
}

wire_enum! {
    /// QSET ONEXPIRY: what happens to a message whose TTL is over.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum OnExpiry {
        /// It is deleted.
        #[default]
        Drop = 0,
        /// It becomes a dead letter.
        Dead = 1,
    }
}

impl OnExpiry {
    /// The word in commands and replies.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Drop => "drop",
            Self::Dead => "dead",
        }
    }
}

/// Copies at most `max` bytes of a text, and divides no character of UTF-8.
#[must_use]
pub fn cut_text(text: &[u8], max: usize) -> Bytes {
    let is_boundary = |at: &usize| text.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (max.saturating_sub(3)..=max).rev().find(is_boundary).unwrap_or(max);
    Bytes::copy_from_slice(&text[..end.min(text.len())])
}
