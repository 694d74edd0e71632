//! Limits the bytes of log entries that are on their way to each follower.
//!
//! The `raft` crate counts only messages. So it may send one append at a time, and gets permission
//! for the next one here, while the follower's window has room.
//!
//! Invariants:
//! - Entries are sent again only after the follower has rejected an append. Appends to a node
//!   arrive in order, so the entries are then no longer on their way.
//! - The offer of a snapshot keeps this order too. Otherwise the rejections of earlier appends
//!   could follow the snapshot, and the leader would take them for a loss of the later ones.
//! - While the leader searches for the end of a follower's log, its appends (probes) are short,
//!   because each response to a heartbeat repeats them.

use alloc::collections::{BTreeMap, VecDeque};
use quorate_protocol::id::{Index, Term};
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, Raft, StateRole};

use super::entries::size_of_entry;
use super::log::Log;
use crate::deliberate_bugs::Bug;
use crate::flow_control::{WINDOW_BYTES_MIN, Window};
use crate::timing::Timing;

/// The size of the entries in an append, unless it has only one.
pub(super) const APPEND_BYTES: u64 = 512 << 10;
/// The first entries of a new leader fit into a probe, which saves a round trip.
const PROBE_BYTES_MAX: usize = 1 << 10;
/// The largest window, as a multiple of the smallest.
const GROWTH_MAX: usize = 32;
/// A window takes at most this part of the free memory, because both nodes hold its entries.
const FREE_MEMORY_PARTS: u64 = 16;
/// Longer than the target for proposals, so that a follower with a slow disk keeps up.
const TARGET_LATENCY_US: u64 = 300_000;

struct Append {
    last: Index,
    bytes: usize,
    sent_us: u64,
}

struct Follower {
    window: Window,
    in_flight: VecDeque<Append>,
    /// True if the follower has answered a heartbeat while its window was full.
    needs_check: bool,
}

impl Follower {
    fn new(min_bytes: usize) -> Self {
        let window = Window::new(min_bytes, 2 * min_bytes, GROWTH_MAX * min_bytes);
        Self { window, in_flight: VecDeque::new(), needs_check: false }
    }

    /// Counts those appends among `messages` that go to this follower and are not counted yet.
    fn count(&mut self, now: u64, id: u64, messages: &[Message]) {
        for message in messages.iter().filter(|message| message.to == id) {
            let counted = self.in_flight.back().map_or(0, |append| append.last);
            if let Some(last) = message.entries.last().filter(|last| last.index > counted) {
                let bytes = message.entries.iter().map(size_of_entry).sum();
                self.window.sent(bytes);
                self.in_flight.push_back(Append { last: last.index, bytes, sent_us: now });
            }
        }
    }

    fn send(&mut self, now: u64, id: u64, raft: &mut Raft<Log>) {
        let mut counted = 0;
        loop {
            self.count(now, id, &raft.msgs[counted..]);
            counted = raft.msgs.len();
            let Some(progress) = raft.mut_prs().get_mut(id) else { return };
            progress.ins.free_to(u64::MAX);
            progress.ins.set_cap(usize::from(self.window.has_room()));
            let next = progress.next_idx;
            if progress.is_paused() || next > raft.raft_log.last_index() || raft.store().is_missing(next) {
                return;
            }
            raft.send_append(id);
            if raft.prs().get(id).is_none_or(|progress| progress.next_idx == next) {
                return;
            }
        }
    }
}

pub(super) struct Appends {
    /// The smallest window.
    pub(super) window_bytes: usize,
    pub(super) free_memory_bytes: u64,
    term: Term,
    /// The followers that accept appends.
    followers: BTreeMap<u64, Follower>,
    has_news: bool,
}

/// A response of a follower to its leader.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    Heartbeat,
    Stored(Index),
    Rejected,
}

impl Appends {
    pub(super) fn new() -> Self {
        Self {
            window_bytes: WINDOW_BYTES_MIN,
            free_memory_bytes: u64::MAX,
            term: 0,
            followers: BTreeMap::new(),
            has_news: false,
        }
    }

