//! Decides when a read can be answered. Reads add no entry to the log, and are linearizable
//! nevertheless.
//!
//! A read is answered when every entry is applied that was committed when the read arrived. To know
//! these entries, the leader must be sure that no newer leader exists. While it has a lease, this
//! is certain, unless its clock has stood still. Without a lease, or with `--lease-reads off`, it
//! asks a quorum to confirm that it still leads (a read round).
//!
//! Invariant: no read overtakes an earlier one of its connection.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", 2014, §6.4.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem::{replace, take};
use core::ops::Bound::{Excluded, Unbounded};
use quorate_protocol::id::{Index, NodeId};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use super::cleanup::may_see_leftovers;
use super::context::Context;
use super::request::{ConnKey, Read, Request};
use super::weights::{self, TURN_WEIGHT};
use crate::consensus::Consensus;
use crate::deliberate_bugs::Bug;
use crate::page_load::Purpose;
use crate::shard::output::PendingOutput;
use crate::shard_time::TICK;
use crate::state::queues::FileSlice;

/// If no quorum has confirmed the newest read round after this time, the leader starts another one.
const ROUND_RETRY_US: u64 = 5 * TICK;

/// A read may need other messages after each load, because the state changes meanwhile. After this
/// many loads, it reads the rest itself.
const LOADS_MAX: u8 = 3;

/// Answers a read, unless it needs cold messages. Then returns what must be loaded.
pub(super) fn try_read(cx: &Context<'_>, time_ms: u64, read: &Read) -> Result<Reply, Vec<FileSlice>> {
    let state = &cx.applied.state;
    let may_wait = read.loads < LOADS_MAX && !cx.config.bug.is(Bug::ColdReadAnswered);
    state.queues.store().try_read(may_wait, || state.read(time_ms, &read.work))
}

struct Round {
    started_us: u64,
    reads: Vec<Read>,
}

#[derive(Default)]
pub(super) struct Reads {
    new: Vec<Read>,
    /// The unconfirmed read rounds, by their numbers.
    rounds: BTreeMap<u64, Round>,
    /// The confirmed reads, by the index that must be applied first. No queue is empty.
    confirmed: BTreeMap<Index, VecDeque<Read>>,
    /// The index for which a read of an expired key has waited last. Later reads wait for it too.
    floor: Index,
    /// The reads that can be answered, of the connections that search or have used up a turn. These
    /// connections alternate, after the reads of all others.
    slow: BTreeMap<ConnKey, VecDeque<Read>>,
    last_slow: Option<ConnKey>,
    /// Like `slow`, for the connections whose first read waits for the disk. No connection is in
    /// both.
    loading: BTreeMap<ConnKey, VecDeque<Read>>,
    /// The weight of the reads that this turn has answered.
    turn_weight: usize,
}

impl Reads {
    pub(super) fn push(&mut self, read: Read) {
        self.new.push(read);
    }

    /// Returns the number of reads that have arrived since the last call of `confirm`.
    pub(super) fn new_len(&self) -> usize {
        self.new.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.rounds.is_empty() && !self.has_confirmed()
    }

    /// Returns false if `pop_ready` has nothing to return, whatever is applied.
    pub(super) fn has_confirmed(&self) -> bool {
        !self.confirmed.is_empty() || !self.slow.is_empty()
    }

    /// Returns true if a command of a client is new, or waits for an entry after `last_index`.
    pub(super) fn need_present_time(&self, last_index: Index) -> bool {
        self.floor > last_index
            || self.new.iter().any(|read| matches!(*read.work, Work::Op(_)) || read.is_for_snapshot())
    }

    pub(super) fn has_new_for_snapshot(&self) -> bool {
        self.new.iter().any(Read::is_for_snapshot)
    }

    /// Lets the new reads wait for the entry `index`, if one of them may see what it removes.
    pub(super) fn await_cleanup(&mut self, index: Index) {
        if index > self.floor && self.new.iter().any(may_see_leftovers) {
            self.floor = index;
        }
    }

    /// Confirms all reads under the leader lease. Without it, starts a read round for the new ones.
    pub(super) fn confirm(&mut self, cx: &mut Context<'_>, lease_until: u64) {
        if self.new.is_empty() && self.rounds.is_empty() {
            return;
        }
        let (new, bug) = (take(&mut self.new), cx.config.bug);
        if bug.is(Bug::StaleReads) {
            self.queue(0, new);
        } else if cx.now < lease_until && (!cx.config.quorum_reads || bug.is(Bug::LeaseReadsKept)) {
            let index = cx.consensus.commit().max(self.floor);
            for round in take(&mut self.rounds).into_values() {
                self.queue(index, round.reads);
            }
            self.queue(index, new);
        } else if !new.is_empty() {
            self.start_round(cx.now, cx.consensus, new);
        }
    }

    fn start_round(&mut self, now: u64, consensus: &mut Consensus, reads: Vec<Read>) {
        self.rounds.insert(consensus.read_index(), Round { started_us: now, reads });
    }

    /// Starts another round if messages of the newest one may be lost. The older rounds remain
    /// valid, so reads succeed even if the network is slower than `ROUND_RETRY_US`.
    pub(super) fn tick(&mut self, now: u64, consensus: &mut Consensus) {
        if self.rounds.last_key_value().is_some_and(|(_, last)| now >= last.started_us + ROUND_RETRY_US) {
            self.start_round(now, consensus, Vec::new());
        }
    }

