//! A client connection: decides when to read, to decode, to write and to close.
//!
//! It never waits, and knows no socket. Its driver calls `advance`, waits as the result says, and
//! reports the event.
//!
//! The requests of one read from the socket go to the engine as one batch. The replies of one turn
//! of the engine are written together.
//!
//! Invariants:
//! - The connection decodes no request while its pipeline is full or its socket is congested.
//! - Many clients write a whole pipeline before they read the first reply. So if a client reads
//!   nothing, the connection stores the further requests, as far as the memory for clients allows.
//!   Otherwise both sides would wait for each other forever.
//! - The end of the stream comes after all requests. So behind a blocking request, such as LOCK
//!   WAIT, the connection stores up to `READ_AHEAD_BYTES_MAX` bytes of further requests. Otherwise
//!   a client that has gone could hold its locks for minutes.
//! - If the client closes only its sending side (`nc -N`), or if the node stops, earlier requests
//!   still get their replies. Blocking requests do not wait, because LOCK or FETCH must not acquire
//!   anything for a client that has gone. A text client still gets a result that exists already.
//! - After an error that closes the connection, it ends at a deadline, whatever the client does.

use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::limits::{BEFORE_LOGIN_BYTES_MAX, CLIENT_ALLOWANCE, LOGIN_FAILURE_DELAY, PUSHES_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::Dialect;

use super::cached_reads::{
    GETS_AT_ONCE_MAX, GetFormat, HGETS_AT_ONCE_MAX, Values, answer_gets, answer_hgets,
};
use super::call::Timing;
use super::get_batch::{GetBatch, REPLY_BYTES_MAX};
use super::login::{Login, Penalty};
use super::memory::{ConnectionMemory, UNREAD_OUTPUT, Usage, Verdict, log_closing};
use super::meter::Meter;
use super::node_handle::NodeHandle;
use super::pipeline::{Pipeline, ReplyOrder, RequestClass, Response};
use super::request_reader::{InvalidRequest, RequestReader};
use super::session::{Handled, Session, Unanswered};
use super::stream::{ReadResult, Stream};
use super::time_slice::TimeSlice;
use crate::handoff::output_queue::Output;
use crate::memory::client_memory::{Account, WaitsFor};
use crate::memory::is_critical;
use crate::memory::slow_clients::{Backlog, Dismissal};
use crate::os::clock;

/// If the client has no unread output, the connection stores at most about this number of bytes of
/// requests that it may not decode yet.
const READ_AHEAD_BYTES_MAX: usize = 4 << 20;
/// A burst of output is written in parts of about this size, so that it needs no large buffer.
const OUTPUT_PART_BYTES: usize = 256 << 10;
/// After the client has closed its sending side, the connection ends if no reply comes for this
/// time.
pub(super) const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection that waits for the memory of the node looks at it again after this time.
const MEMORY_PAUSE: Duration = Duration::from_millis(5);
/// A connection that waits for its turn to complete a large request asks again after this time.
const TURN_PAUSE: Duration = Duration::from_millis(20);
/// After a protocol error, earlier requests have this time for their replies.
const PROTOCOL_ERROR_TIMEOUT: Duration = Duration::from_secs(3);
/// After any other error, the client has this time to read its output. After `PUSH_OVERFLOW`, the
/// time begins again whenever the client reads.
pub(super) const SLOW_READER_TIMEOUT: Duration = Duration::from_secs(30);
/// The error with which a connection ends if more than `PUSHES_MAX` bytes of push messages wait. No
/// socket returns this kind of error.
pub(super) const PUSH_OVERFLOW: io::ErrorKind = io::ErrorKind::QuotaExceeded;
/// The error with which a connection ends if its login is no longer valid.
pub(super) const LOGIN_ENDED: io::ErrorKind = io::ErrorKind::PermissionDenied;

/// When a connection reads from its socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reading {
    /// While it may decode requests.
    OnDemand,
    /// Also while it may not: the client reads no replies, or a request blocks.
    Ahead,
    /// Never again: the client has closed its sending side, or the node stops.
    Ended,
}

