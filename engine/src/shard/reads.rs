//! Reads of a shard that add no entry to the log. They are linearizable nevertheless.
//!
//! A read is answered when every entry is applied that was committed when the read arrived. To know
//! these entries, the leader must be sure that no newer leader exists. While it has a lease, this
//! is certain, unless its clock has stood still. Without a lease, or with `--lease-reads off`, it
//! asks a quorum to confirm that it still leads (a read round).
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", 2014, §6.4.

use alloc::vec::Vec;
use quorate_protocol::id::Index;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Response, Work};
use quorate_protocol::reply::Reply;

use super::{READ_RETRY, Read, Round, Shard};
use crate::deliberate_bugs::Bug;

/// After reading this many bytes for short replies (`Keys::examined_bytes`), the leader answers the
/// other reads in the next turn. This takes a few milliseconds.
const EXAMINED_BYTES_MAX: usize = 8 << 20;

impl Shard {
    /// Returns true if the reads of this turn have taken long, so that the others must wait for the
    /// next turn.
    pub(super) fn has_examined_enough(&self) -> bool {
        self.examined_bytes >= EXAMINED_BYTES_MAX
    }

    /// Returns the time at which the leader lease and all cache leases that this leader granted
    /// have ended, by the clock of this node. 0 if there are none, or no read relies on them.
    #[must_use]
    pub(crate) fn lease(&self) -> u64 {
        if self.config.quorum_reads { 0 } else { self.lease.max(self.invalidations.relied_on_until()) }
    }

    pub(super) fn renew_lease(&mut self, now: u64) {
        let counts = self.clock.is_some() && self.applied_term == self.term;
        self.lease = if counts { self.consensus.take_lease(now) } else { 0 };
    }

    pub(super) fn ask_read_round(&mut self, now: u64) {
        let has_lease =
            now < self.lease && (!self.config.quorum_reads || self.config.bug.is(Bug::LeaseReadsKept));
        if has_lease && !self.rounds.is_empty() {
            self.answer_rounds_in_lease(now);
        }
        if self.reads.is_empty() {
            return;
        }
        let reads = core::mem::take(&mut self.reads);
        if self.config.bug.is(Bug::StaleReads) {
            self.ready_reads.entry(0).or_default().extend(reads);
            return self.answer_reads(now);
        }
        if has_lease {
            return self.read_in_lease(now, reads);
        }
        self.start_round(now, reads);
    }

    /// The leader has a lease again. So the reads that wait for a confirmation of the other
    /// replicas (in a read round) need it no longer. They are answered before newer reads, because
    /// the reads of a connection must stay in order.
    fn answer_rounds_in_lease(&mut self, now: u64) {
        let commit = self.consensus.commit();
        for round in core::mem::take(&mut self.rounds).into_values() {
            for read in round.reads {
                self.queue_read(commit, read);
            }
        }
        self.answer_reads(now);
    }

    fn read_in_lease(&mut self, now: u64, reads: Vec<Read>) {
        let commit = self.consensus.commit();
        for read in reads {
            self.queue_read(commit, read);
        }
        self.answer_reads(now);
    }

    fn start_round(&mut self, now: u64, reads: Vec<Read>) {
        let context = self.next_context;
        self.next_context += 1;
        self.consensus.read_index(context);
        self.rounds.insert(context, Round { asked: now, reads });
    }

    /// In a read round, the leader asks the other replicas to confirm that it still leads. Messages
    /// can be lost. So if the newest round gets no confirmation for a while, this function starts
    /// another one. The older rounds remain valid: a late confirmation of any round also confirms
    /// all earlier ones. So reads succeed even if the network is slower than `READ_RETRY`.
    pub(super) fn retry_reads(&mut self, now: u64) {
        let Some((_, last)) = self.rounds.last_key_value() else { return };
        if now >= last.asked + READ_RETRY {
            self.start_round(now, Vec::new());
        }
    }

    /// Queues a read until the entry at index `at` is applied. If an earlier read waits for a
    /// higher index, this read waits for that index too, so that it does not overtake the earlier
    /// one.
    fn queue_read(&mut self, at: Index, read: Read) {
        self.ready_reads.entry(at.max(self.read_floor)).or_default().push(read);
    }

    /// Answers the reads that waited for a log index which is applied now.
    ///
    /// A key may have expired by the clock of the leader, but not yet by the time of the last
    /// applied entry. A read of such a key waits until an entry with the newer time is applied. If
    /// the leader replied at once that the key does not exist, a next leader could still return its
    /// value, because its clock continues from the time in the log.
    pub(super) fn answer_reads(&mut self, now: u64) {
        while !self.has_examined_enough()
            && let Some(first) = self.ready_reads.first_entry()
        {
            let index = *first.key();
            if index > self.applied {
                break;
            }
            let mut reads = first.remove().into_iter();
            let time = self.clock.map_or(0, |clock| clock.read(now)).max(self.time);
            while let Some(read) = reads.next() {
                if self.must_wait_for_time(&read, time) {
                    // The leader proposes an entry with the newer time in its next tick, unless
                    // such an entry is in the log already. This read and all later ones wait until
                    // it is applied.
                    self.read_floor = self.consensus.last_index().max(self.applied + 1);
                    let after = self.ready_reads.split_off(&self.read_floor);
                    let before = core::mem::replace(&mut self.ready_reads, after);
                    let waiting = core::iter::once(read).chain(reads).chain(before.into_values().flatten());
                    self.ready_reads.entry(self.read_floor).or_default().splice(0..0, waiting);
                    return;
                }
                self.answer_read(now, time, read);
                if self.has_examined_enough() && reads.len() > 0 {
                    self.ready_reads.insert(index, reads.collect());
                    break;
                }
            }
        }
    }

    fn must_wait_for_time(&self, read: &Read, time: u64) -> bool {
        matches!(&read.work, Work::Op(op) if self.state.expires_between(op, self.time, time))
            && !self.config.bug.is(Bug::ExpiredByClock)
    }

    fn answer_read(&mut self, now: u64, time: u64, read: Read) {
        let Some(read) = self.wait_for_fill(now, read) else { return };
        if let Work::Op(op) = &read.work {
            self.examined_bytes += self.state.keys.examined_bytes(op, time);
        }
        let reply = match &read.work {
            Work::SeeIndex => Reply::int(self.applied),
            Work::Op(Op::CacheInfo(key)) => self.cache_info(now, key),
            // These commands read all keys, and some may have expired since the last applied entry.
            // They use the time of that entry. So a key that is missing in one reply cannot appear
            // again in a later one.
            Work::Op(Op::Keys(_) | Op::Scan(_) | Op::DbSize) => self.state.read(self.time, &read.work),
            work => self.state.read(time, work),
        };
        let grant = self.grant_for(now, &read);
        self.tell_answer(&read.asker, Response::Reply(reply), grant);
    }

    /// Handles confirmations that this node still leads. Each one contains the number of the read
    /// round in which the leader asked for it, and also confirms all earlier rounds.
    pub(super) fn rounds_answered(&mut self, answered: Vec<(u64, Index)>) {
        for (context, index) in answered {
            let later = self.rounds.split_off(&(context + 1));
            for round in core::mem::replace(&mut self.rounds, later).into_values() {
                for read in round.reads {
                    self.queue_read(index, read);
                }
            }
        }
    }
}
