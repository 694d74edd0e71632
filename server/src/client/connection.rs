//! A client connection: decodes requests, sends them to the engine and writes the replies.
//!
//! Each connection is one task. The requests of one read from the socket go to the engine as one
//! batch. The replies that the engine gives in one turn (one round of its event loop) are written
//! together. `local_commands.rs` answers commands such as PING without the engine. If an earlier
//! request is unanswered, the reply to PING passes through the engine, which returns all replies in
//! the order of the requests.
//!
//! Invariants:
//! - The connection decodes no request while `PIPELINE_MAX` requests are unanswered, while the
//!   unanswered requests have `PIPELINE_BYTES_MAX` bytes together, or while the client leaves more
//!   than `UNWRITTEN_BYTES_MAX` bytes of output unread. While the engine queue is full, the
//!   connection reads nothing from the socket.
//! - Many clients write a whole pipeline before they read the first reply. So if a client reads
//!   nothing, the connection stores the further requests, as far as the memory for clients allows.
//!   Otherwise both sides would wait for each other forever.
//! - The end of the stream comes after all requests. So behind a blocking request, such as LOCK
//!   WAIT, the connection stores up to `READ_AHEAD_BYTES_MAX` bytes of further requests. Otherwise
//!   a client that has gone could hold its locks for minutes.
//! - Requests that may have large replies are sent to the engine a few at a time. How many depends
//!   on the size of the previous replies. So a long pipeline usually needs little memory.
//! - When a request changes the dialect (inline, RESP2 or RESP3), the change begins with the reply
//!   to this request. The dialect never changes to RESP2 while a subscription may exist, because
//!   RESP2 has no push messages.
//! - An idle connection has no read buffer. `memory.rs` counts and limits the memory of the
//!   connection.
//! - If the client closes only its sending side (`nc -N`), or if the node stops, earlier requests
//!   still get their replies. Blocking requests do not: LOCK or FETCH must not acquire anything for
//!   a client that has gone.
//! - After an error that closes the connection, it ends at a deadline, whatever the client does.

mod binary_protocol;
mod local_reads;
mod memory;
mod pipeline_order;
mod push_messages;
mod scripts;
mod socket;
mod subscriber_check;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_protocol::command::{ClientKill, Command, ConnectionCommand, NodeCommand, parse};
use quorate_protocol::frame::{Frame, MAGIC};
use quorate_protocol::id::ClientSeq;
use quorate_protocol::limits::{PIPELINE_BYTES_MAX, PIPELINE_MAX, PUSHES_MAX, VALUE_MAX};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::{Lock, Op};
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::{self, Dialect, RequestDecoder};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep};

use crate::aliases::AliasFields;
use crate::cache::client_tracking::TrackedReply;
use crate::client::local_commands::{LocalCommands, LocalReply};
use crate::client::subscriptions::{SubscriptionChange, Subscriptions};
use crate::client::transaction::{LocalReplies, Transaction, TransactionStep, engine_request};
use crate::client_memory::Account;
use crate::output_queue::{Out, OutputQueue};
use crate::scripts::ScriptRun;
use crate::shared_state::Shared;
use memory::local_reply_bytes;
use pipeline_order::PipelineOrder;
use push_messages::ClientTracking;
use scripts::PendingScript;
use socket::{PROTOCOL_ERROR_TIMEOUT, ReadResult, passed, read_once, readable, stalled};
use subscriber_check::{SubscriberCheck, client_failure};

/// The free space that the read buffer usually has before a read from the socket. A pipeline of 64
/// short messages fits in it: requests that are read together need fewer log entries.
const READ_BYTES: usize = 64 << 10;
/// When the write buffer is empty, its memory above this size is freed.
const WRITE_BUFFER_BYTES: usize = 16 << 10;
/// While more than this number of bytes of output still have to be written to the socket, the
/// connection decodes no further request.
const UNWRITTEN_BYTES_MAX: usize = VALUE_MAX;
/// While the replies to all unanswered requests together may exceed this size, the connection
/// decodes no further request.
const EXPECTED_BYTES_MAX: usize = 2 * VALUE_MAX;
/// If the client has no unread output, the connection stores at most about this number of bytes of
/// requests that it may not decode yet.
const READ_AHEAD_BYTES_MAX: usize = 4 << 20;
/// After the client has closed its sending side, the connection ends if no reply comes for this
/// time.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The error with which a connection ends if more than `PUSHES_MAX` bytes of push messages wait. No
/// socket returns this kind of error.
const PUSH_OVERFLOW: io::ErrorKind = io::ErrorKind::QuotaExceeded;

