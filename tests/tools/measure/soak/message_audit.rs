//! Audit of the messages of one topic. It knows what the publisher and the consumers have done, and
//! checks each delivery.
//!
//! Every consumer group has its own records, because every group gets every message.
//!
//! Invariant: a message is in `open` from before its publication until it is certainly settled,
//! that is, acknowledged by a consumer. After that, the message is in `settled` for a while. If a
//! delivered message is in neither of the two, it was never published or was settled long ago. Both
//! are violations.
//!
//! Subtlety: a consumer may answer a message while the reply to another consumer's FETCH, which
//! contains the same message, is on its way. So a delivery is compared only with what was known
//! before the FETCH was sent.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::Message;
use quorate_harness::millis;

/// The consumer groups of each topic. The records of a group are found by its index here.
pub(super) const GROUPS: [&str; 2] = ["default", "second"];
/// The number of failures after which a message becomes a dead letter.
pub(super) const MAX_DELIVER: u32 = 3;
/// How long the test remembers when a message was settled (acknowledged), in milliseconds. Every
/// FETCH takes less time, so each delivery can be compared with the time at which the message was
/// settled.
const SETTLED_MEMORY_MS: u64 = 600_000;

/// The beginning of each message's body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Label {
    /// The number of the message, counted by its publisher.
    pub(super) n: u64,
    /// The option KEY of the message; 0 if it has no key.
    pub(super) key: u64,
    pub(super) priority: u64,
}

impl Label {
    pub(super) fn text(self) -> String {
        format!("{} {} {}", self.n, self.key, self.priority)
    }

    pub(super) fn of(body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let mut numbers = body.split(' ').map(|number| number.parse().unwrap_or(0));
        let mut next = || numbers.next().unwrap_or(0);
        Self { n: next(), key: next(), priority: next() }
    }
}

/// A message that may still be in a group, because no consumer has certainly acknowledged it.
#[derive(Debug, Default)]
struct Open {
    label: Label,
    sent: u64,
    /// The ID that the cluster gave to the message. `None` until the publisher receives it.
    id: Option<u64>,
    /// True if the outcome of PUB is unknown, so the message may not exist.
    maybe_published: bool,
    /// True if the outcome of an ACK is unknown, so the message may be gone.
    maybe_settled: bool,
    /// The attempt after which the message was delayed (0 for the delay of PUB), and the end of the
    /// delay.
    delayed: (u32, u64),
    /// The number of successful NACKs without KEEP.
    nacks: u32,
    /// The time since which the topic must not deliver the message any more, and why.
    gone: Option<(u64, &'static str)>,
}

#[derive(Debug, Default)]
struct GroupRecords {
    open: BTreeMap<u64, Open>,
    settled: BTreeMap<u64, u64>,
}

/// The record of all messages of a topic, by which the audit judges each delivery.
#[derive(Debug, Default)]
pub(super) struct MessageAudit {
    sent: u64,
    newest_id: u64,
    /// The text of the option UNIQUE. After a PUB with an unknown outcome, it changes: nobody knows
    /// whether a message with the old text waits.
    unique: u64,
    /// The last stored message with the option UNIQUE: its number and its ID.
    last_unique: (u64, u64),
    /// The time of the last reply to REDRIVE; `u64::MAX` if a reply is missing. Until then, dead
    /// letters may have returned to the topic, with new IDs and without failures.
    redriven: u64,
    groups: [GroupRecords; GROUPS.len()],
}

impl MessageAudit {
    /// Records that a message is about to be published. Returns its label, and the text for the
    /// option UNIQUE.
    pub(super) fn publishing(&mut self, key: u64, priority: u64, delay: u64) -> (Label, u64) {
        self.sent += 1;
        let (label, sent) = (Label { n: self.sent, key, priority }, millis());
        for group in &mut self.groups {
            group.open.insert(label.n, Open { label, sent, delayed: (0, sent + delay), ..Open::default() });
        }
        (label, self.unique)
    }

    /// Records that PUB has failed. `in_doubt` is true if it may have taken effect.
    pub(super) fn publish_failed(&mut self, n: u64, in_doubt: bool) {
        self.unique += u64::from(in_doubt);
        for group in &mut self.groups {
            if !in_doubt {
                group.open.remove(&n);
            } else if let Some(open) = group.open.get_mut(&n) {
                open.maybe_published = true;
            }
        }
    }

    /// Returns true if PUB UNIQUE has returned the ID of an earlier message.
    pub(super) fn is_duplicate(&self, id: u64) -> bool {
        id == self.last_unique.1
    }

    /// Records that a message was not stored, because an earlier one with the same UNIQUE text
    /// waits. So no consumer can have acknowledged the earlier one before.
    pub(super) fn not_stored(&mut self, n: u64) -> Result<(), String> {
        let (earlier, _) = self.last_unique;
        for GroupRecords { open, settled } in &mut self.groups {
            let sent = open.remove(&n).map_or(0, |open| open.sent);
            if settled.get(&earlier).is_some_and(|settled| *settled < sent) {
                return Err(format!("message {n} was not stored, although message {earlier} was settled"));
            }
        }
        Ok(())
    }

    /// Records the ID of a new message. It must be higher than all earlier ones.
    pub(super) fn published(&mut self, n: u64, id: u64, is_unique: bool) -> Result<(), String> {
        // A message is no longer in `open` if a consumer acknowledged it before the publisher
        // received the reply of PUB.
        for open in self.groups.iter_mut().filter_map(|group| group.open.get_mut(&n)) {
            open.id = Some(id);
        }
        if is_unique {
            self.last_unique = (n, id);
        }
        let newest = std::mem::replace(&mut self.newest_id, id);
        if id <= newest {
            return Err(format!("message {n} has ID {id}, which is not above the earlier ID {newest}"));
        }
        Ok(())
    }

