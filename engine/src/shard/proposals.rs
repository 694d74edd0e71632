//! Proposals: accepted commands that wait to be written to the log, and log entries that are not
//! applied yet.
//!
//! Invariants:
//! - The weight of all entries that are proposed but not applied is limited (the window). The
//!   leader adjusts the window so that an entry is applied about `TARGET_LATENCY_US` after its
//!   proposal. So a session renewal never waits long behind large values.
//! - Accepted commands are proposed in the order in which they were accepted. Only the wall clock,
//!   and requests that open or renew a node session, go first. That is safe, because it does not
//!   matter if they come before or after any other command.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quorate_protocol::id::Index;
use quorate_protocol::limits::{ENTRY_OFFSETS, ENTRY_TARGET, IN_FLIGHT_BYTES_MAX, MULTI_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;

use super::eviction::Growth;
use crate::state::State;
use crate::state::command_batch::{Logged, offsets_of};
use crate::state::locks::Locks;
use crate::state::outcome::Requester;

/// The leader limits the data in progress so that an entry is applied about this long after its
/// proposal, in microseconds.
const TARGET_LATENCY_US: u64 = 100_000;
/// The weight of each lock that a KEEPALIVE extends, in bytes. To extend a lock takes about as long
/// as to store a value of this size.
const KEPT_LOCK_WEIGHT: usize = 256;
/// The weight of each message that a FETCH delivers, and of a PUB for each further group.
const MESSAGE_WEIGHT: usize = 1024;
/// A command with at least this weight is heavy. The leader accepts the heavy commands of different
/// connections in turn (`Invalidations::heavy`), because many of them would delay all others.
pub(super) const HEAVY_WEIGHT: usize = 256 << 10;
/// The leader limits the size of the entries that are proposed but not applied. This limit (the
/// window) never falls below this many bytes.
const WINDOW_BYTES_MIN: usize = 1 << 20;

/// The approximate size of the fields that a log entry adds to each command: its sender and its
/// user.
const ENCODED_SENDER_BYTES: usize = 64;

/// A LOCK that waits for less time than this, in milliseconds, is proposed without a delay.
const DELAYED_WAIT_MIN_MS: u64 = 1000;
/// With more LOCKs than this, none is delayed, because each turn would examine them all.
const DELAYED_LOCKS_MAX: usize = 64;

/// A command that waits to be proposed.
pub(super) struct Admitted {
    /// How often the node of the client has sent this command. A rejection repeats this number, so
    /// that the node ignores a late rejection of an earlier attempt.
    pub(super) sending: u32,
    pub(super) logged: Logged,
    /// Bytes by which the command increases the memory of the keys. Negative if it releases memory.
    pub(super) growth: Growth,
    /// The work of applying the command, as the size of a value that takes as long to store (see
    /// `weight_of`).
    pub(super) weight: usize,
}

impl Admitted {
    /// The weight of the command if it is heavy, otherwise 0.
    pub(super) fn heavy_weight(&self) -> usize {
        if self.weight >= HEAVY_WEIGHT { self.weight } else { 0 }
    }
}

/// Returns the weight of a command. It is the size of the command in bytes, and more if a short
/// command takes long: a KEEPALIVE may extend thousands of locks, and a SETBIT may change a value
/// of several MiB.
pub(super) fn weight_of(work: &Work, state: &State, time: u64) -> usize {
    fn extra(op: &Op, state: &State, time: u64) -> usize {
        match op {
            Op::KeepAlive(op) => state.locks.kept_alive_by(op) * KEPT_LOCK_WEIGHT,
            Op::Fetch(_) | Op::Pub(_) => state.queues.changed_by(op) * MESSAGE_WEIGHT,
            Op::Multi(multi) => multi.commands.0.iter().map(|op| extra(op, state, time)).sum(),
            _ => state.keys.rewritten_bytes(op, time) + state.keys.examined_bytes(op, time),
        }
    }
    work.weight() + if let Work::Op(op) = work { extra(op, state, time) } else { 0 }
}

/// Splits off the commands that go into the next log entry. Returns them, the other commands, and
/// the approximate size of the entry in bytes.
pub(super) fn split_for_entry(commands: &[Admitted]) -> (&[Admitted], &[Admitted], usize) {
    let (mut bytes, mut weight, mut count, mut offsets) = (0, 0, 0, 0);
    // The last command can be a transaction, which has up to `MULTI_MAX` commands itself.
    let has_room = |weight, offsets| weight < ENTRY_TARGET && offsets < ENTRY_OFFSETS - 1 - MULTI_MAX as u64;
    while let Some(command) = commands.get(count).filter(|_| has_room(weight, offsets)) {
        bytes += ENCODED_SENDER_BYTES + command.logged.work.weight();
        weight += ENCODED_SENDER_BYTES + command.weight;
        offsets += u64::from(offsets_of(&command.logged.work));
        count += 1;
    }
    let (next, rest) = commands.split_at(count);
    (next, rest, bytes)
}

/// A proposed entry that is not applied yet.
pub(super) struct Proposal {
    pub(super) index: Index,
    pub(super) proposed_at: u64,
    /// The number of commands in the entry.
    pub(super) commands: usize,
    /// The size of the entry in bytes.
    pub(super) bytes: usize,
    /// The sum of the weights of its commands (`weight_of`), at least its size.
    pub(super) weight: usize,
    /// The weight of its heavy commands.
    pub(super) heavy_weight: usize,
    pub(super) growth: Growth,
}

/// The commands that a leader has accepted but not applied yet.
pub(super) struct Proposals {
    /// Commands that are proposed before all others: the wall clock, and requests that open or
    /// renew a node session.
    urgent: Vec<Admitted>,
    waiting: VecDeque<Admitted>,
    in_flight: VecDeque<Proposal>,
    /// The weight of the heavy commands that are accepted and not applied.
    heavy_weight: usize,
    /// The number of commands in `in_flight` (proposed but not applied), and their weight.
    commands: usize,
    weight: usize,
    /// The size of all accepted but unapplied commands in bytes.
    bytes: usize,
    /// Bytes by which all accepted but unapplied commands together increase the memory of the keys.
    growth: Growth,
    /// The window: no further command is proposed while `weight` is at least this large.
    window: usize,
    window_max: usize,
}

impl Default for Proposals {
    fn default() -> Self {
        Self {
            urgent: Vec::new(),
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            heavy_weight: 0,
            commands: 0,
            weight: 0,
            bytes: 0,
            growth: 0,
            window: 4 * WINDOW_BYTES_MIN,
            window_max: IN_FLIGHT_BYTES_MAX,
        }
    }
}

impl Proposals {
    /// Returns the number of commands that are not applied yet.
    pub(super) fn len(&self) -> usize {
        self.commands + self.waiting.len() + self.urgent.len()
    }

    /// Returns the number of commands that are proposed and not applied yet.
    pub(super) fn in_flight(&self) -> usize {
        self.commands
    }

    /// Returns the total size in bytes of the commands that are not applied yet.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps the window below about this many bytes.
    pub(super) fn limit_window(&mut self, bytes: usize) {
        self.window_max = bytes.clamp(4 * WINDOW_BYTES_MIN, IN_FLIGHT_BYTES_MAX);
        self.window = self.window.min(self.window_max);
    }

    /// Returns true if a further heavy command can be accepted. Other commands do not count here,
    /// so a heavy one waits only for other heavy ones.
    pub(super) fn has_room(&self) -> bool {
        self.heavy_weight < self.window
    }

    /// Returns by how many bytes the memory of the keys grows when all accepted commands are
    /// applied.
    pub(super) fn growth(&self) -> Growth {
        self.growth
    }

    /// Returns true if a command waits to be proposed.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.urgent.is_empty()
    }

    /// Returns true if a command waits and can be proposed now. While the window is full, only
    /// `urgent` commands can.
    pub(super) fn has_next(&self) -> bool {
        !self.urgent.is_empty() || (!self.waiting.is_empty() && self.weight < self.window)
    }

    /// Returns true if all commands that wait to be proposed are LOCKs that would only join the
    /// queue of their lock now.
    pub(super) fn must_all_wait(&self, locks: &Locks) -> bool {
        let must_wait = |command: &Admitted| {
            let Logged { asker, work, .. } = &command.logged;
            matches!(work, Work::Op(Op::Lock(op))
                if op.wait >= DELAYED_WAIT_MIN_MS && locks.must_wait(asker, op, self.commands > 0))
        };
        // The last command is examined first, because it is new: the others had to wait before.
        self.urgent.is_empty()
            && self.waiting.len() <= DELAYED_LOCKS_MAX
            && self.waiting.iter().rev().all(must_wait)
    }

    /// Adds an accepted command to those that wait to be proposed.
    pub(super) fn push(&mut self, command: Admitted) {
        self.growth += command.growth;
        if matches!(command.logged.work, Work::Renew(_) | Work::OpenSession(_) | Work::SetClock(_)) {
            return self.urgent.push(command);
        }
        self.bytes += command.logged.work.weight();
        self.heavy_weight += command.heavy_weight();
        self.waiting.push_back(command);
    }

    /// Removes and returns the commands that can be proposed now.
    pub(super) fn take_next(&mut self) -> Vec<Admitted> {
        let mut next = core::mem::take(&mut self.urgent);
        next.reserve(self.waiting.len());
        let mut weight = self.weight;
        while weight < self.window
            && let Some(command) = self.waiting.pop_front()
        {
            self.bytes -= command.logged.work.weight();
            weight += command.weight;
            next.push(command);
        }
        next
    }

    /// Records that some of the accepted commands were proposed in one log entry.
    pub(super) fn proposed(&mut self, proposal: Proposal) {
        self.commands += proposal.commands;
        self.weight += proposal.weight;
        self.bytes += proposal.bytes;
        self.in_flight.push_back(proposal);
    }

    /// Called when all entries up to `index` are applied. Adjusts the window, the limit for the
    /// weight of unapplied entries: it shrinks if the entries took too long, and grows if they were
    /// fast.
    pub(super) fn applied(&mut self, now: u64, index: Index) {
        while self.in_flight.front().is_some_and(|proposal| proposal.index <= index) {
            let Some(proposal) = self.in_flight.pop_front() else { return };
            self.commands -= proposal.commands;
            self.weight -= proposal.weight;
            self.heavy_weight -= proposal.heavy_weight;
            self.bytes -= proposal.bytes;
            self.growth -= proposal.growth;
            let latency = now.saturating_sub(proposal.proposed_at);
            if latency > TARGET_LATENCY_US {
                self.window = self.window.saturating_sub(proposal.weight / 2).max(WINDOW_BYTES_MIN);
            } else if latency < TARGET_LATENCY_US / 2 {
                self.window = (self.window + proposal.weight).min(self.window_max);
            }
        }
    }

    /// Removes all commands, because this node is no longer leader. Returns the senders of those
    /// that were not proposed: these commands can safely be sent to the next leader.
    pub(super) fn give_up(&mut self) -> impl Iterator<Item = (u32, Requester)> + use<> {
        let Self { urgent, waiting, .. } = core::mem::take(self);
        urgent.into_iter().chain(waiting).map(|command| (command.sending, command.logged.asker))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use quorate_protocol::feature_level::FeatureLevel;
    use quorate_protocol::id::{Boot, ConnId, NodeId, SessionId};
    use quorate_protocol::op::Append;
    use quorate_protocol::peer::{Principal, Renewal};
    use quorate_protocol::wire::Wire;

    use super::*;
    use crate::state::command_batch::Batch;

    fn command(request: u64, work: Work) -> Admitted {
        let conn = ConnId::new(NodeId(1), SessionId(1), Boot(1), 1);
        let asker = Requester { conn, request, client: None };
        let weight = work.weight();
        let logged = Logged { asker, principal: Principal::Anonymous, work };
        Admitted { sending: 1, logged, growth: 0, weight }
    }

    fn value(request: u64, bytes: usize) -> Admitted {
        let op = Op::Append(Append { key: "k".into(), value: vec![0; bytes].into() });
        command(request, Work::Op(op))
    }

    fn proposal(proposed_at: u64, index: Index, commands: usize, bytes: usize) -> Proposal {
        Proposal { index, proposed_at, commands, bytes, weight: bytes, heavy_weight: 0, growth: 0 }
    }

    #[test]
    fn the_memory_of_an_entry_depends_on_its_size_and_not_on_its_weight() {
        let heavy = || Admitted { weight: 8 << 20, ..value(1, 10) };
        let commands = [heavy(), heavy()];
        let (next, rest, bytes) = split_for_entry(&commands);
        assert_eq!((next.len(), rest.len()), (1, 1));
        assert!(bytes < 1000, "the entry needs {bytes} bytes");
    }

    fn next(proposals: &mut Proposals) -> Vec<u64> {
        proposals.take_next().iter().map(|command| command.logged.asker.request).collect()
    }

    #[test]
    fn a_renewal_does_not_wait_behind_large_values() {
        let mut proposals = Proposals::default();
        (1..=4).for_each(|n| proposals.push(value(n, 3 << 20)));
        assert_eq!(next(&mut proposals), [1, 2]);
        proposals.proposed(proposal(0, 1, 2, 6 << 20));
        assert!(!proposals.has_next(), "the window is full");
        let renewal = Renewal { node: NodeId(1), session: SessionId(1), clients: Vec::new() };
        proposals.push(command(5, Work::Renew(renewal)));
        assert_eq!(next(&mut proposals), [5]);
        proposals.applied(1000, 1);
        assert_eq!(next(&mut proposals), [3, 4], "the window has grown");
    }

    #[test]
    fn a_log_entry_needs_little_more_memory_than_its_values() {
        let commands: Vec<Admitted> = (1..=7).map(|n| value(n, 300_000)).collect();
        let mut rest = commands.as_slice();
        let mut counts = Vec::new();
        while !rest.is_empty() {
            let (next, others, bytes) = split_for_entry(rest);
            let mut entry = Batch::begin(FeatureLevel::FIRST, 0, bytes);
            next.iter().for_each(|command| command.logged.put(&mut entry));
            assert!(entry.capacity() < entry.len() + 1000, "{} of {}", entry.len(), entry.capacity());
            counts.push(next.len());
            rest = others;
        }
        assert_eq!(counts, [4, 3], "an entry is complete when it has a MiB");
    }

    #[test]
    fn slow_proposals_make_the_window_smaller() {
        let mut proposals = Proposals::default();
        for index in 1..10 {
            proposals.proposed(proposal(0, index, 1, 2 << 20));
            proposals.applied(TARGET_LATENCY_US + 1, index);
        }
        assert_eq!(proposals.window, WINDOW_BYTES_MIN);
        (1..=4).for_each(|n| proposals.push(value(n, 8 << 20)));
        assert_eq!(next(&mut proposals), [1], "a value that is larger goes alone");
    }
}