/// What the driver must do before it calls `advance` again.
pub(super) enum Next {
    /// Wait for the input, for the output queue (`handle_output`), for room for unwritten output,
    /// or until `wait_limit` has passed (`time_out`).
    Wait(InputWait),
    /// Let the other connections run.
    Yield,
    /// Report no event for this time.
    Sleep(Duration),
    /// Call `end`, as after an error.
    End,
}

/// What a waiting connection wants to know of its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InputWait {
    /// That it can `read`.
    Bytes,
    /// That the client has `stalled`, because the connection does not read.
    Stall,
    Nothing,
}

pub(super) struct Connection<S: Session, T> {
    pub(super) node: NodeHandle,
    pub(super) stream: T,
    reader: RequestReader,
    session: S,
    pipeline: Pipeline<S::Context>,
    get_batch: Option<Box<GetBatch>>,
    memory: ConnectionMemory,
    meter: Meter,
    has_new_subscription: bool,
    reading: Reading,
    /// True if `reader` may contain complete requests.
    has_undecoded: bool,
    time_slice: TimeSlice,
    /// The size of the push messages since the output was last empty.
    pushed_bytes: usize,
    close_at_us: Option<NonZeroU64>,
}

impl<S: Session, T: Stream> Connection<S, T> {
    /// `reader` holds the first input of the client.
    pub(super) fn new(node: NodeHandle, stream: T, reader: RequestReader, login: Login) -> Box<Self> {
        let shared = &node.shared;
        let account =
            Account::new(node.conn, Arc::clone(&shared.client_memory), Arc::clone(&node.output_queue));
        let mut connection = Box::new(Self {
            pipeline: Pipeline::new(S::REPLY_ORDER, shared.read_cache.shards()),
            meter: Meter::new(&shared.traffic),
            node,
            stream,
            reader,
            session: S::new(login),
            memory: ConnectionMemory::new(account),
            get_batch: None,
            has_new_subscription: false,
            reading: Reading::OnDemand,
            has_undecoded: false,
            time_slice: TimeSlice::default(),
            pushed_bytes: 0,
            close_at_us: None,
        });
        connection.handle_input();
        connection
    }

    /// Does all that needs no event.
    pub(super) fn advance(&mut self) -> io::Result<Next> {
        loop {
            if let Some(penalty) = self.session.login_mut().take_penalty() {
                let delay = Duration::from_millis(LOGIN_FAILURE_DELAY);
                if penalty == Penalty::Close {
                    self.close_within(delay + PROTOCOL_ERROR_TIMEOUT);
                }
                return Ok(Next::Sleep(delay));
            }
            self.flush()?;
            if self.has_too_much_output_before_login() {
                return Err(io::Error::other("the client reads no replies, and has not logged in"));
            }
            if let Some(next) = self.enforce_memory_limits()? {
                return Ok(next);
            }
            let has_output = self.stream.unwritten_bytes() > 0;
            let has_ended = self.reading == Reading::Ended;
            let waits = if has_ended { self.expects_reply() } else { self.has_unanswered() };
            if self.pipeline.is_closed() && !has_output && !waits {
                return Ok(Next::End);
            }
            if self.time_slice.is_over() {
                self.time_slice = TimeSlice::default();
                return Ok(Next::Yield);
            }
            if self.has_undecoded && self.may_decode() {
                self.handle_output_and_input()?;
                continue;
            }
            self.time_slice = TimeSlice::default();
            if self.is_past_deadline() {
                return self.time_out().map(|()| Next::End);
            }
            if !has_output && self.has_incomplete_request() && !self.memory.account().may_read() {
                self.handle_output()?;
                return Ok(Next::Sleep(TURN_PAUSE));
            }
            let reads_ahead = self.reading == Reading::Ahead && self.may_read_ahead();
            // A closing connection discards what it reads. It must read nevertheless, because many
            // clients send all their requests before they read a reply.
            let may_read = self.pipeline.is_closed() || reads_ahead || self.may_decode();
            return Ok(Next::Wait(match may_read {
                _ if has_ended => InputWait::Nothing,
                true => InputWait::Bytes,
                false => InputWait::Stall,
            }));
        }
    }

