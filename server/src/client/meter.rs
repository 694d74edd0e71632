//! Counts and times the commands of one connection, for the metrics, INFO and SLOWLOG.
//!
//! A duration lasts from the decoding of a request to its reply. So it includes the commit, and on
//! a text connection the earlier requests.
//!
//! Invariants:
//! - The clock is read at most once for a batch of requests or of replies.
//! - The meter stays on the thread that has created it, because it writes that thread's counters.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use quorate_protocol::command::{Flags, Spec, find};
use quorate_protocol::limits::SLOW_LOG_WORDS_MAX;
use quorate_protocol::reply::{Failure, Reply};

use super::call::{Admission, Call, Timing};
use super::hidden_errors;
use super::node_handle::NodeHandle;
use crate::os::clock;
use crate::statistics::slow_log::SlowCommand;
use crate::statistics::traffic::{ThreadCounters, Traffic};

/// A command of this duration is counted as very slow, and logged.
const VERY_SLOW_US: u64 = 500_000;
/// At most this many commands of one batch of replies enter the slow log. Otherwise a long pipeline
/// behind a slow command would displace that command.
const SLOW_PER_BATCH_MAX: u8 = 8;

static GET: LazyLock<&Spec> = LazyLock::new(|| find(b"GET").expect("GET is a command"));
static HGET: LazyLock<&Spec> = LazyLock::new(|| find(b"HGET").expect("HGET is a command"));

pub(super) struct Meter {
    counters: Arc<ThreadCounters>,
    /// The time of the present batch; `None` until it is needed.
    now_us: Option<u64>,
    slow_in_batch: u8,
    /// True if the connection counts as a blocked client.
    is_blocked: bool,
    /// A script or RESET, whose reply belongs to no single request of the pipeline.
    deferred: Option<Box<Call>>,
    /// The first commands since MULTI. The slow log shows their names behind EXEC.
    queued: Vec<&'static Spec>,
}

impl Meter {
    pub(super) fn new(traffic: &Traffic) -> Self {
        Self {
            counters: traffic.of_this_thread(),
            now_us: None,
            slow_in_batch: 0,
            is_blocked: false,
            deferred: None,
            queued: Vec::new(),
        }
    }

    pub(super) fn begin_batch(&mut self) {
        self.now_us = None;
        self.slow_in_batch = 0;
    }

    fn now_us(&mut self) -> u64 {
        *self.now_us.get_or_insert_with(clock::mono)
    }

    /// Says whether the connection has a blocking request. It must be false at the end.
    pub(super) fn set_blocked(&mut self, is_blocked: bool) {
        match (std::mem::replace(&mut self.is_blocked, is_blocked), is_blocked) {
            (false, true) => self.counters.blocked_clients.add(1),
            (true, false) => self.counters.blocked_clients.subtract(1),
            _ => {}
        }
    }

    /// Counts GETs that were answered without a `Call`: those with a value, and the others.
    pub(super) fn count_gets(&self, [hits, misses]: [u64; 2], duration_us: u64) {
        if hits + misses > 0 {
            self.count_reads(&GET, hits + misses, duration_us);
            self.counters.key_hits.add(hits);
            self.counters.key_misses.add(misses);
        }
    }

    /// Counts the HGET commands that the cache has answered without a `Call`.
    pub(super) fn count_hgets(&self, count: u64) {
        if count > 0 {
            self.count_reads(&HGET, count, 0);
        }
    }

    fn count_reads(&self, spec: &Spec, count: u64, duration_us: u64) {
        let counters = &self.counters;
        counters.command(spec).received.add(count);
        counters.reads.answered.add(count);
        counters.command(spec).duration_us.add(duration_us * count);
        counters.reads.latency.observe_many(duration_us, count);
    }

    /// Like `count_gets`, for GETs that were read together. The slow log gets the first one.
    pub(super) fn finish_gets(&mut self, gets: [u64; 2], sent_us: u64, first_key: Bytes, node: &NodeHandle) {
        let duration_us = self.now_us().saturating_sub(sent_us);
        self.count_gets(gets, duration_us);
        if gets != [0; 2] && is_slow(duration_us, node) {
            let call = Call::new(Some(&GET), Admission::Accepted, vec![first_key], false);
            self.report_slow(&GET, &call, duration_us, node);
        }
    }