thread_local! {
    /// An empty read buffer for the next connection that reads. The connections of a thread share
    /// it, because only one of them reads at a time.
    static SPARE_READ_BUFFER: Cell<BytesMut> = Cell::default();
}

/// The protocol of a connection. The first byte that the client sends decides which one it is.
enum WireProtocol {
    Unknown,
    /// The text protocol: RESP and inline commands.
    Text {
        decoder: RequestDecoder,
        dialect: Dialect,
    },
    Binary,
}

/// The resources that an unanswered request uses.
#[derive(Clone, Copy)]
struct RequestCost {
    bytes: usize,
    /// The expected size of the reply, which counts towards `EXPECTED_BYTES_MAX`. It is 0 if the
    /// reply is small or may come late.
    reply_bytes: usize,
    is_blocking: bool,
    class: RequestClass,
    /// The fields that the connection adds to the reply.
    alias_fields: Option<AliasFields>,
}

/// What a request may have done. This decides which error the client gets if there is no memory for
/// the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestClass {
    /// The connection creates the reply itself, without the engine. A small reply of this class is
    /// sent even if the memory for clients is full.
    Local,
    /// The request changes nothing.
    Read,
    /// The request may have taken effect.
    Write,
    /// The request may have leased messages of a queue. When the connection ends, these messages
    /// are delivered again.
    Lease,
}

/// The treatment of an engine's reply before the client gets it.
enum ReplyHandler {
    /// The request is a WATCH of these keys. The reply contains the versions of the keys. They are
    /// stored, because EXEC needs them to find out whether the keys were changed.
    Watch(Vec<Bytes>),
    /// The request is an EXEC. The transaction also contains commands that the connection answers
    /// itself, such as PING. The replies to these commands are added to the reply of the engine.
    Exec(LocalReplies),
    /// The request belongs to a script (EVAL). With the reply, the script continues.
    Script(ScriptRun),
}

/// An unanswered request of the text protocol.
struct TextRequest {
    id: u64,
    cost: RequestCost,
    /// The new dialect (inline, RESP2 or RESP3), if the request changes it. The reply to this
    /// request is the first in this dialect.
    dialect: Option<Dialect>,
    /// The last change of the dialect in the pipeline, up to and including this request.
    latest_dialect: Option<Dialect>,
    /// True if the connection closes after the reply to this request, for example after QUIT.
    is_last: bool,
    /// True if the client has sent RESET, and this request tells the shards to release the locks,
    /// messages and subscriptions of the connection.
    is_release: bool,
    /// How the reply changes the subscriptions of the connection, if the request is a SUB, a
    /// SUBSCRIBE or a related command.
    subscription: Option<Box<SubscriptionChange>>,
    /// The treatment of the reply before the client gets it, if the request is a WATCH or EXEC, or
    /// belongs to a script.
    reply_handler: Option<Box<ReplyHandler>>,
    /// The keys of the request, if the client uses CLIENT TRACKING. The reply shows which of them
    /// the client may cache.
    tracked_reply: Option<Box<TrackedReply>>,
}