    /// Returns the longest time for a wait that begins now.
    pub(super) fn wait_limit(&self) -> Option<Duration> {
        let to_deadline = self.close_at_us.map(|at_us| clock::until(at_us.get(), clock::now()));
        if self.has_stopped_reading() {
            return Some(to_deadline.unwrap_or(Duration::MAX).min(HALF_CLOSE_TIMEOUT));
        }
        to_deadline
    }

    fn is_past_deadline(&self) -> bool {
        self.close_at_us.is_some_and(|at_us| clock::mono() >= at_us.get())
    }

    /// Called when input has stayed unread for a moment, or the client has closed its side.
    pub(super) fn stalled(&mut self, is_closed: bool) {
        if is_closed {
            self.input_ended();
        } else if self.stream.unwritten_bytes() > 0 || self.pipeline.blocking_requests() > 0 {
            self.reading = Reading::Ahead;
        } else {
            self.reading = Reading::OnDemand;
        }
    }

    /// Returns true if the client has subscribed to anything since the last call.
    pub(super) fn take_new_subscription(&mut self) -> bool {
        std::mem::take(&mut self.has_new_subscription)
    }

    pub(super) fn has_stopped_reading(&self) -> bool {
        self.reading == Reading::Ended
    }

    /// Releases what the connection holds on the node. `try_disconnect` must follow.
    pub(super) fn end(&mut self) {
        self.meter.set_blocked(false);
        self.node.shared.output_queues.remove(self.node.conn);
        self.session.end(&self.node);
        // After a failed read, the reader still has a buffer. Thousands may wait to close together.
        self.reader.clear();
    }

    /// Tells the engine of the end. Returns false if this must wait until the output queue is
    /// woken, because the locks of the connection must outlast its writes.
    pub(super) fn try_disconnect(&mut self) -> bool {
        if self.session.is_committing() {
            return false;
        }
        self.pipeline.disconnect(self.node.conn, self.memory.is_evicted, &self.node.shared.engine_queue);
        true
    }

    fn may_decode(&self) -> bool {
        !self.pipeline.is_full()
            && self.get_batch.is_none()
            && !self.session.is_paused()
            && !self.stream.is_congested()
            && !self.memory.is_exhausted()
            && !self.session.login().has_penalty()
            && !self.has_too_much_output_before_login()
    }

    fn has_incomplete_request(&self) -> bool {
        !self.has_undecoded && self.reader.held_bytes() > CLIENT_ALLOWANCE
    }

    fn may_read_ahead(&mut self) -> bool {
        if self.stream.unwritten_bytes() > 0 {
            self.memory.account().may_read()
        } else {
            self.reader.undecoded_bytes() < READ_AHEAD_BYTES_MAX
        }
    }

    fn has_too_much_output_before_login(&self) -> bool {
        self.stream.unwritten_bytes() > BEFORE_LOGIN_BYTES_MAX && self.session.login().missing().is_some()
    }

    /// Fails if the login is no longer valid. The connection then ends at once, so that a client
    /// that reads nothing cannot keep its locks and subscriptions.
    fn check_login(&mut self) -> io::Result<()> {
        let Err(Failure { code, text }) = self.session.login_mut().check() else { return Ok(()) };
        self.close_with_error(code, text, Unanswered::Abandon);
        self.flush().and(Err(LOGIN_ENDED.into()))
    }

    fn has_unanswered(&self) -> bool {
        !self.pipeline.is_empty() || self.owes_reply()
    }

    /// Returns true if a request is unanswered that is not in the pipeline.
    fn owes_reply(&self) -> bool {
        self.session.owes_reply() || self.get_batch.is_some()
    }

    /// Returns true if a reply will come without waiting for a blocking request.
    fn expects_reply(&self) -> bool {
        if self.pipeline.is_empty() { self.owes_reply() } else { self.pipeline.expects_reply() }
    }

    pub(super) fn read(&mut self) -> io::Result<ReadResult> {
        let result = if self.reading == Reading::Ahead && !self.may_decode() {
            self.reader.read_ahead(&mut self.stream)?
        } else {
            self.reader.read_from(&mut self.stream)?
        };
        self.limit_refusals();
        if let ReadResult::All | ReadResult::Part = result {
            // A client that sends, but does not read, makes no progress.
            if self.stream.unwritten_bytes() == 0 {
                self.memory.account().note_progress();
            }
            self.handle_output_and_input()?;
        } else {
            self.reader.shrink();
        }
        if result == ReadResult::End {
            self.input_ended();
        }
        Ok(result)
    }