    /// Checks the messages of a FETCH that was sent at `asked`. Returns a description of the first
    /// violation.
    pub(super) fn fetched(&mut self, group: usize, messages: &[Message], asked: u64) -> Result<(), String> {
        let labels: Vec<Label> = messages.iter().map(|message| Label::of(&message.body)).collect();
        let mut keys = BTreeSet::new();
        if !labels.iter().all(|label| label.key == 0 || keys.insert(label.key)) {
            return Err(format!("messages with the same key were delivered together: {labels:?}"));
        }
        if !labels.is_sorted_by(|first, second| first.priority >= second.priority) {
            return Err(format!("messages were not delivered in the order of their priority: {labels:?}"));
        }
        for (message, label) in messages.iter().zip(labels) {
            self.delivered(group, message, label, asked).map_err(|problem| {
                let (id, attempt) = (message.id, message.attempt);
                format!("{label:?} was delivered to group {group} (ID {id}, attempt {attempt}, FETCH sent at {asked}), but {problem}")
            })?;
        }
        Ok(())
    }

    fn delivered(&mut self, group: usize, message: &Message, label: Label, asked: u64) -> Result<(), String> {
        let (now, redriven) = (millis(), self.redriven);
        let GroupRecords { open: all, settled } = &mut self.groups[group];
        let Some(open) = all.get(&label.n) else { return check_settled(settled, label.n, asked) };
        if let Some((since, why)) = open.gone.filter(|(since, _)| *since < asked && *since > redriven) {
            return Err(format!("at {since}, {why}"));
        }
        if open.sent > redriven {
            if open.id.is_some_and(|id| id != message.id) {
                return Err(format!("it was published with ID {:?}", open.id));
            }
            let (attempt, end) = open.delayed;
            if message.attempt > attempt && now < end {
                return Err(format!(
                    "it was delayed until {end} after attempt {attempt}, and now it is {now}"
                ));
            }
        }
        // Earlier messages with the same key must be settled or dead now.
        let earlier = all.range_mut(..label.n).map(|(_, open)| open);
        for open in
            earlier.filter(|open| label.key > 0 && open.label.key == label.key && !open.maybe_published)
        {
            if open.sent > redriven {
                open.gone.get_or_insert((now, "a later message with its key was delivered"));
            }
        }
        Ok(())
    }

    /// Checks a dead letter that was delivered by a FETCH sent at `asked`.
    pub(super) fn dead_letter(&mut self, group: usize, n: u64, asked: u64) -> Result<(), String> {
        let redriven = self.redriven;
        let GroupRecords { open, settled } = &mut self.groups[group];
        let Some(open) = open.get_mut(&n) else { return check_settled(settled, n, asked) };
        if open.gone.is_none_or(|(since, _)| since <= redriven) {
            open.gone = Some((millis(), "it was a dead letter"));
        }
        Ok(())
    }

    /// Records that a consumer has returned a message, which is delayed until `end`. `is_failure`
    /// is false if the NACK had the option KEEP.
    pub(super) fn returned(&mut self, group: usize, message: &Message, is_failure: bool, end: u64) {
        let redriven = self.redriven;
        let open = self.groups[group].open.get_mut(&Label::of(&message.body).n);
        let Some(open) = open.filter(|open| open.sent > redriven) else { return };
        open.delayed = open.delayed.max((message.attempt, end));
        open.nacks += u32::from(is_failure);
        if open.nacks >= MAX_DELIVER {
            open.gone.get_or_insert((millis(), "it had failed too often"));
        }
    }

    pub(super) fn settled(&mut self, group: usize, n: u64) {
        let GroupRecords { open, settled } = &mut self.groups[group];
        open.remove(&n);
        let now = millis();
        settled.insert(n, now);
        while settled.first_key_value().is_some_and(|(_, at)| at + SETTLED_MEMORY_MS < now) {
            settled.pop_first();
        }
    }

    pub(super) fn maybe_settled(&mut self, group: usize, n: u64) {
        if let Some(open) = self.groups[group].open.get_mut(&n) {
            open.maybe_settled = true;
        }
    }

    /// Records that REDRIVE is about to be sent.
    pub(super) fn redriving(&mut self) {
        self.redriven = u64::MAX;
    }

    /// Records that the outcome of REDRIVE is known.
    pub(super) fn redriven(&mut self) {
        self.redriven = millis();
    }

    /// The number of messages that no consumer of the slowest group has acknowledged.
    pub(super) fn open(&self) -> usize {
        self.groups.iter().map(|group| group.open.len()).max().unwrap_or(0)
    }

    /// Returns the messages that were lost. This is called when the topic is empty. So if the
    /// publication of a message was acknowledged, a consumer of each group must have acknowledged
    /// the message, or the outcome of an ACK must be unknown.
    pub(super) fn lost(&self) -> Vec<String> {
        let open = self
            .groups
            .iter()
            .zip(GROUPS)
            .flat_map(|(records, group)| records.open.values().map(move |open| (group, open)));
        open.filter(|(_, open)| !open.maybe_settled && !open.maybe_published)
            .map(|(group, open)| format!("group {group} has lost a message: {open:?}"))
            .collect()
    }
}

/// Checks the delivery of a message that is not open, by a FETCH sent at `asked`.
fn check_settled(settled: &BTreeMap<u64, u64>, n: u64, asked: u64) -> Result<(), String> {
    match settled.get(&n) {
        Some(settled) if *settled >= asked => Ok(()),
        Some(settled) => Err(format!("it was settled at {settled}")),
        None => Err("it was never stored, or settled long ago".to_owned()),
    }
}