    /// Called when a quorum has confirmed a round, and with it all earlier ones.
    pub(super) fn round_confirmed(&mut self, number: u64, commit: Index) {
        let later = self.rounds.split_off(&(number + 1));
        for round in replace(&mut self.rounds, later).into_values() {
            self.queue(commit.max(self.floor), round.reads);
        }
    }

    fn queue(&mut self, index: Index, reads: Vec<Read>) {
        if !reads.is_empty() {
            self.confirmed.entry(index).or_default().extend(reads);
        }
    }

    /// Returns the next read that can be answered in this turn, at the shard time `time_ms`.
    ///
    /// A key may have expired at this time, but not yet at the time of the last applied entry. A
    /// read of such a key waits until an entry with the newer time is applied. If the leader
    /// replied at once that the key does not exist, a next leader could still return its value,
    /// because its clock continues from the time in the log.
    pub(super) fn pop_ready(&mut self, cx: &Context<'_>, time_ms: u64) -> Option<Read> {
        if self.is_over_budget() {
            return None;
        }
        let applied = cx.applied;
        let read = self.pop_confirmed(applied.index).or_else(|| self.pop_slow(cx.full_links))?;
        if let Work::Op(op) = &*read.work
            && applied.state.expires_between(op, applied.time_ms, time_ms)
            && !cx.config.bug.is(Bug::ExpiredByClock)
        {
            let slow = take(&mut self.slow).into_values().flatten();
            let waiting = self.confirmed.entry(0).or_default();
            for read in [read].into_iter().chain(slow).rev() {
                waiting.push_front(read);
            }
            // The leader proposes an entry with the newer time in its next tick, unless such an
            // entry is in the log already.
            self.raise_floor(cx.consensus.last_index().max(applied.index + 1));
            return None;
        }
        Some(read)
    }

    /// Returns the next read that need not take turns. Moves the others before it to `slow`.
    fn pop_confirmed(&mut self, applied: Index) -> Option<Read> {
        loop {
            let mut first = self.confirmed.first_entry().filter(|first| *first.key() <= applied)?;
            let read = first.get_mut().pop_front()?;
            if first.get().is_empty() {
                first.remove();
            }
            let conn = read.requester.conn.into();
            if let Some(earlier) = self.loading.get_mut(&conn) {
                earlier.push_back(read);
                continue;
            }
            if !self.slow.contains_key(&conn) && !matches!(&*read.work, Work::Op(op) if op.is_search()) {
                return Some(read);
            }
            self.slow.entry(conn).or_default().push_back(read);
        }
    }

    fn pop_slow(&mut self, full_links: &[NodeId]) -> Option<Read> {
        loop {
            let later = self.slow.range((self.last_slow.map_or(Unbounded, Excluded), Unbounded));
            let conn = *later.chain(&self.slow).find(|(conn, _)| !full_links.contains(&conn.node))?.0;
            self.last_slow = Some(conn);
            if let Some(read) = self.slow.get_mut(&conn)?.pop_front() {
                return Some(read);
            }
            self.slow.remove(&conn);
        }
    }

    /// Takes a read of `pop_ready` back, until the link of its node has room.
    pub(super) fn hold_back(&mut self, read: Read) {
        self.slow.entry(read.requester.conn.into()).or_default().push_front(read);
    }

    /// Takes a read of `pop_ready` back that has used up this turn without finishing.
    pub(super) fn continue_in_next_turn(&mut self, read: Read) {
        self.turn_weight += TURN_WEIGHT;
        self.hold_back(read);
    }

    /// Takes a read of `pop_ready` back, until the server has loaded `slices`.
    pub(super) fn await_pages(&mut self, cx: &mut Context<'_>, read: Read, slices: Vec<FileSlice>) {
        let conn = read.requester.conn.into();
        self.turn_weight += weights::of_read(&read.work, &Reply::Nil, &cx.applied.state, cx.applied.time_ms);
        let mut reads = self.slow.remove(&conn).unwrap_or_default();
        reads.push_front(Read { loads: read.loads + 1, ..read });
        self.loading.insert(conn, reads);
        cx.output.load_pages(Purpose::Read { node: conn.node, number: conn.number }, slices);
    }

    pub(super) fn pages_loaded(&mut self, conn: ConnKey) {
        if let Some(reads) = self.loading.remove(&conn) {
            self.slow.insert(conn, reads);
        }
    }

    fn raise_floor(&mut self, floor: Index) {
        self.floor = floor;
        let later = self.confirmed.split_off(&(floor + 1));
        let waiting = replace(&mut self.confirmed, later).into_values().flatten().collect();
        self.confirmed.insert(floor, waiting);
    }

    pub(super) fn note_answered(&mut self, read: &Read, weight: usize) {
        self.turn_weight += weight;
        if self.is_over_budget() {
            self.slow.entry(read.requester.conn.into()).or_default();
        }
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.turn_weight >= TURN_WEIGHT
    }

    pub(super) fn end_turn(&mut self) {
        self.turn_weight = 0;
    }

    pub(super) fn redirect_all(self, output: &mut PendingOutput) {
        let in_rounds = self.rounds.into_values().flat_map(|round| round.reads);
        let all = self.new.into_iter().chain(in_rounds).chain(
            self.loading
                .into_values()
                .chain(self.slow.into_values())
                .chain(self.confirmed.into_values())
                .flatten(),
        );
        for read in all {
            Request::Read(read).redirect(output);
        }
    }
}