    /// Called when the client has closed its sending side. The requests that were not decoded yet
    /// are still answered, unless they follow a request that waits.
    fn input_ended(&mut self) {
        self.reading = Reading::OnDemand;
        let is_text = S::REPLY_ORDER == ReplyOrder::AsRequested;
        if is_text {
            // The sender may have been cut off within the line.
            if self.may_decode() && !self.pipeline.is_closed() && self.reader.has_unended_line() {
                let text = "the last line has no line end, so it did not run; end each line with LF or CR LF";
                self.close_with_error(Code::Err, text.to_owned(), Unanswered::Await);
            }
            self.pipeline.report_input_end(self.node.conn, &self.node.shared.engine_queue);
        }
        let has_left_wait = !is_text && self.pipeline.blocking_requests() > 0;
        if self.pipeline.is_closed() || has_left_wait || self.may_decode() {
            self.stop_reading();
        }
    }

    pub(super) fn stop_reading(&mut self) {
        self.reading = Reading::Ended;
        self.pipeline.close();
    }

    /// The wake-up for earlier output may be delayed, and no reply may overtake this output.
    fn handle_output_and_input(&mut self) -> io::Result<()> {
        if !self.node.output_queue.is_empty() {
            self.handle_output()?;
        }
        self.check_login()?;
        self.handle_input();
        Ok(())
    }

    /// Handles the complete requests of the input, as far as the limits allow.
    fn handle_input(&mut self) {
        self.has_undecoded = false;
        self.meter.begin_batch();
        while !self.pipeline.is_closed() {
            if self.time_slice.is_over() || !self.may_decode() || !self.memory.admit_request(self.usage()) {
                self.has_undecoded = true;
                break;
            }
            if self.pipeline.follows_refusal() && self.reader.is_between_requests() {
                let position = self.reader.read_bytes() - self.reader.undecoded_bytes() as u64;
                self.pipeline.refusals.begin_request(position);
            }
            self.handle_plain_gets();
            if self.get_batch.is_some() || self.time_slice.is_over() {
                continue;
            }
            let handled = self.session.handle_next(&mut self.reader, &mut self.pipeline, &self.node);
            self.reader.write_telnet_answers(self.stream.output());
            if let Ok(Handled::Pending(call) | Handled::Answered(call, _)) = &handled {
                self.time_slice.count(call.spec);
            }
            match handled {
                Ok(Handled::Incomplete) if self.reader.is_interrupted() => self.time_slice.end(),
                Ok(Handled::Incomplete) => {
                    if !self.reader.refill() {
                        break;
                    }
                }
                Ok(Handled::Pending(mut call)) => {
                    self.meter.start(&mut call, self.pipeline.last_may_wait());
                    self.pipeline.set_last_call(call);
                }
                Ok(Handled::Deferred(call)) => self.meter.defer(call, self.pipeline.last_may_wait()),
                Ok(Handled::Answered(mut call, response)) => {
                    self.meter.count(&mut call);
                    self.respond(Response { call: Some(call), ..response });
                }
                Err(InvalidRequest(Failure { code, text })) => {
                    self.close_within(PROTOCOL_ERROR_TIMEOUT);
                    self.close_with_error(code, text, Unanswered::Await);
                }
            }
        }
        self.send_batch();
        if self.pipeline.is_closed() {
            self.reader.clear()
        } else {
            self.reader.shrink()
        }
        if self.has_undecoded {
            self.reader.compact();
        }
    }