    /// Counts a request whose reply is there already. `finish` must follow.
    pub(super) fn count(&mut self, call: &mut Call) {
        let Some(spec) = call.spec else { return };
        let command = self.counters.command(spec);
        command.received.add(1);
        match call.admission {
            Admission::Rejected => command.rejected.add(1),
            Admission::Queued if self.queued.len() < SLOW_LOG_WORDS_MAX - 2 => self.queued.push(spec),
            Admission::Accepted if !self.queued.is_empty() => {
                let queued = std::mem::take(&mut self.queued);
                if spec.name == "EXEC" {
                    call.words.extend(queued.iter().map(|spec| Bytes::from(spec.name)));
                }
            }
            Admission::Queued | Admission::Accepted => {}
        }
    }

    /// Counts a request whose reply comes later, and begins to time it unless it `waits`.
    pub(super) fn start(&mut self, call: &mut Call, waits: bool) {
        self.count(call);
        // LOCK and FETCH wait only with an option. SNAPSHOT is the one other blocking command.
        let waits = waits || call.spec.is_some_and(|spec| spec.flags == Flags::BLOCKING);
        call.timing = if waits { Timing::Waits } else { Timing::Since { at_us: self.now_us() } };
        call.shorten(if waits { 0 } else { SLOW_LOG_WORDS_MAX });
    }

    /// Like `start`, for a request whose reply will come without its `Call`.
    pub(super) fn defer(&mut self, mut call: Call, waits: bool) {
        self.start(&mut call, waits);
        self.deferred = Some(Box::new(call));
    }

    pub(super) fn deferred_timing(&self) -> Option<Timing> {
        self.deferred.as_ref().map(|call| call.timing)
    }

    /// Counts the error with which the connection closes.
    pub(super) fn close(&mut self, failure: &Failure) {
        self.deferred = None;
        self.counters.count_error(failure);
    }

    /// Counts the reply to a request.
    pub(super) fn finish(&mut self, call: Option<Call>, reply: &Reply, node: &NodeHandle) {
        let Some(call) = call.or_else(|| Some(*self.deferred.take()?)) else { return };
        if let Reply::Error(failure) = reply {
            self.counters.count_error(failure);
            hidden_errors::warn(&call, failure, node);
        }
        let Some(spec) = call.spec.filter(|_| call.admission == Admission::Accepted) else { return };
        let duration_us = match call.timing {
            Timing::Immediate => Some(0),
            Timing::Since { at_us } => Some(self.now_us().saturating_sub(at_us)),
            Timing::Waits => None,
        };
        let (command, kind) = (self.counters.command(spec), self.counters.kind(spec));
        match reply {
            Reply::Error(_) => command.failed.add(1),
            _ => count_keys(&self.counters, spec, reply),
        }
        kind.inspect(|kind| kind.answered.add(1));
        let Some(duration_us) = duration_us else { return };
        command.duration_us.add(duration_us);
        kind.inspect(|kind| kind.latency.observe(duration_us));
        if is_slow(duration_us, node) {
            self.report_slow(spec, &call, duration_us, node);
        }
    }

    #[cold]
    fn report_slow(&mut self, spec: &'static Spec, call: &Call, duration_us: u64, node: &NodeHandle) {
        let (slow_log, is_very_slow) = (&node.shared.slow_log, duration_us >= VERY_SLOW_US);
        self.counters.very_slow_commands.add(is_very_slow.into());
        self.slow_in_batch = self.slow_in_batch.saturating_add(1);
        // The threshold 0 asks for all commands.
        if self.slow_in_batch > SLOW_PER_BATCH_MAX && !slow_log.takes(0) {
            return;
        }
        let (client_address, client_name) = node.client.address_and_name();
        let (args, arg_count) = (call.args(), call.args().len() + call.omitted_words as usize);
        let command = SlowCommand { spec, args, arg_count, duration_us, client_address, client_name };
        if slow_log.takes(duration_us) {
            slow_log.add(&command);
        }
        if is_very_slow {
            slow_log.warn(&command, self.now_us());
        }
    }
}

fn is_slow(duration_us: u64, node: &NodeHandle) -> bool {
    duration_us >= VERY_SLOW_US || node.shared.slow_log.takes(duration_us)
}

/// Counts the keys that a command has found and not found, if it returns their values.
fn count_keys(counters: &ThreadCounters, spec: &Spec, reply: &Reply) {
    let values = match (spec.name, reply) {
        ("GET" | "GETDEL" | "GETEX", value) => std::slice::from_ref(value),
        ("MGET", Reply::Array(values)) => &values[..],
        ("GETV", Reply::Array(fields)) => fields.get(..1).unwrap_or_default(),
        _ => return,
    };
    for value in values {
        if matches!(value, Reply::Nil) { &counters.key_misses } else { &counters.key_hits }.add(1);
    }
}