/// A client connection.
pub struct Connection {
    number: u64,
    stream: TcpStream,
    shared: Arc<Shared>,
    output_queue: Arc<OutputQueue>,
    local_commands: LocalCommands,
    protocol: WireProtocol,
    read_buffer: BytesMut,
    /// The largest length of `read_buffer` since its memory was allocated. The buffer keeps this
    /// memory after its requests were decoded. So the connection counts this length as used memory,
    /// and not the present one.
    read_peak_bytes: usize,
    write_buffer: Vec<u8>,
    /// The number of bytes of `write_buffer` that were already written to the socket.
    written: usize,
    /// The size of the errors in `write_buffer` that report a lack of memory. These errors do not
    /// count as used memory, so that they can be sent although there is no memory.
    refusal_bytes: usize,
    /// The size of the push messages (messages that are not replies) that were added to
    /// `write_buffer` since the buffer was last empty. If the client leaves more than `PUSHES_MAX`
    /// bytes of them unread, the connection closes.
    pushed_bytes: usize,
    /// True if there was no memory for a reply. Then the connection decodes no request until all of
    /// `write_buffer` is written to the socket.
    is_out_of_memory: bool,
    next_id: u64,
    batch: Vec<Request>,
    batch_bytes: usize,
    /// Text protocol: the unanswered requests in order.
    text_requests: VecDeque<TextRequest>,
    subscriptions: Subscriptions,
    /// Checks whether the client's machine still answers. `None` until the first subscription.
    subscriber_check: Option<Box<SubscriberCheck>>,
    transaction: Transaction,
    tracking: ClientTracking,
    /// Binary protocol: the correlation id and the cost of each unanswered request, by request id.
    /// The client chooses the correlation id, and the reply repeats it.
    frame_requests: BTreeMap<u64, (u64, RequestCost)>,
    /// Binary protocol: the request id of each unanswered request, by the correlation id that the
    /// client has given to the request.
    correlations: BTreeMap<u64, u64>,
    /// Decides whether the cache may answer a read while earlier requests are unanswered.
    pipeline_order: PipelineOrder,
    unanswered_bytes: usize,
    /// The expected size of all replies to unanswered requests.
    expected_bytes: usize,
    /// The expected size of the next reply that may be large. It is estimated from the previous
    /// replies.
    reply_estimate: usize,
    account: Account,
    /// The number of unanswered blocking requests, such as LOCK WAIT.
    blocking_requests: usize,
    /// True if the engine was informed of this connection. This happens just before the engine gets
    /// the first request.
    connected: bool,
    /// False after RESET, until the client uses locks again. Then the connection drops messages
    /// about lost locks (LOCK … NOTIFY), because they concern a former user of the connection.
    expects_lost_locks: bool,
    /// The dialect (inline, RESP2 or RESP3) in which the client has sent RESET; `None` if no reset
    /// is in progress. Until the reset is complete, the connection decodes no further request.
    resetting: Option<Dialect>,
    /// The script that the client has sent last. Until it is complete, the connection decodes no
    /// further request.
    script: Option<Box<PendingScript>>,
    /// True if `read_buffer` may contain complete requests that were not decoded yet.
    has_undecoded: bool,
    /// True if the connection reads and stores further requests, although it may not decode them
    /// yet. This is necessary if the client reads no replies, because the client may first have to
    /// send the rest of a pipeline. It is also necessary behind a blocking request, because the end
    /// of the stream comes after all requests.
    reads_ahead: bool,
    /// True if the client has closed its sending side, or the node stops. Then the connection
    /// closes without the replies to blocking requests.
    half_closed: bool,
    /// True if the connection accepts no further requests, and closes after the last reply.
    closing: bool,
    /// When a connection that closes because of an error stops waiting for earlier replies, and for
    /// the client to read them.
    close_deadline: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Creates the state for an accepted connection.
    #[must_use]
    pub fn new(number: u64, stream: TcpStream, shared: Arc<Shared>, local_commands: LocalCommands) -> Self {
        let output_queue = Arc::<OutputQueue>::default();
        shared.output_queues.insert(number, Arc::clone(&output_queue));
        let account = Account::new(number, Arc::clone(&shared.client_memory));
        Self {
            number,
            stream,
            shared,
            output_queue,
            local_commands,
            protocol: WireProtocol::Unknown,
            read_buffer: BytesMut::new(),
            read_peak_bytes: 0,
            account,
            write_buffer: Vec::new(),
            written: 0,
            refusal_bytes: 0,
            pushed_bytes: 0,
            is_out_of_memory: false,
            next_id: 1,
            batch: Vec::new(),
            batch_bytes: 0,
            text_requests: VecDeque::new(),
            subscriptions: Subscriptions::default(),
            subscriber_check: None,
            transaction: Transaction::default(),
            tracking: ClientTracking::default(),
            frame_requests: BTreeMap::new(),
            correlations: BTreeMap::new(),
            unanswered_bytes: 0,
            pipeline_order: PipelineOrder::default(),
            expected_bytes: 0,
            reply_estimate: VALUE_MAX,
            blocking_requests: 0,
            connected: false,
            expects_lost_locks: true,
            resetting: None,
            script: None,
            has_undecoded: false,
            reads_ahead: false,
            half_closed: false,
            closing: false,
            close_deadline: None,
        }
    }

    /// Serves the connection until it ends. `self` is boxed to save memory: the future would store
    /// an unboxed value twice.
    pub async fn serve(mut self: Box<Self>) {
        let result = self.run().await;
        self.shared.output_queues.remove(self.number);
        self.stop_tracking();
        drop(self.end_script());
        if self.connected {
            self.shared.engine_queue.post(Input::Disconnected { conn: self.number }, 64);
        }
        match result {
            Ok(()) if self.closing && !self.half_closed => Box::pin(self.linger()).await,
            Ok(()) => {}
            Err(error) if error.kind() == PUSH_OVERFLOW => Box::pin(self.report_push_overflow()).await,
            Err(error) => tracing::debug!("connection {}: {error}", self.number),
        }
    }