    fn handle_plain_gets(&mut self) {
        // If the slow log takes all commands, it needs each of them parsed.
        if self.pipeline.is_empty()
            && !self.pipeline.follows_refusal()
            && let Some(format) = self.session.plain_get_format()
            && !self.node.shared.slow_log.takes(0)
        {
            let gets = self.answer_gets(format, None);
            self.meter.count_gets(gets, 0);
            if gets.iter().sum::<u64>() == GETS_AT_ONCE_MAX as u64 {
                return self.time_slice.end();
            }
            // Replies in frames may come in any order, so a miss delays no later GET.
            let GetFormat::Text(dialect) = format else { return };
            if self.answer_hgets(dialect) == HGETS_AT_ONCE_MAX {
                return self.time_slice.end();
            }
            // The GETs of a batch stay in the input, for which a node with critical memory closes
            // the connection. A congested socket would take none of the values.
            if is_critical() || self.stream.is_congested() {
                return;
            }
            let (read_cache, caller) = (&self.node.shared.read_cache, self.session.login().caller());
            self.get_batch = GetBatch::begin(read_cache, (caller, format), &self.reader, &mut self.pipeline);
        }
    }

    /// Answers GETs with the values of a batch, or else with those that this node has.
    fn answer_gets(&mut self, format: GetFormat, batch: Option<&[Reply]>) -> [u64; 2] {
        let (usage, mut wanted) = (self.usage(), Vec::new());
        let values = match batch {
            Some(values) => Values::Read(values.iter()),
            None => Values::Local(&self.node.shared, &mut wanted),
        };
        let may_hold = |output_bytes| self.memory.charge(Usage { output_bytes, ..usage });
        let caller = self.session.login().caller();
        let answered = answer_gets(values, caller, format, &mut self.reader, &mut self.stream, may_hold);
        for key in wanted {
            self.pipeline.push_unawaited(Op::Get(key).into(), REPLY_BYTES_MAX);
        }
        answered
    }

    fn answer_hgets(&mut self, dialect: Dialect) -> usize {
        let (usage, cache, caller) =
            (self.usage(), &self.node.shared.read_cache, self.session.login().caller());
        let may_hold = |output_bytes| self.memory.charge(Usage { output_bytes, ..usage });
        let answered = answer_hgets(cache, caller, dialect, &mut self.reader, &mut self.stream, may_hold);
        self.meter.count_hgets(answered as u64);
        answered
    }

    fn finish_get_batch(&mut self, reply: &Reply) {
        let (Some(batch), Some(format)) = (self.get_batch.take(), self.session.plain_get_format()) else {
            return;
        };
        let values = if let Reply::Array(values) = reply { &values[..] } else { &[] };
        let gets = self.answer_gets(format, Some(values));
        self.pipeline.set_reply_estimate(GetBatch::reply_estimate(reply, gets));
        self.meter.finish_gets(gets, batch.sent_us, batch.first_key, &self.node);
    }

    fn send_batch(&mut self) {
        self.meter.set_blocked(self.pipeline.blocking_requests() > 0);
        self.has_new_subscription |= self.pipeline.batch_subscribes();
        let user = || self.session.login().session_user();
        self.pipeline.send_batch(
            self.node.conn,
            user,
            || self.stream.input_end(),
            &self.node.shared.engine_queue,
        );
    }

    /// Handles everything in the output queue.
    pub(super) fn handle_output(&mut self) -> io::Result<()> {
        let outs = self.node.output_queue.take().ok_or(PUSH_OVERFLOW)?;
        self.check_login()?;
        self.meter.begin_batch();
        for out in outs {
            if self.stream.output().len() > OUTPUT_PART_BYTES {
                self.flush()?;
            }
            self.pushed_bytes += out.pushed_bytes();
            match out {
                Output::Close(why) if why.is_empty() => {
                    self.pipeline.note_abandoned_wait();
                    self.stop_reading();
                }
                Output::Close(why) => self.close_with_error(Code::Err, why, Unanswered::Abandon),
                Output::Kill => return Err(killed()),
                // The client would take an error for the reply to its next request.
                Output::SendAway if self.session.is_redis_client() => {
                    return self
                        .flush()
                        .and(Err(io::Error::other("closed so that the client connects again")));
                }
                Output::Reply(id, reply)
                    if self.get_batch.as_ref().is_some_and(|batch| batch.request == id) =>
                {
                    self.finish_get_batch(&reply);
                }
                Output::ReleaseMemory => {
                    let verdict = self.memory.on_eviction(self.usage(), self.pipeline.is_closed());
                    self.enforce(verdict)?;
                }
                out => {
                    let output = self.stream.output();
                    if let Some(response) = self.session.receive(out, &mut self.pipeline, &self.node, output)
                    {
                        let script_timing = self.meter.deferred_timing();
                        self.respond(response);
                        if let Some(timing) = script_timing {
                            self.respond_to_successors(timing);
                        }
                    }
                }
            }
        }
        self.limit_refusals();
        self.send_batch();
        let has_overflowed = self.pushed_bytes.min(self.stream.unwritten_bytes()) > PUSHES_MAX;
        if has_overflowed { Err(PUSH_OVERFLOW.into()) } else { Ok(()) }
    }

