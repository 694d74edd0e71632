//! Proposals: accepted commands that wait to be written to the log, and log entries that are not
//! applied yet.
//!
//! Invariants:
//! - The weight of all entries that are proposed but not applied is limited (the window). The
//!   leader adjusts the window so that an entry is applied about `TARGET_LATENCY_US` after its
//!   proposal. So a session renewal never waits long behind large values.
//! - Accepted commands are proposed in the order in which they were accepted. Only the wall clock,
//!   what makes room on a full node, and requests that open or renew a node session, go first. That
//!   is safe, because it does not matter if they come before or after any other command.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::Index;
use quorate_protocol::limits::{ENTRY_OFFSETS, ENTRY_TARGET, IN_FLIGHT_BYTES_MAX, MULTI_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Response, Work};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Wire;

use super::context::Context;
use super::request::{ConnKey, Write};
use super::time_entries::TimeEntries;
use super::weights::TURN_WEIGHT;
use crate::capacity::usage::Growth;
use crate::consensus::Consensus;
use crate::deliberate_bugs::Bug;
use crate::flow_control::{WINDOW_BYTES_MIN, Window};
use crate::shard::applied_state::AppliedState;
use crate::shard::output::PendingOutput;
use crate::state::command_batch::{Batch, Logged, offsets_of};
use crate::state::locks::Locks;
use crate::timing::Timing;

/// The leader limits the data in progress so that an entry is applied about this long after its
/// proposal, not counting round trips.
const TARGET_LATENCY_US: u64 = 100_000;
/// A command with at least this weight is heavy. The leader accepts the heavy commands of different
/// connections in turn (`Stage::Weigh`), because many of them would delay all others.
pub(super) const HEAVY_WEIGHT: usize = 256 << 10;
/// The window may have one part in this many of the free memory, because each entry exists in
/// several copies on its way to the disks.
const WINDOW_FREE_PARTS: u64 = 16;
/// Commands are collected while this number of earlier ones is being written to the disk. With
/// fewer commands, a short latency is more important: a client may wait for another one, for
/// example for its lock.
const COLLECTED_BEHIND: usize = 8;

/// The approximate size of the fields that a log entry adds to each command: its sender and its
/// user.
const ENCODED_SENDER_BYTES: usize = 64;

/// An entry is applied in one turn, and even a short command can wake many waiting requests.
const ENTRY_COMMANDS_MAX: usize = 512;

/// A LOCK that waits for less time than this is proposed without a delay.
const DELAYED_WAIT_MIN_MS: u64 = 1000;
/// With more LOCKs than this, none is delayed, because each turn would examine them all.
const DELAYED_LOCKS_MAX: usize = 64;

/// With more commands in progress, `must_precede` does not search them. One more in an entry then
/// costs little.
const SEARCHED_COMMANDS_MAX: usize = 1024;

/// The connection whose later writes must follow this command. It is `None` if those of all must,
/// because a client has left, and the next one expects to get what it held.
fn ordered_conn(command: &Write) -> Option<ConnKey> {
    let work = &*command.logged.work;
    let releases = work.ended_conn().is_some() || matches!(work, Work::CloseClient(_) | Work::Withdraw(_));
    (!releases).then(|| command.logged.requester.conn.into())
}

/// The weight of a command if it is heavy, otherwise 0.
fn heavy_weight(command: &Write) -> usize {
    if command.weight >= HEAVY_WEIGHT { command.weight } else { 0 }
}