    async fn run(&mut self) -> io::Result<()> {
        // The future `stopping` is created before the loop and not in it, because each creation
        // locks a mutex that all connections share.
        let shared = Arc::clone(&self.shared);
        let mut stopping = pin!(shared.stopping.cancelled());
        let output_queue = Arc::clone(&self.output_queue);
        let mut news = pin!(output_queue.news());
        // Futures for rare cases are boxed, so that idle connections need no memory for them.
        loop {
            self.begin_script();
            self.flush()?;
            self.charge_memory()?;
            let pending = self.written < self.write_buffer.len();
            let is_done = if self.half_closed { !self.awaits_replies() } else { self.unanswered() == 0 };
            if self.closing && !pending && is_done {
                return Ok(());
            }
            if self.has_undecoded && self.may_decode() {
                self.decode();
                self.send_batch();
                self.shrink_read_buffer();
                continue;
            }
            // A closing connection discards what it reads. It must read nevertheless, because many
            // clients send all their requests before they read a reply.
            let reads_ahead = self.reads_ahead && (pending || self.read_buffer.len() < READ_AHEAD_BYTES_MAX);
            let may_read = !self.half_closed && (self.closing || reads_ahead || self.may_decode());
            tokio::select! {
                biased;
                () = passed(&mut self.close_deadline) => return self.abandon_requests(),
                () = &mut news => {
                    news.set(output_queue.news());
                    self.write_output()?;
                }
                ready = poll_fn(|context| self.stream.poll_write_ready(context)), if pending => ready?,
                ready = readable(&self.stream, &self.shared), if may_read => {
                    ready?;
                    match self.read_socket()? {
                        ReadResult::End => self.input_ended(),
                        ReadResult::All => {}
                        // The client may send without a pause. So other tasks of this thread get a
                        // chance to run before the next read.
                        ReadResult::Part => Box::pin(yield_now()).await,
                    }
                }
                is_closed = async { Box::pin(stalled(&self.stream)).await }, if !may_read && !self.half_closed => {
                    if is_closed? {
                        self.input_ended();
                    } else {
                        self.reads_ahead = pending || self.blocking_requests > 0;
                    }
                }
                () = &mut stopping, if !self.half_closed => self.half_close(),
                () = async { Box::pin(sleep(CLOSE_TIMEOUT)).await }, if self.half_closed => return Ok(()),
                error = client_failure(&mut self.subscriber_check, &self.stream) => return Err(error),
            }
        }
    }

    /// Returns true if the connection may decode another request now: no limit is reached, and no
    /// unanswered request, such as WATCH, must be completed first.
    fn may_decode(&self) -> bool {
        self.unanswered() < PIPELINE_MAX
            && !self.transaction.awaits_watch()
            && !self.subscriptions.awaits_channels()
            && self.resetting.is_none()
            && self.script.is_none()
            && self.unanswered_bytes < PIPELINE_BYTES_MAX
            && self.expected_bytes < EXPECTED_BYTES_MAX
            && self.unwritten() < UNWRITTEN_BYTES_MAX
            && !self.is_out_of_memory
    }

    fn unanswered(&self) -> usize {
        self.text_requests.len() + self.frame_requests.len() + usize::from(self.script.is_some())
    }

    /// Called when the client has closed its sending side. The requests that were not decoded yet
    /// are still answered, unless they follow a blocking request.
    fn input_ended(&mut self) {
        self.reads_ahead = false;
        if self.closing || self.blocking_requests > 0 || self.may_decode() {
            self.half_close();
        }
    }

    fn half_close(&mut self) {
        self.half_closed = true;
        self.closing = true;
    }

    /// Returns true if at least one unanswered request will get its reply without waiting for a
    /// blocking request, such as LOCK WAIT.
    fn awaits_replies(&self) -> bool {
        // In the text protocol, the replies come in the order of the requests. So a blocking
        // request at the front delays all others.
        self.text_requests.front().map_or(self.script.is_some(), |first| !first.cost.is_blocking)
            || self.frame_requests.values().any(|(_, cost)| !cost.is_blocking)
    }