    /// Called after the `raft` crate has processed a response.
    pub(super) fn answered(
        &mut self,
        now: u64,
        id: u64,
        answer: Answer,
        timing: Timing,
        raft: &mut Raft<Log>,
    ) {
        self.enter_term(raft.term);
        shorten_probes(raft);
        let Some(progress) = raft.mut_prs().get_mut(id) else { return };
        let follower = self.followers.entry(id).or_insert_with(|| Follower::new(self.window_bytes));
        self.has_news = true;
        if progress.state != ProgressState::Replicate {
            *follower = Follower::new(self.window_bytes);
        }
        let affordable = usize::try_from(self.free_memory_bytes / FREE_MEMORY_PARTS).unwrap_or(usize::MAX);
        follower.window.set_max(affordable.clamp(2 * self.window_bytes, GROWTH_MAX * self.window_bytes));
        match answer {
            Answer::Heartbeat => follower.needs_check = !follower.window.has_room(),
            // The crate ignores a successful probe that has told it nothing new.
            Answer::Stored(index) if progress.state == ProgressState::Probe => {
                if index == progress.matched && index + 1 == progress.next_idx {
                    progress.become_replicate();
                }
            }
            Answer::Stored(_) => {
                let target_us = timing.with_round_trips(TARGET_LATENCY_US, 2);
                while let Some(append) = follower.in_flight.front().filter(|one| one.last <= progress.matched)
                {
                    follower.window.confirmed(append.bytes, now - append.sent_us, target_us);
                    follower.in_flight.pop_front();
                }
            }
            Answer::Rejected => {}
        }
    }

    fn enter_term(&mut self, term: Term) {
        if self.term != term {
            self.term = term;
            self.followers = BTreeMap::new();
        }
    }

    /// Returns true if `send` may have something to send.
    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    /// Fills the windows. Called before the messages of the `raft` crate are taken.
    pub(super) fn send(&mut self, now: u64, raft: &mut Raft<Log>) {
        self.enter_term(raft.term);
        self.has_news = false;
        if raft.state != StateRole::Leader {
            return;
        }
        shorten_probes(raft);
        self.followers.retain(|&id, follower| {
            let replicates = raft.prs().get(id).is_some_and(|found| found.state == ProgressState::Replicate);
            if replicates {
                follower.send(now, id, raft);
                if core::mem::take(&mut follower.needs_check) {
                    check_arrival(id, raft);
                }
            }
            replicates
        });
    }

    /// Returns true if a follower has acknowledged all appends that were sent before this time.
    pub(super) fn are_acknowledged(&self, id: u64, before_us: u64) -> bool {
        let follower = self.followers.get(&id);
        follower.is_some_and(|found| found.in_flight.front().is_none_or(|oldest| oldest.sent_us >= before_us))
    }
}

fn is_probed(raft: &Raft<Log>, id: u64) -> bool {
    raft.prs().get(id).is_some_and(|progress| progress.state == ProgressState::Probe)
}

fn shorten_probes(raft: &mut Raft<Log>) {
    if raft.store().bug.is(Bug::LongProbesRepeated) {
        return;
    }
    let mut messages = core::mem::take(&mut raft.msgs);
    for probe in messages.iter_mut().filter(|message| is_probed(raft, message.to)) {
        let mut bytes = 0;
        let fitting = probe.entries.iter().take_while(|entry| {
            bytes += size_of_entry(entry);
            bytes <= PROBE_BYTES_MAX
        });
        let count = fitting.count();
        probe.entries.truncate(count);
    }
    raft.msgs = messages;
}

/// Sends an append without entries, which the follower rejects if earlier ones were lost. Otherwise
/// their loss would keep its window full for ever.
fn check_arrival(to: u64, raft: &mut Raft<Log>) {
    let Some(index) = raft.prs().get(to).map(|progress| progress.next_idx - 1) else { return };
    let Ok(log_term @ 1..) = raft.raft_log.term(index) else {
        // A snapshot has replaced the next entries.
        if let Some(progress) = raft.mut_prs().get_mut(to) {
            progress.become_probe();
        }
        return;
    };
    let (msg_type, from, term) = (MessageType::MsgAppend, raft.id, raft.term);
    let commit = raft.raft_log.committed;
    raft.msgs.push(Message { msg_type, from, to, term, index, log_term, commit, ..Message::default() });
}
