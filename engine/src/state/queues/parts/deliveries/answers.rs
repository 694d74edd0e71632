//! The answers of consumers (ACK, NACK and EXTEND) that prolong their other leases.
//!
//! A consumer cannot begin with a delivery while it works on an earlier one. So an answer restarts
//! the leases that its connection got later, from all topics. There can be thousands of them, so
//! they are not changed. The answer is stored, and `lease_end` applies it when a lease is due.

use alloc::vec::Vec;
use core::ops::RangeInclusive;
use quorate_protocol::id::ConnId;
use quorate_protocol::wire_struct;

use crate::shard_time::is_over;
use crate::state::ordered_table::Table;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{DeliverySeq, MessageLease, Receiver};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// The answers of a consumer that restart the leases of its other deliveries. The key of this
    /// row is the connection.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct ConnAnswers {
        /// Each ACK, NACK and EXTEND that still affects a lease, in the order of the answered
        /// deliveries.
        pub restarts: Vec<Restart>,
        /// Each EXTEND whose lease has not ended.
        pub extensions: Vec<Extension>,
    }
}

wire_struct! {
    /// An ACK, NACK or EXTEND of a consumer. The leases of all deliveries that the same connection
    /// got after the answered one begin again, because it could not begin with them before.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Restart {
        /// The answered delivery.
        pub seq: DeliverySeq,
        /// The lease time of the answer.
        pub time: u64,
    }
}

wire_struct! {
    /// An EXTEND of a consumer. Deliveries that it got after the extended one, but before the
    /// EXTEND, stay leased at least as long.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Extension {
        /// The extended delivery.
        pub seq: DeliverySeq,
        /// The index of the log entry with the EXTEND.
        pub at: u64,
        /// The lease time at which the new lease ends.
        pub until: u64,
    }
}

/// The maximum number of answers that are stored for a connection. It needs several if it processes
/// several messages at a time.
const ANSWERS_MAX: usize = 64;

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(super) struct Answers {
        replicated {
            rows: Table<ConnId, ConnAnswers> = Table::new(TableId::Answers),
        }
    }
}

impl Answers {
    /// The lease time at which a lease ends, after the answers to earlier deliveries.
    pub(super) fn lease_end(&self, lease: &MessageLease) -> u64 {
        let answers = self.rows.get(&lease.conn).filter(|_| lease.receiver != Receiver::Detached);
        let Some(ConnAnswers { restarts, extensions }) = answers else { return lease.until };
        let restart = restarts.iter().rev().find(|restart| restart.seq < lease.seq);
        let restarted = restart.map_or(0, |restart| restart.time.saturating_add(lease.length));
        let applies = |extension: &&Extension| extension.seq < lease.seq && lease.seq.entry <= extension.at;
        let extended = extensions.iter().filter(applies).map(|extension| extension.until);
        extended.fold(lease.until.max(restarted), u64::max)
    }

    /// See `Deliveries::restart_leases`. `lease_after` returns the first lease that the connection
    /// got after a delivery, and still has.
    pub(super) fn add(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        answered: &[DeliverySeq],
        extended_until: Option<u64>,
        lease_after: impl Fn(DeliverySeq) -> Option<DeliverySeq>,
    ) {
        let seq = *answered.iter().min().expect("a delivery was answered");
        let ConnAnswers { mut restarts, mut extensions } = self.rows.remove(&conn).unwrap_or_default();
        // The new answer replaces those to later deliveries, and an earlier one that no delivery
        // needs any more.
        while let Some(last) = restarts.last()
            && lease_after(last.seq).is_none_or(|next| next >= seq)
        {
            restarts.pop();
        }
        // An earlier EXTEND of these deliveries has no effect any more: they are settled, or have a
        // new lease.
        extensions
            .retain(|extension| !answered.contains(&extension.seq) && !is_over(extension.until, ctx.time));
        if lease_after(seq).is_some() {
            restarts.push(Restart { seq, time: ctx.time });
            extensions.extend(extended_until.map(|until| Extension { seq, at: ctx.at.index, until }));
        }
        if restarts.len() > ANSWERS_MAX {
            // Of the two answers that are closest in time, the later one is removed. The leases
            // behind it then end a little earlier.
            let gap = |at: &usize| restarts[*at].time - restarts[*at - 1].time;
            let at = (1..restarts.len()).min_by_key(gap).expect("there are several answers");
            restarts.remove(at);
        }
        if extensions.len() > ANSWERS_MAX {
            let first_to_end = (0..extensions.len()).min_by_key(|at| extensions[*at].until);
            extensions.remove(first_to_end.expect("there are several extensions"));
        }
        if !restarts.is_empty() || !extensions.is_empty() {
            self.rows.insert(conn, ConnAnswers { restarts, extensions });
        }
    }

    /// Removes the answers of closed connections.
    pub(super) fn remove(&mut self, conns: RangeInclusive<ConnId>) {
        let closed: Vec<ConnId> = self.rows.range(conns).map(|(conn, _)| *conn).collect();
        for conn in &closed {
            self.rows.remove(conn);
        }
    }
}