    fn respond_to_successors(&mut self, timing: Timing) {
        while let Some((mut call, input_bytes, response)) = self.session.next_successor() {
            // A closing connection drops its input.
            if !self.pipeline.is_closed() {
                self.reader.skip(input_bytes);
            }
            self.meter.count(&mut call);
            call.timing = timing;
            self.respond(Response { call: Some(call), ..response });
        }
    }

    /// Keeps the refusals from applying to input that arrives from now on. With TLS, the limit
    /// becomes exact only as the input is read.
    fn limit_refusals(&mut self) {
        if self.pipeline.follows_refusal() {
            self.pipeline.refusals.limit(self.reader.read_bytes() + self.stream.unread_bytes());
        }
    }

    /// Adds a reply to the output, or an error if there is no memory for it.
    fn respond(&mut self, mut response: Response<S::Context>) {
        if let Err(refusal) = self.memory.admit_reply(&response.reply, response.class, self.usage()) {
            response.reply = refusal;
            // The end of the connection ends its leases, so that another client gets the messages.
            if response.class == RequestClass::Fetch {
                self.close_within(SLOW_READER_TIMEOUT);
            }
        }
        // The client may have connected after the node had sent the others away.
        if response.reply.failure().is_some_and(|failure| failure.code == Code::ClusterDown)
            && self.node.shared.is_cut_off_sentinel()
        {
            self.node.shared.output_queues.send(self.node.conn, Output::SendAway);
        }
        self.meter.finish(response.call.take(), &response.reply, &self.node);
        self.session.encode(response, &self.node, self.stream.output());
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.stream.flush()? {
            self.memory.account().note_progress();
            if self.reading == Reading::Ahead {
                self.reading = Reading::OnDemand;
            }
        }
        if self.stream.unwritten_bytes() == 0 {
            self.pushed_bytes = 0;
            self.memory.output_written();
        }
        Ok(())
    }

    fn usage(&self) -> Usage {
        Usage {
            input_bytes: self.reader.held_bytes(),
            request_bytes: self.pipeline.held_bytes() + self.session.held_bytes(),
            output_bytes: self.stream.held_bytes(),
            unwritten_bytes: self.stream.unwritten_bytes(),
        }
    }

    /// Reports the buffers that wait for the client. The output must be flushed, and the memory
    /// charged. Returns a dismissal if the node needs the memory of these buffers.
    fn note_backlog(&mut self) -> Option<Dismissal> {
        if self.stream.unwritten_bytes() == 0 && !self.memory.account().has_charge() {
            self.memory.account().end_backlog();
            return None;
        }
        let waits_for = match self.stream.unwritten_bytes() {
            0 if self.expects_reply() => WaitsFor::Node,
            0 => WaitsFor::ClientInput,
            // A binary session does not know its subscriptions.
            _ if self.session.is_subscriber() || self.pushed_bytes > CLIENT_ALLOWANCE => {
                WaitsFor::SubscriberRead
            }
            _ => WaitsFor::ClientRead,
        };
        let bytes = self.usage().backlog_bytes(waits_for);
        let backlog = Backlog { bytes, waits_for, input_position: self.reader.read_bytes() };
        let dismissal = self.memory.account().note_backlog(backlog)?;
        if dismissal == Dismissal::Stalled && self.stream.probe_client() {
            self.memory.account().note_progress();
            return self.memory.account().note_backlog(backlog);
        }
        Some(dismissal)
    }