/// Splits off the commands that go into the next log entry. Returns them, the other commands, and
/// the approximate size of the entry in bytes.
fn split_for_entry(commands: &[Write]) -> (&[Write], &[Write], usize) {
    let (mut bytes, mut weight, mut count, mut offsets) = (0, 0, 0, 0);
    // The last command can be a transaction, which has up to `MULTI_MAX` commands itself.
    let has_room = |weight, offsets| weight < ENTRY_TARGET && offsets < ENTRY_OFFSETS - 1 - MULTI_MAX as u64;
    while let Some(command) =
        commands.get(count).filter(|_| count < ENTRY_COMMANDS_MAX && has_room(weight, offsets))
    {
        let command_bytes = command.logged.work.weight();
        // The earlier commands need not wait until a large value has crossed the network.
        if count > 0 && command_bytes >= ENTRY_TARGET {
            break;
        }
        bytes += ENCODED_SENDER_BYTES + command_bytes;
        weight += ENCODED_SENDER_BYTES + command.weight;
        offsets += u64::from(offsets_of(&command.logged.work));
        count += 1;
    }
    let (next, rest) = commands.split_at(count);
    (next, rest, bytes)
}

/// A proposed entry that is not applied yet.
struct Proposal {
    index: Index,
    proposed_at: u64,
    /// The number of commands in the entry.
    commands: usize,
    /// The size of the entry in bytes.
    bytes: usize,
    /// The sum of the weights of its commands, at least its size.
    weight: usize,
    /// The weight of its heavy commands.
    heavy_weight: usize,
    growth: Growth,
}

/// The commands that a leader has accepted but not applied yet.
pub(in crate::shard) struct Proposals {
    /// Commands that are proposed before all others: the wall clock, what makes room, and requests
    /// that open or renew a node session.
    urgent: Vec<Write>,
    waiting: VecDeque<Write>,
    in_flight: VecDeque<Proposal>,
    /// The weight of the heavy commands that are accepted and not applied.
    heavy_weight: usize,
    /// The number of commands in `in_flight` (proposed but not applied).
    commands: usize,
    /// `ordered_conn` of each of these commands.
    conns: VecDeque<Option<ConnKey>>,
    /// The size of all accepted but unapplied commands in bytes.
    bytes: usize,
    /// Bytes by which all accepted but unapplied commands together increase the memory of the keys.
    growth: Growth,
    /// Limits the weight of `in_flight`.
    window: Window,
    target_latency_us: u64,
    /// True if no command is delayed any longer: a tick has come, or a lease or a key expires.
    is_delay_over: bool,
    /// True while only renewals of nodes wait, and the regular entry is near.
    holds_renewals: bool,
    time_entries: TimeEntries,
    /// By how much the entries after the last one without commands weigh more than their size.
    hidden_weight: usize,
}

impl Default for Proposals {
    fn default() -> Self {
        Self {
            urgent: Vec::new(),
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            heavy_weight: 0,
            commands: 0,
            conns: VecDeque::new(),
            bytes: 0,
            growth: Growth::default(),
            window: Window::new(WINDOW_BYTES_MIN, 4 * WINDOW_BYTES_MIN, IN_FLIGHT_BYTES_MAX),
            target_latency_us: TARGET_LATENCY_US,
            is_delay_over: true,
            holds_renewals: false,
            time_entries: TimeEntries::default(),
            hidden_weight: 0,
        }
    }
}

impl Proposals {
    /// Returns the number of commands that are not applied yet.
    pub(super) fn len(&self) -> usize {
        self.commands + self.waiting.len() + self.urgent.len()
    }

    /// Returns true if a command that is not applied yet may have to precede a new write of `conn`.
    pub(super) fn must_precede(&self, conn: ConnKey) -> bool {
        let mut conns = self.conns.iter().copied().chain(self.waiting.iter().map(ordered_conn));
        self.len() > SEARCHED_COMMANDS_MAX || conns.any(|other| other.is_none_or(|other| other == conn))
    }

    /// Returns true if so many commands are in flight that batches matter more than latency.
    pub(in crate::shard) fn is_busy(&self) -> bool {
        self.commands >= COLLECTED_BEHIND
    }

    /// Returns the total size in bytes of the commands that are not applied yet.
    pub(in crate::shard) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn limit_window(&mut self, free_memory_bytes: u64) {
        let bytes = usize::try_from(free_memory_bytes / WINDOW_FREE_PARTS).unwrap_or(usize::MAX);
        self.window.set_max(bytes.clamp(4 * WINDOW_BYTES_MIN, IN_FLIGHT_BYTES_MAX));
    }

