//! Keeps the requests that wait, before admission, while dropped events make room on a full disk.
//!
//! Unlike `-OOM`, a rejection for disk space also rejects the later requests of the connection. So
//! these requests wait before `Admission::check`, as if they were still on the network.
//!
//! Invariants:
//! - The requests of a connection stay in order, and other connections continue.
//! - The waiting requests stay within the limits for commands in flight.

use alloc::collections::{BTreeMap, VecDeque};

use quorate_protocol::id::ConnId;
use quorate_protocol::limits::IN_FLIGHT_BYTES_MAX;
use quorate_protocol::peer::{ForwardedRequest, Response};

use super::admission::{keeps_sessions, lacks_disk_space};
use super::context::Context;
use super::request::{ConnKey, RequestKey};
use crate::capacity::admission::commands::DiskPause;
use crate::capacity::usage::{Growth, ShardResources};
use crate::shard::metrics::WriteWait;
use crate::shard::output::PendingOutput;
use crate::state::outcome::Requester;

/// A request that admission has not seen yet.
pub(super) struct Arrival {
    pub conn: ConnId,
    pub rejection_epoch: u64,
    pub request: ForwardedRequest,
}

impl Arrival {
    pub(super) fn requester(&self) -> Requester {
        Requester { conn: self.conn, request: self.request.request, client: self.request.client }
    }

    fn ordered_with(&self) -> ConnKey {
        self.request.work.followed_conn().unwrap_or(self.conn).into()
    }
}

#[derive(Default)]
pub(super) struct PausedRequests {
    pause: DiskPause,
    queue: VecDeque<Arrival>,
    /// The number of requests in `queue` for each connection that has any.
    counts: BTreeMap<ConnKey, usize>,
    bytes: usize,
}

impl PausedRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn set_resources(&mut self, resources: &ShardResources) {
        self.pause.note_measured(resources);
    }

    /// Keeps a request that must wait, and returns any other.
    pub(super) fn pass(
        &mut self,
        cx: &mut Context<'_>,
        pending: Growth,
        arrival: Arrival,
    ) -> Option<Arrival> {
        if cx.resources.full_disk.is_none() && self.is_empty() {
            return Some(arrival);
        }
        let work = &arrival.request.work;
        if lacks_disk_space(cx, pending, work).is_some() && self.pause.delays_write(cx.now, cx.resources) {
            cx.counters.write_waits[WriteWait::Disk as usize] += 1;
        } else if keeps_sessions(work) || !self.counts.contains_key(&arrival.ordered_with()) {
            return Some(arrival);
        }
        *self.counts.entry(arrival.ordered_with()).or_default() += 1;
        self.bytes += work.weight();
        self.queue.push_back(arrival);
        None
    }

    /// Returns the oldest request if too many wait.
    pub(super) fn pop_excess(&mut self, cx: &Context<'_>) -> Option<Arrival> {
        let is_full = self.queue.len() > cx.config.in_flight_max || self.bytes > IN_FLIGHT_BYTES_MAX;
        if is_full { self.remove(0) } else { None }
    }

    /// Returns the oldest request if it need not wait any longer.
    pub(super) fn pop_ready(&mut self, cx: &Context<'_>, pending: Growth) -> Option<Arrival> {
        let lacks_space = lacks_disk_space(cx, pending, &self.queue.front()?.request.work).is_some();
        if lacks_space && self.pause.delays_write(cx.now, cx.resources) { None } else { self.remove(0) }
    }

    /// Removes a read that its client has cancelled.
    pub(super) fn cancel(&mut self, key: RequestKey) -> Option<Requester> {
        self.counts.get(&key.conn)?;
        let is_cancelled = |arrival: &Arrival| {
            RequestKey::from(&arrival.requester()) == key && arrival.request.work.is_read()
        };
        let position = self.queue.iter().position(is_cancelled)?;
        Some(self.remove(position)?.requester())
    }

    fn remove(&mut self, position: usize) -> Option<Arrival> {
        let arrival = self.queue.remove(position)?;
        self.bytes -= arrival.request.work.weight();
        let conn = arrival.ordered_with();
        if let Some(count @ 2..) = self.counts.remove(&conn) {
            self.counts.insert(conn, count - 1);
        }
        Some(arrival)
    }

    pub(super) fn redirect_all(self, output: &mut PendingOutput) {
        for arrival in self.queue {
            output.reject(&arrival.requester(), arrival.request.attempt, Response::Moved);
        }
    }
}