    /// Writes as much of the write buffer as the socket accepts.
    fn flush(&mut self) -> io::Result<()> {
        while self.written < self.write_buffer.len() {
            match self.stream.try_write(&self.write_buffer[self.written..]) {
                Ok(count) => {
                    self.written += count;
                    self.reads_ahead = false;
                    self.account.record_progress();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.shrink_write_buffer();
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        self.write_buffer.clear();
        self.write_buffer.shrink_to(WRITE_BUFFER_BYTES);
        (self.written, self.refusal_bytes, self.pushed_bytes) = (0, 0, 0);
        self.is_out_of_memory = false;
        Ok(())
    }

    /// Reads once from the socket and sends all complete requests to the engine.
    fn read_socket(&mut self) -> io::Result<ReadResult> {
        if self.read_buffer.capacity() == 0 {
            self.read_buffer = SPARE_READ_BUFFER.take();
        }
        memory::reserve_read_space(&mut self.read_buffer);
        let result = match read_once(&self.stream, &mut self.read_buffer) {
            Ok(0) => ReadResult::End,
            Ok(_) => {
                // A client that sends, but does not read, makes no progress.
                if self.unwritten() == 0 {
                    self.account.record_progress();
                }
                let is_full = self.read_buffer.len() == self.read_buffer.capacity();
                self.read_peak_bytes = self.read_peak_bytes.max(self.read_buffer.len());
                self.decode();
                self.send_batch();
                if is_full { ReadResult::Part } else { ReadResult::All }
            }
            // This is not an error: the operating system may report a socket as readable although
            // it has no bytes.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => ReadResult::All,
            Err(error) => return Err(error),
        };
        self.shrink_read_buffer();
        Ok(result)
    }

    fn decode(&mut self) {
        if let (WireProtocol::Unknown, Some(&first)) = (&self.protocol, self.read_buffer.first()) {
            self.protocol = if first == MAGIC {
                WireProtocol::Binary
            } else {
                WireProtocol::Text { decoder: RequestDecoder::default(), dialect: Dialect::Inline }
            };
        }
        self.has_undecoded = false;
        while !self.closing {
            if !self.may_decode() || !self.has_memory_for_replies() {
                self.has_undecoded = true;
                return;
            }
            let more = match &mut self.protocol {
                WireProtocol::Unknown => return,
                WireProtocol::Binary => self.decode_frame(),
                WireProtocol::Text { .. } => self.decode_text(),
            };
            if !more {
                return;
            }
        }
    }

    fn decode_text(&mut self) -> bool {
        self.answer_cached_reads();
        let WireProtocol::Text { decoder, dialect } = &mut self.protocol else { return false };
        match decoder.decode(&mut self.read_buffer) {
            Ok(None) => false,
            Ok(Some(mut request)) => {
                let current =
                    self.text_requests.back().and_then(|last| last.latest_dialect).unwrap_or(*dialect);
                let switch = (current == Dialect::Inline && !request.inline).then_some(Dialect::Resp2);
                self.detach(&mut request.args);
                self.text_request(&request.args, switch.unwrap_or(current), switch);
                true
            }
            Err(error) => {
                let reply = Reply::error(Code::Err, error.to_string());
                self.reply_text(reply, 0, None, true);
                self.close_within(PROTOCOL_ERROR_TIMEOUT);
                false
            }
        }
    }

    /// Handles a request of the text protocol. `dialect` is the dialect of this request: inline,
    /// RESP2 or RESP3. If the client has sent only inline commands before, and this request is
    /// RESP, `switch` is the same dialect, and the connection uses it from the reply to this
    /// request on. Otherwise `switch` is `None`.
    fn text_request(&mut self, args: &[Bytes], dialect: Dialect, switch: Option<Dialect>) {
        let weight = args.iter().map(|arg| 32 + arg.len()).sum();
        let command = parse(args);
        if dialect == Dialect::Resp2
            && let Some(name) = args.first()
            && let Some(reply) = self.subscriptions.resp2_reply(name, &command)
        {
            return self.reply_text(reply, weight, switch, false);
        }
        let keeps_caching = push_messages::is_client_command(&command);
        self.text_command(command, weight, dialect, switch);
        if !keeps_caching && !self.transaction.is_open() {
            self.tracking.reset_caching();
        }
    }

    fn text_command(
        &mut self,
        command: Result<Command, Failure>,
        weight: usize,
        dialect: Dialect,
        switch: Option<Dialect>,
    ) {
        if let Some(reply) = self.subscriptions.objection(&command, dialect, switch.is_some()) {
            return self.reply_text(reply, weight, None, false);
        }
        // This check comes before the transaction stores the command. So it also aborts EXEC.
        let command = match command {
            Ok(Command::Op(Op::Sub(_) | Op::Lock(Lock { notify: true, .. }))) if !dialect.has_pushes() => {
                let text = "RESP2 cannot carry pushed messages; send HELLO 3 first, or use FETCH BLOCK or LOCK without NOTIFY";
                Err(Failure { code: Code::Err, text: text.to_owned() })
            }
            command => command,
        };
        match self.transaction.handle(&command) {
            TransactionStep::PassOn => {}
            TransactionStep::Reply(reply) => return self.reply_text(reply, weight, switch, false),
            TransactionStep::Request(op, messages, local_replies) => {
                let (want, bytes) = engine_request(op, messages);
                let weight = weight + bytes + local_replies.weight();
                let reply_handler = ReplyHandler::Exec(local_replies);
                return self.send_handled_request(want, weight, switch, reply_handler);
            }
            TransactionStep::Watch(keys) => {
                let want = RequestKind::Op(Op::Versions(keys.clone()));
                return self.send_handled_request(want, weight, switch, ReplyHandler::Watch(keys));
            }
        }
        match command {
            Ok(Command::Op(op)) => match self.cached_reply(&op) {
                Some(reply) => {
                    let tracked_reply = self.tracking.tracked_reply(&op);
                    self.reply_text(reply.clone(), weight, switch, false);
                    self.track_reply(tracked_reply, &reply);
                }
                None => self.send_text(RequestKind::Op(op), weight, switch, false),
            },
            Ok(Command::Live(command)) => self.send_text(RequestKind::Live(command), weight, switch, false),
            Ok(Command::Node(ask)) => self.send_text(RequestKind::Node(ask), weight, switch, false),
            Ok(Command::Script(command)) => self.script_command(command, weight, switch),
            Ok(Command::Connection(
                ConnectionCommand::SessionOpen(_) | ConnectionCommand::SessionResume(_),
            )) => {
                let text = "client sessions need the binary protocol; see docs/protocol.md";
                self.reply_text(Reply::error(Code::Err, text), weight, switch, false);
            }
            Ok(Command::Connection(ConnectionCommand::Track(ask))) => {
                let reply = self.tracking_command(ask, dialect);
                self.reply_text(reply, weight, switch, false);
            }
            Ok(Command::Connection(ConnectionCommand::ClientKill(kill))) => {
                self.kill_clients(&kill, weight, switch)
            }
            // During the first read, the engine does not know the connection yet. But the batch may
            // already contain a request that acquires a lock, which RESET must release.
            Ok(Command::Connection(ConnectionCommand::Reset)) if self.connected || !self.batch.is_empty() => {
                self.expects_lost_locks = false;
                self.resetting = Some(dialect);
                self.continue_reset();
            }
            Ok(Command::Connection(ask)) => {
                // After a refused SELECT, the client would go on in database 0.
                let is_last = matches!(ask, ConnectionCommand::Quit | ConnectionCommand::SelectOther);
                let LocalReply { reply, dialect } = self.local_commands.run(ask, dialect);
                self.reply_text(reply, weight, dialect.or(switch), is_last);
                if dialect == Some(Dialect::Resp2) {
                    self.stop_tracking();
                }
                self.closing |= is_last;
            }
            Err(failure) => self.reply_text(error_reply(failure), weight, switch, false),
        }
    }

    /// Runs CLIENT KILL: closes the connections that the command selects. If this connection is one
    /// of them, it first sends the reply.
    fn kill_clients(&mut self, kill: &ClientKill, weight: usize, switch: Option<Dialect>) {
        let killed = self.local_commands.to_kill(kill);
        let is_last = killed.contains(&self.number);
        let others = killed.iter().filter(|&&conn| conn != self.number);
        others.for_each(|&conn| self.shared.output_queues.send(conn, Out::Kill));
        let reply = match killed.len() {
            0 if kill.is_old_form => Reply::error(Code::Err, "No such client"),
            _ if kill.is_old_form => Reply::OK,
            count => Reply::int(count as u64),
        };
        self.reply_text(reply, weight, switch, is_last);
        self.closing |= is_last;
    }

    fn send_handled_request(
        &mut self,
        want: RequestKind,
        weight: usize,
        switch: Option<Dialect>,
        reply_handler: ReplyHandler,
    ) {
        self.send_text(want, weight, switch, false);
        let request = self.text_requests.back_mut().expect("send_text has added a request");
        request.reply_handler = Some(reply_handler.into());
    }

    /// If the client has sent RESET and all earlier requests are answered, tells the shards to
    /// release the locks, messages and subscriptions of this connection. `finish_reset` gets their
    /// reply.
    fn continue_reset(&mut self) {
        if self.resetting.is_some() && self.unanswered() == 0 {
            self.send_text(RequestKind::Release, 0, None, false);
            self.send_batch();
        }
    }

    /// Completes a RESET. `released` is the reply of the shards, which were told to release the
    /// locks, messages and subscriptions of this connection.
    fn finish_reset(&mut self, dialect: Dialect, released: &Reply) {
        match released.failure() {
            None => {}
            Some(failure) if failure.code == Code::Err => {
                // The shards have released only some of the locks and messages, because one log
                // entry can release only a limited number. So they are told again to release the
                // rest.
                self.resetting = Some(dialect);
                return self.continue_reset();
            }
            Some(_) => {
                // The shards could not release what the connection holds. So the connection closes,
                // because the shards release everything when a connection has ended.
                self.closing = true;
                return self.write_text(None, released);
            }
        }
        self.subscriptions = Subscriptions::default();
        self.stop_tracking();
        let LocalReply { reply, dialect } = self.local_commands.run(ConnectionCommand::Reset, dialect);
        self.write_text(dialect, &reply);
    }

    /// Sends a reply that was created without the engine. If an earlier request is unanswered, the
    /// reply passes through the engine, so that the replies stay in order.
    fn reply_text(&mut self, reply: Reply, bytes: usize, dialect: Option<Dialect>, is_last: bool) {
        if self.text_requests.is_empty() {
            let reply = self.reply_or_refusal(reply, RequestClass::Local);
            self.write_text(dialect, &reply);
        } else {
            self.send_text(RequestKind::Answered(reply), bytes, dialect, is_last);
        }
    }

    fn send_text(&mut self, want: RequestKind, bytes: usize, dialect: Option<Dialect>, is_last: bool) {
        let subscription = self.subscriptions.request_sent(&want);
        let is_release = want == RequestKind::Release;
        let tracked_reply =
            if let RequestKind::Op(op) = &want { self.tracking.tracked_reply(op) } else { None };
        let (id, cost) = self.add_to_batch(want, None, None, bytes);
        let reply_handler = None;
        let request = TextRequest {
            id,
            cost,
            dialect,
            latest_dialect: dialect.or_else(|| self.text_requests.back()?.latest_dialect),
            is_last,
            is_release,
            subscription,
            reply_handler,
            tracked_reply,
        };
        self.text_requests.push_back(request);
    }

    fn add_to_batch(
        &mut self,
        want: RequestKind,
        client: Option<ClientSeq>,
        after: Option<u64>,
        bytes: usize,
    ) -> (u64, RequestCost) {
        if self.unanswered() == 0 {
            self.pipeline_order = PipelineOrder::default();
        }
        self.pipeline_order.add(&want, self.shared.read_cache.shards());
        self.expects_lost_locks |= matches!(
            &want,
            RequestKind::Op(op) | RequestKind::Exec(op, _) if push_messages::may_concern_lost_locks(op)
        );
        if matches!(want, RequestKind::Op(Op::Sub(_)) | RequestKind::Live(LiveCommand::Subscribe(_)))
            && self.subscriber_check.is_none()
        {
            // If the check of the client's machine cannot start, the usual time limit of TCP
            // remains. This limit may end the connection of a subscriber that reads nothing for a
            // while. Then the client must connect again.
            self.subscriber_check = SubscriberCheck::start(&self.stream).map(Box::new);
        }
        let id = self.next_id;
        self.next_id += 1;
        let is_blocking = self.is_blocking(&want, after);
        let is_held_back = self.blocking_requests > 0 && !matches!(self.protocol, WireProtocol::Binary);
        let class = match &want {
            RequestKind::Answered(_) => RequestClass::Local,
            RequestKind::Op(Op::Fetch(_)) => RequestClass::Lease,
            // GETV FILL is a read that may wait. It does not count as `Read`, because it may give
            // the client the task to store the missing value.
            RequestKind::Op(op) if op.is_read() && op.wait_ms() == 0 => RequestClass::Read,
            RequestKind::Node(ask) if !matches!(ask, NodeCommand::Snapshot) => RequestClass::Read,
            _ => RequestClass::Write,
        };
        let bytes = bytes + local_reply_bytes(&want);
        let reply_bytes = match &want {
            // The reply to a blocking request may come late, and so do the replies to requests that
            // wait for it. So their sizes are not counted. Otherwise they could prevent the
            // connection from decoding other requests, such as UNLOCK, for a long time.
            _ if is_blocking || after.is_some() || is_held_back => 0,
            RequestKind::Op(op) | RequestKind::Exec(op, _) if op.may_have_large_reply() => {
                self.reply_estimate
            }
            _ => 0,
        };
        let alias_fields = AliasFields::of(&want);
        self.batch.push(Request { id, want, client, after });
        self.batch_bytes += bytes;
        self.unanswered_bytes += bytes;
        self.expected_bytes += reply_bytes;
        self.blocking_requests += usize::from(is_blocking);
        (id, RequestCost { bytes, reply_bytes, is_blocking, class, alias_fields })
    }

    /// Completes the engine's reply to a request, and releases the resources of the request.
    fn finish_request(&mut self, cost: RequestCost, reply: &mut Reply) {
        if let Some(alias_fields) = cost.alias_fields {
            alias_fields.add_to(reply);
        }
        self.unanswered_bytes -= cost.bytes;
        self.expected_bytes -= cost.reply_bytes;
        self.blocking_requests -= usize::from(cost.is_blocking);
        if cost.reply_bytes > 0 {
            self.reply_estimate = reply.weight().max(self.reply_estimate / 2).max(1);
        }
    }

    /// Sends the collected requests to the engine.
    fn send_batch(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        if !self.connected {
            self.connected = true;
            let ordered = !matches!(self.protocol, WireProtocol::Binary);
            self.shared.engine_queue.post(Input::Connected { conn: self.number, ordered }, 64);
        }
        let requests = std::mem::take(&mut self.batch);
        let weight = std::mem::take(&mut self.batch_bytes);
        self.shared.engine_queue.post(Input::Requests { conn: self.number, requests }, weight);
    }

    /// Takes the output that the engine has queued for this connection, and adds it to the write
    /// buffer.
    fn write_output(&mut self) -> io::Result<()> {
        let Some(outs) = self.output_queue.take() else { return Err(PUSH_OVERFLOW.into()) };
        for out in outs {
            self.pushed_bytes += out.pushed_bytes();
            match out {
                Out::Reply(id, reply) => self.write_reply(id, reply),
                Out::Push(push) => self.push_message(push),
                Out::Stale(stale) => self.push_invalidation(stale),
                Out::Close(reason) => self.close(&reason),
                Out::Kill => return Err(io::Error::other("closed by CLIENT KILL")),
                Out::ScriptTurn => self.script_turn_came(),
                Out::ScriptStep(next) => self.continue_script(next.0, next.1),
                Out::ReleaseMemory => self.release_memory()?,
            }
        }
        if self.pushed_bytes.min(self.unwritten()) > PUSHES_MAX { Err(PUSH_OVERFLOW.into()) } else { Ok(()) }
    }

    fn write_reply(&mut self, id: u64, mut reply: Reply) {
        if let Some((correlation, cost)) = self.frame_requests.remove(&id) {
            self.correlations.remove(&correlation);
            self.finish_request(cost, &mut reply);
            let reply = self.reply_or_refusal(reply, cost.class);
            return Frame::Reply { correlation, reply }.encode(&mut self.write_buffer);
        }
        if let Some(mut request) = self.text_requests.pop_front() {
            assert!(request.id == id, "the engine sends replies in the order of the requests");
            self.finish_request(request.cost, &mut reply);
            if self.text_requests.is_empty()
                && let Some(dialect) = self.resetting.take_if(|_| request.is_release)
            {
                return self.finish_reset(dialect, &reply);
            }
            if let Some(change) = request.subscription.take() {
                self.subscriptions.reply_received(*change, &reply);
                if let Reply::Array(notices) = reply {
                    self.write_channel_notices(request.dialect, notices);
                    return self.continue_reset();
                }
            }
            let is_exec = matches!(request.reply_handler.as_deref(), Some(ReplyHandler::Exec(_)));
            match request.reply_handler.take().map(|reply_handler| *reply_handler) {
                Some(ReplyHandler::Watch(keys)) => reply = self.transaction.watch_replied(&keys, reply),
                Some(ReplyHandler::Exec(local_replies)) => reply = local_replies.add_to(reply),
                Some(ReplyHandler::Script(run)) => return self.script_replied(run, reply, request),
                None => {}
            }
            let reply = self.reply_or_refusal(reply, request.cost.class);
            if is_exec && reply == Reply::Nil {
                self.write_nil_array(request.dialect);
            } else {
                self.write_text(request.dialect, &reply);
            }
            self.track_reply(request.tracked_reply, &reply);
            self.closing |= request.is_last;
            self.continue_reset();
        }
    }

    fn write_text(&mut self, switch: Option<Dialect>, reply: &Reply) {
        let Some(dialect) = self.switch_dialect(switch) else { return };
        resp::encode(dialect, reply, &mut self.write_buffer);
    }

    /// Writes the reply to an EXEC whose watched keys were changed. RESP2 has a nil of its own for
    /// a missing array.
    fn write_nil_array(&mut self, switch: Option<Dialect>) {
        match self.switch_dialect(switch) {
            Some(Dialect::Resp2) => self.write_buffer.extend_from_slice(b"*-1\r\n"),
            _ => self.write_text(None, &Reply::Nil),
        }
    }

    /// Changes the dialect if `switch` has one, and returns the dialect of the next reply. Returns
    /// `None` for the binary protocol.
    fn switch_dialect(&mut self, switch: Option<Dialect>) -> Option<Dialect> {
        let WireProtocol::Text { dialect, .. } = &mut self.protocol else { return None };
        *dialect = switch.unwrap_or(*dialect);
        Some(*dialect)
    }
}

pub(super) fn error_reply(failure: Failure) -> Reply {
    Reply::Error(Box::new(failure))
}