    pub(super) fn set_timing(&mut self, timing: Timing) {
        // With a second round trip, TCP has the backlog that it needs to raise its rate.
        self.target_latency_us = timing.with_round_trips(TARGET_LATENCY_US, 2);
    }

    /// Other commands do not count here, so a heavy one waits only for other heavy ones.
    pub(super) fn has_room_for_heavy(&self) -> bool {
        self.heavy_weight < self.window.limit_bytes()
    }

    /// Returns the growth by all commands that are accepted and not applied.
    pub(super) fn growth(&self) -> Growth {
        self.growth
    }

    /// Counts the growth by a command that `push` gets now or later.
    pub(super) fn claim(&mut self, growth: Growth) {
        self.growth = self.growth.plus(growth);
    }

    /// Returns true if a command waits to be proposed.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.urgent.is_empty()
    }

    /// Returns true if commands can be proposed now. While this node writes many commands to its
    /// disk, further ones are collected for the next entry. They would have to wait for the disk
    /// anyway, and all nodes have less work with one entry than with many. They are collected only
    /// until the next tick, or they would wait for a slow disk here and then for another one.
    ///
    /// For the same reason, a LOCK that must wait for the present holder is written together with
    /// the next command, for example the UNLOCK of this holder, or else at the next tick.
    pub(super) fn can_propose(&self, consensus: &Consensus, applied: &AppliedState) -> bool {
        self.has_next()
            && !self.holds_renewals
            && (self.is_delay_over
                || ((!self.is_busy() || consensus.is_synced()) && !self.must_all_wait(&applied.state.locks)))
    }

    pub(super) fn end_delay(&mut self) {
        self.is_delay_over = true;
    }

    /// Called before the proposals of a turn. The end of a delay concerns only waiting commands.
    pub(super) fn update_delay(&mut self, is_time_due: bool) {
        self.is_delay_over = self.has_waiting() && (self.is_delay_over || is_time_due);
    }

    /// Lets the renewals of nodes wait for the next entry, if that `is_near`. A renewal that lists
    /// clients does not wait, because a SESSION RESUME may need it.
    pub(super) fn hold_renewals(&mut self, is_near: bool) {
        let can_wait = |it: &Write| matches!(&*it.logged.work, Work::Renew(it) if it.clients.is_empty());
        self.holds_renewals = is_near && self.waiting.is_empty() && self.urgent.iter().all(can_wait);
    }

    /// While the window is full, only `urgent` commands can be proposed.
    fn has_next(&self) -> bool {
        !self.urgent.is_empty() || (!self.waiting.is_empty() && self.window.has_room())
    }

    /// Returns true if all commands that wait to be proposed are LOCKs that would only join the
    /// queue of their lock now.
    fn must_all_wait(&self, locks: &Locks) -> bool {
        let must_wait = |command: &Write| {
            let Logged { requester, work, .. } = &command.logged;
            matches!(&**work, Work::Op(Op::Lock(op))
                if op.wait >= DELAYED_WAIT_MIN_MS && locks.must_wait(requester, op, self.commands > 0))
        };
        // The last command is examined first, because it is new: the others had to wait before.
        self.urgent.is_empty()
            && self.waiting.len() <= DELAYED_LOCKS_MAX
            && self.waiting.iter().rev().all(must_wait)
    }

    /// Adds an accepted command to those that wait to be proposed.
    pub(super) fn push(&mut self, command: Write) {
        self.holds_renewals = false;
        if matches!(
            *command.logged.work,
            Work::Renew(_)
                | Work::OpenSession(_)
                | Work::SetClock(_)
                | Work::SetClocks(_)
                | Work::HoldJobs(_)
                | Work::DropEvents(_)
                | Work::PauseEvents(_)
                | Work::SetUnreached(_)
        ) {
            return self.urgent.push(command);
        }
        self.bytes += command.logged.work.weight();
        self.heavy_weight += heavy_weight(&command);
        self.waiting.push_back(command);
    }

    /// Proposes the commands that fit into the window, in one or more entries.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>, level: FeatureLevel, stamp: u64) {
        self.is_delay_over = false;
        let (count, mut waiting) = (self.release_next(), core::mem::take(&mut self.waiting));
        let commands = &waiting.make_contiguous()[..count];
        if cx.config.bug.is(Bug::FalseTryAgain) && cx.consensus.last_index().is_multiple_of(7) {
            for command in commands {
                let reply = Reply::error(Code::TryAgain, "a deliberate bug");
                cx.output.reject(&command.logged.requester, command.attempt, Response::Reply(reply));
            }
        }
        let mut rest = commands;
        while !rest.is_empty() {
            let (commands, bytes);
            (commands, rest, bytes) = split_for_entry(rest);
            self.propose_entry(cx, Batch::begin(level, stamp, bytes), commands);
            // A replica knows only the sizes of entries, and would apply hundreds of short, heavy
            // ones in a turn. An entry without commands ends its turn (`size_of_committed`).
            if self.hidden_weight >= TURN_WEIGHT {
                self.propose_time(cx, level, stamp);
            }
        }
        waiting.drain(..count);
        self.waiting = waiting;
    }

    /// Proposes an entry without commands. It may remove more expired locks, keys and leases than
    /// an entry with commands.
    pub(super) fn propose_time(&mut self, cx: &mut Context<'_>, level: FeatureLevel, stamp: u64) {
        self.propose_entry(cx, Batch::begin(level, stamp, 0), &[]);
        self.time_entries.note_proposed(cx.consensus.last_index(), stamp);
        self.hidden_weight = 0;
    }

    /// Proposes an entry with this command alone, before all that wait.
    pub(super) fn propose_alone(
        &mut self,
        cx: &mut Context<'_>,
        level: FeatureLevel,
        stamp: u64,
        command: Write,
    ) {
        self.propose_entry(cx, Batch::begin(level, stamp, 0), &[command]);
    }

    /// Returns true if expired locks, keys or leases are left after all entries without commands.
    pub(super) fn has_expired_left(&self, applied: &AppliedState) -> bool {
        self.time_entries.are_applied(applied)
            && applied.state.next_deadline().is_some_and(|deadline| deadline <= applied.time_ms)
    }

    /// Returns the number of entries without commands that these need now.
    pub(super) fn entries_for_overdue(&mut self, cx: &Context<'_>, deadline: Option<u64>) -> u64 {
        self.time_entries.next_burst(cx.applied, deadline, cx.consensus.last_index() + 1)
    }

    fn propose_entry(&mut self, cx: &mut Context<'_>, mut entry: Vec<u8>, commands: &[Write]) {
        for command in commands {
            command.logged.put(&mut entry);
            self.conns.push_back(ordered_conn(command));
        }
        let (count, bytes) = (commands.len(), entry.len());
        Batch::finish(&mut entry, u32::try_from(count).expect("ENTRY_TARGET bounds the commands"));
        let weight: usize = commands.iter().map(|command| command.weight).sum();
        self.hidden_weight += weight.saturating_sub(bytes);
        self.proposed(Proposal {
            index: cx.consensus.propose(entry),
            proposed_at: cx.now,
            commands: count,
            bytes,
            weight: weight.max(bytes),
            heavy_weight: commands.iter().map(heavy_weight).sum(),
            growth: commands.iter().fold(Growth::default(), |sum, command| sum.plus(command.growth)),
        });
    }

    /// Puts the commands that can be proposed now at the front of `waiting`, and returns their
    /// number. The caller removes them.
    fn release_next(&mut self) -> usize {
        let (mut count, mut weight) = (self.urgent.len(), self.window.in_flight_bytes());
        let mut waiting = self.waiting.iter();
        while weight < self.window.limit_bytes()
            && let Some(command) = waiting.next()
        {
            self.bytes -= command.logged.work.weight();
            count += 1;
            weight += command.weight;
        }
        for command in self.urgent.drain(..).rev() {
            self.waiting.push_front(command);
        }
        count
    }

    fn proposed(&mut self, proposal: Proposal) {
        self.commands += proposal.commands;
        self.window.sent(proposal.weight);
        self.bytes += proposal.bytes;
        self.in_flight.push_back(proposal);
    }

    /// Called when all entries up to `index` are applied. Adjusts the window, the limit for the
    /// weight of unapplied entries: it shrinks if the entries took too long, and grows if they were
    /// fast.
    pub(super) fn applied(&mut self, now: u64, index: Index) {
        self.time_entries.note_applied(now, index);
        while self.in_flight.front().is_some_and(|proposal| proposal.index <= index) {
            let Some(proposal) = self.in_flight.pop_front() else { return };
            self.commands -= proposal.commands;
            self.conns.drain(..self.conns.len().saturating_sub(self.commands));
            self.heavy_weight -= proposal.heavy_weight;
            self.bytes -= proposal.bytes;
            self.growth = self.growth.minus(proposal.growth);
            let latency_us = now.saturating_sub(proposal.proposed_at);
            self.window.confirmed(proposal.weight, latency_us, self.target_latency_us);
        }
    }

    /// Only the commands that were not proposed can safely be sent to the next leader.
    pub(super) fn redirect_all(self, output: &mut PendingOutput) {
        for command in self.urgent.into_iter().chain(self.waiting) {
            output.reject(&command.logged.requester, command.attempt, Response::Moved);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use quorate_protocol::id::{Boot, ConnId, NodeId, SessionId};
    use quorate_protocol::op::Append;
    use quorate_protocol::peer::{Principal, Renewal};

    use super::*;
    use crate::state::outcome::Requester;

    fn command(request: u64, work: Work) -> Write {
        let conn = ConnId::new(NodeId(1), SessionId(1), Boot(1), 1);
        let requester = Requester { conn, request, client: None };
        let weight = work.weight();
        let logged = Logged { requester, principal: Principal::Anonymous, work: work.into() };
        Write { attempt: 1, logged, released_grant: None, growth: Growth::default(), weight }
    }

    fn value(request: u64, bytes: usize) -> Write {
        let op = Op::Append(Append { key: "k".into(), value: vec![0; bytes].into() });
        command(request, Work::Op(op))
    }

    fn proposal(proposed_at: u64, index: Index, commands: usize, bytes: usize) -> Proposal {
        Proposal {
            index,
            proposed_at,
            commands,
            bytes,
            weight: bytes,
            heavy_weight: 0,
            growth: Growth::default(),
        }
    }

    #[test]
    fn the_memory_of_an_entry_depends_on_its_size_and_not_on_its_weight() {
        let heavy = || Write { weight: 8 << 20, ..value(1, 10) };
        let commands = [heavy(), heavy()];
        let (next, rest, bytes) = split_for_entry(&commands);
        assert_eq!((next.len(), rest.len()), (1, 1));
        assert!(bytes < 1000, "the entry needs {bytes} bytes");
    }

    fn next(proposals: &mut Proposals) -> Vec<u64> {
        let count = proposals.release_next();
        proposals.waiting.drain(..count).map(|command| command.logged.requester.request).collect()
    }

    #[test]
    fn a_renewal_does_not_wait_behind_large_values() {
        let mut proposals = Proposals::default();
        for n in 1..=4 {
            proposals.push(value(n, 3 << 20));
        }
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
        let commands: Vec<Write> = (1..=7).map(|n| value(n, 300_000)).collect();
        let mut rest = commands.as_slice();
        let mut counts = Vec::new();
        while !rest.is_empty() {
            let (next, others, bytes) = split_for_entry(rest);
            let mut entry = Batch::begin(FeatureLevel::FIRST, 0, bytes);
            for command in next {
                command.logged.put(&mut entry);
            }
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
            proposals.applied(2 * TARGET_LATENCY_US, index);
        }
        assert_eq!(proposals.window.limit_bytes(), WINDOW_BYTES_MIN);
        for n in 1..=4 {
            proposals.push(value(n, 8 << 20));
        }
        assert_eq!(next(&mut proposals), [1], "a value that is larger goes alone");
    }
}