    /// Returns the next step if the connection must wait for memory.
    fn enforce_memory_limits(&mut self) -> io::Result<Option<Next>> {
        let is_charged = self.memory.charge(self.usage());
        if let Some(dismissal) = self.note_backlog() {
            let verdict = self.memory.on_dismissal(dismissal, self.usage(), self.pipeline.is_closed());
            self.enforce(verdict)?;
            return Ok(Some(Next::Yield));
        }
        if is_critical() {
            let has_input = self.reader.undecoded_bytes() > 0;
            let verdict = self.memory.on_critical_memory(self.usage(), has_input, self.pipeline.is_closed());
            if matches!(verdict, Verdict::Pause) {
                // Replies free the memory of their requests, and must not pile up meanwhile.
                self.handle_output()?;
                return Ok(Some(Next::Sleep(MEMORY_PAUSE)));
            }
            self.enforce(verdict)?;
        }
        if is_charged {
            return Ok(None);
        }
        let verdict = self.memory.on_refused_charge(self.usage(), self.pipeline.is_closed());
        self.enforce(verdict).map(|()| None)
    }

    fn enforce(&mut self, verdict: Verdict) -> io::Result<()> {
        self.memory.is_evicted |= matches!(verdict, Verdict::Evict(_) | Verdict::Disconnect(_));
        match verdict {
            Verdict::Keep | Verdict::Pause => return Ok(()),
            Verdict::Refuse(why) => {
                log_closing(&self.node, self.usage(), &why);
                let is_blocked = self.pipeline.blocking_requests() > 0;
                let unanswered = if is_blocked { Unanswered::Abandon } else { Unanswered::Await };
                self.close_with_error(Code::Busy, why, unanswered);
            }
            Verdict::Evict(why) => {
                log_closing(&self.node, self.usage(), &format!("it {why}"));
                self.close_with_error(Code::Busy, format!("this connection {why}"), Unanswered::Abandon);
            }
            Verdict::Disconnect(why) => {
                log_closing(&self.node, self.usage(), &why);
                // The connection may have to wait for its writes, and for others that close.
                self.stream.discard_output();
                self.reader.clear();
                self.memory.account().end_backlog();
                return Err(io::Error::other(why));
            }
        }
        self.flush()
    }

    /// Accepts no further requests. The connection ends after its last reply, or after `limit`. An
    /// earlier deadline stays.
    fn close_within(&mut self, limit: Duration) {
        self.pipeline.close();
        self.close_at_us = self.close_at_us.or_else(|| NonZeroU64::new(clock::after(limit)));
    }

    fn close_with_error(&mut self, code: Code, text: String, unanswered: Unanswered) {
        self.reader.clear();
        self.get_batch = None;
        let (failure, output) = (Failure { code, text }, self.stream.output());
        self.meter.close(&failure);
        self.session.close(failure, unanswered, &mut self.pipeline, &self.node, output);
        self.send_batch();
        self.close_within(SLOW_READER_TIMEOUT);
    }

    /// Returns the result with which the connection ends after `wait_limit`. At the deadline, fails
    /// if the client has not read its output.
    pub(super) fn time_out(&mut self) -> io::Result<()> {
        if !self.is_past_deadline() {
            return Ok(());
        }
        if self.has_unanswered() {
            let why = "the connection closes after an error in a later request, before this one was answered";
            self.close_with_error(Code::Err, why.to_owned(), Unanswered::Abandon);
        }
        self.flush()?;
        if self.stream.unwritten_bytes() > 0 { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    /// Adds the reason to the output of a connection that has ended with `PUSH_OVERFLOW`.
    pub(super) fn explain_push_overflow(&mut self) {
        log_closing(&self.node, self.usage(), UNREAD_OUTPUT);
        let mib = PUSHES_MAX >> 20;
        let why = format!(
            "more than {mib} MiB of messages were waiting for this connection, so it is closed and messages are \
             lost; connect again, and read faster or subscribe to fewer messages"
        );
        self.close_with_error(Code::Err, why, Unanswered::Abandon);
    }

    /// Writes output after the end. Returns false if the rest must be dropped.
    pub(super) fn flush_last_output(&mut self) -> bool {
        self.flush().is_ok() && self.memory.charge(self.usage()) && self.note_backlog().is_none()
    }
}

pub(super) fn killed() -> io::Error {
    io::Error::other("closed by CLIENT KILL, or for lack of a login")
}
