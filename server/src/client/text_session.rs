//! The text protocol: RESP and inline commands, with replies in the order of the requests.
//!
//! Invariants:
//! - If an earlier request is unanswered, even the reply to PING passes through the engine, which
//!   keeps the order.
//! - When a request changes the dialect (inline, RESP2 or RESP3), the change begins with the reply
//!   to this request. The dialect never changes to RESP2 while a subscription may exist, because
//!   RESP2 has no push messages.
//! - A script and RESET begin when all earlier requests are answered. No later request is handled
//!   until they are complete.

mod long_delete;
mod queued_select;
mod script;
mod subscriptions;
mod successors;
mod tracking;

use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::effect::ReleaseOutcome;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::{
    ClientKill, ClientSwitch, Command, ConnectionCommand, ScriptCommand, check_typed,
};
use quorate_protocol::limits::KEYS_PER_COMMAND_MAX;
use quorate_protocol::op::{Lock, Op, shard_of_key};
use quorate_protocol::peer::{Push, SharedWork};
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::{self, Dialect, TextRequest};

use super::cached_reads::{GetFormat, cached_reply, request_after_miss};
use super::call::{Admission, Call};
use super::login::Login;
use super::node_handle::NodeHandle;
use super::pipeline::{self, ReplyOrder, RequestClass};
use super::request_reader::{InvalidRequest, RequestReader, request_bytes};
use super::session::{Handled, Session, Unanswered};
use super::switches::Switches;
use super::transaction::{LocalReplies, Transaction, TransactionAction, engine_request};
use super::{acl_commands, local_commands, sentinel_commands};
use crate::access::CommandName;
use crate::cache::client_tracking::TrackedReply;
use crate::handoff::output_queue::Output;
use crate::handoff::script_action::{ScriptAction, ScriptEnd, ScriptResult};
use crate::scripts::{EvalRequest, ScriptClient, ScriptRequest, Ticket, warn_of_several_shards};
use long_delete::DeleteSlice;
use queued_select::QueuedSelect;
use script::{PendingScript, TrackedResult};
use subscriptions::{SubscriptionChange, Subscriptions};
use successors::Lookahead;
use tracking::ClientTracking;

type Pipeline = pipeline::Pipeline<ReplyContext>;
type Response = pipeline::Response<ReplyContext>;

pub(super) struct ReplyContext {
    dialect: Dialect,
    has_causes: bool,
    format: ReplyFormat,
    handler: Option<Box<ReplyHandler>>,
    tracked_reply: Option<Box<TrackedReply>>,
}

#[derive(Debug, Clone, Copy)]
enum ReplyFormat {
    Plain,
    /// Nil stands for a missing array, which has a form of its own in RESP2.
    Array,
    /// A byte string is a reply that a script has encoded already.
    Encoded,
}

/// What the session does with a reply of the engine before the client gets it.
enum ReplyHandler {
    /// Store the versions of these keys for EXEC.
    Watch(Vec<Bytes>),
    /// Add the replies to commands such as PING.
    Exec(LocalReplies),
    /// Continue the script.
    Script,
    /// Begin the script, unless its shard refuses this read.
    ScriptProbe,
    /// End the script with these results. The read has filled the cache for CLIENT TRACKING.
    ScriptFill(Vec<TrackedResult>),
    Subscription(SubscriptionChange),
    DeleteSlice(DeleteSlice),
    /// Continue RESET.
    Release,
}

/// How a request is answered.
enum Action {
    Reply(Reply),
    /// Like `Reply`, with `ReplyFormat::Array`.
    ReplyWithArray(Reply),
    /// Like `Reply`, with a value that the client may cache.
    ReplyFromCache(Reply, Option<Box<TrackedReply>>),
    Send(RequestKind),
    /// Like `Send`, for a request that holds further bytes besides its arguments.
    SendWith(RequestKind, usize, Box<ReplyHandler>),
    /// A DEL of so many keys that it takes several requests.
    Delete(Vec<Bytes>),
    /// The request is a script or RESET, which `begin_deferred` continues.
    Defer,
    /// The connection ends without a reply.
    Disconnect,
}

pub(super) struct TextSession {
    login: Login,
    /// The dialect after the last request that was handled.
    request_dialect: Dialect,
    /// The dialect of the last reply that was written, and so of push messages.
    output_dialect: Dialect,
    transaction: Transaction,
    queued_select: QueuedSelect,
    subscriptions: Subscriptions,
    tracking: ClientTracking,
    script: Option<Box<PendingScript>>,
    lookahead: Lookahead,
    /// The script that was pending when the connection closed.
    withdrawn_script: Option<Arc<Ticket>>,
    is_resetting: bool,
    switches: Switches,
    /// True from RESET until the client uses locks again. Messages about lost locks (LOCK … NOTIFY)
    /// then concern a former user of the connection.
    drops_lost_locks: bool,
    /// True from a command that may have given a user a lock or a message here, until RESET.
    has_acquired: bool,
}

impl Session for TextSession {
    type Context = ReplyContext;

    const REPLY_ORDER: ReplyOrder = ReplyOrder::AsRequested;

    fn new(login: Login) -> Self {
        Self {
            login,
            request_dialect: Dialect::default(),
            output_dialect: Dialect::default(),
            transaction: Transaction::default(),
            queued_select: QueuedSelect::Absent,
            subscriptions: Subscriptions::default(),
            tracking: ClientTracking::default(),
            script: None,
            lookahead: Lookahead::default(),
            withdrawn_script: None,
            is_resetting: false,
            switches: Switches::default(),
            drops_lost_locks: false,
            has_acquired: false,
        }
    }

    fn login(&self) -> &Login {
        &self.login
    }

    fn login_mut(&mut self) -> &mut Login {
        &mut self.login
    }

    fn handle_next(
        &mut self,
        reader: &mut RequestReader,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
    ) -> Result<Handled<ReplyContext>, InvalidRequest> {
        let Some(request) = reader.next_text(pipeline.blocking_requests() > 0, self.login.missing())? else {
            return Ok(Handled::Incomplete);
        };
        self.queued_select.begin_request(pipeline.follows_refusal(), &mut self.login);
        let (request, bad_line) = match request {
            Ok(request) => (request, None),
            Err(line) => (line.without_arguments(), Some(line.failure)),
        };
        let mut found = CommandName::FirstArgument.find(&request.args);
        let spec = found.as_ref().ok().map(|(spec, _)| *spec);
        if let Some(failure) = bad_line {
            found = Err(failure);
        } else if request.inline && self.login.missing().is_none() {
            found = found.and_then(|(spec, args)| check_typed(spec, args).map(|()| (spec, args)));
        }
        let command = self.login.parse(found);
        let (is_parsed, was_in_transaction) = (command.is_ok(), self.transaction.is_open());
        // Without a login, the next commands are refused anyway, and AUTH must get through.
        if let Some(spec) = spec.filter(|_| !is_parsed && self.login.missing().is_none()) {
            self.transaction.note_rejection(spec.name);
        }
        if was_in_transaction && spec.is_some_and(|spec| spec.name == "SELECT") {
            self.queued_select.begin(&self.login);
        }
        let keeps_caching = tracking::keeps_caching(&command);
        let action = match self.check_dialect(&request, &command) {
            Some(reply) => Action::Reply(reply),
            None => self.dispatch(command, pipeline, node),
        };
        if let (Some(spec), Action::Reply(reply)) = (spec, &action) {
            if reply.failure().is_some() {
                self.login.note_refusal(spec, &request.args[1..]);
            }
            self.settle_database(reply, node);
        }
        let is_deferred = matches!(action, Action::Defer | Action::Disconnect);
        if let Some(script) = &mut self.script {
            script.add_successors(self.lookahead, reader.undecoded(), node);
        }
        let response = self.perform(action, request_bytes(&request.args), pipeline, node);
        if !keeps_caching && !self.transaction.is_open() && self.script.is_none() {
            self.tracking.reset_caching();
        }
        let admission = match is_parsed {
            false => Admission::Rejected,
            true if was_in_transaction && self.transaction.is_open() => Admission::Queued,
            true => Admission::Accepted,
        };
        let call = Call::new(spec, admission, request.args, true);
        Ok(match response {
            Some(response) => Handled::Answered(call, response),
            None if is_deferred => Handled::Deferred(call),
            None => Handled::Pending(call),
        })
    }

    fn receive(
        &mut self,
        out: Output,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
        output: &mut Vec<u8>,
    ) -> Option<Response> {
        match out {
            Output::Reply(id, reply) => {
                let response = self.complete(pipeline.finish(id, reply)?, pipeline, node, output);
                // This finds the requests that were sent in the belief that the SELECT would last.
                if self.queued_select == QueuedSelect::Undone {
                    pipeline.refusals.add(id);
                }
                self.begin_deferred(pipeline, node);
                return response;
            }
            Output::ScriptAction(next) => return self.continue_script(*next, pipeline, node),
            Output::Push(Push::Lost(_)) if self.drops_lost_locks => {}
            Output::Push(push) if self.switches.hides(&push) => {}
            // RESP2 can carry only live messages. The client loses nothing with the others: a queue
            // message that arrives after UNSUB is delivered again when its lease expires, and the
            // reply to RENEW tells the client that a lock is lost.
            Output::Push(push) if !self.output_dialect.has_pushes() && !matches!(push, Push::Live(_)) => {}
            Output::Push(push) => resp::encode_push(self.output_dialect, &push.encode(), output),
            Output::Invalidate(stale) => self.tracking.invalidate(stale, self.output_dialect, output),
            Output::Close(_)
            | Output::Kill
            | Output::SendAway
            | Output::CheckLogin
            | Output::ReleaseMemory => {}
        }
        None
    }

    fn next_successor(&mut self) -> Option<(Call, usize, Response)> {
        let (successor, end) = self.script.as_mut()?.answered.pop()?;
        Some((successor.call, successor.input_bytes, self.script_response(end)?))
    }

    fn encode(&mut self, response: Response, node: &NodeHandle, output: &mut Vec<u8>) {
        let ReplyContext { dialect, has_causes, format, tracked_reply, .. } = response.context;
        self.output_dialect = dialect;
        match (format, &response.reply) {
            (ReplyFormat::Array, Reply::Nil) if dialect == Dialect::Resp2 => {
                output.extend_from_slice(b"*-1\r\n")
            }
            (ReplyFormat::Encoded, Reply::Bulk(bytes)) => output.extend_from_slice(bytes),
            (_, Reply::Error(failure)) if has_causes => {
                resp::encode(dialect, &failure.with_fields_in_text(), output)
            }
            (_, reply) => resp::encode(dialect, reply, output),
        }
        if let Some(tracked_reply) = tracked_reply {
            self.tracking.track_reply(*tracked_reply, &response.reply, dialect, node, output);
        }
    }

    /// If requests are abandoned, the code of the error says that their outcome is unknown.
    fn close(
        &mut self,
        mut failure: Failure,
        unanswered: Unanswered,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
        output: &mut Vec<u8>,
    ) {
        let has_unanswered = !pipeline.is_empty() || self.script.is_some();
        let script_may_have_effect = self.withdraw_script(node);
        self.transaction = Transaction::default();
        if unanswered == Unanswered::Abandon || script_may_have_effect {
            failure.code = if has_unanswered { Code::InDoubt } else { failure.code };
            pipeline.abandon();
        }
        let reply = Reply::Error(failure.into());
        if pipeline.is_empty() {
            resp::encode(self.output_dialect, &reply, output);
        } else {
            self.send(RequestKind::Answered(reply), 0, None, pipeline);
        }
    }

    fn end(&mut self, node: &NodeHandle) {
        self.tracking.stop(node);
        self.withdraw_script(node);
    }

    fn is_committing(&self) -> bool {
        self.withdrawn_script.as_ref().is_some_and(|ticket| ticket.is_committing())
    }

    fn is_paused(&self) -> bool {
        self.transaction.awaits_watch()
            || self.subscriptions.awaits_channels()
            || self.awaits_database()
            || self.is_resetting
            || self.script.is_some()
    }

    fn owes_reply(&self) -> bool {
        self.script.is_some()
    }

    fn is_subscriber(&self) -> bool {
        self.subscriptions.has_topics() || self.subscriptions.has_channels() || self.tracking.is_on()
    }

    fn is_redis_client(&self) -> bool {
        self.request_dialect != Dialect::Inline || self.subscriptions.has_channels()
    }

    fn held_bytes(&self) -> usize {
        self.transaction.held_bytes() + self.script.as_ref().map_or(0, |script| script.held_bytes)
    }

    fn plain_get_format(&self) -> Option<GetFormat> {
        let is_plain =
            self.request_dialect != Dialect::Inline && !self.is_subscriber() && !self.transaction.is_open();
        is_plain.then_some(GetFormat::Text(self.request_dialect))
    }
}

impl TextSession {
    /// Changes from inline commands to RESP2 if the client does. Returns the reply if the
    /// subscriptions of the connection do not let the command run.
    fn check_dialect(&mut self, request: &TextRequest, command: &Result<Command, Failure>) -> Option<Reply> {
        let switches = self.request_dialect == Dialect::Inline && !request.inline;
        let dialect = if switches { Dialect::Resp2 } else { self.request_dialect };
        if dialect == Dialect::Resp2
            && let Some(reply) = self.subscriptions.resp2_reply(request.args.first()?, command)
        {
            self.request_dialect = dialect;
            return Some(reply);
        }
        let refusal = self.subscriptions.refusal(command, dialect, switches);
        if refusal.is_none() {
            self.request_dialect = dialect;
        }
        refusal
    }

    fn dispatch(
        &mut self,
        mut command: Result<Command, Failure>,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
    ) -> Action {
        // This check comes before the transaction stores the command. So it also aborts EXEC.
        if let Ok(Command::Op(Op::Sub(_) | Op::Lock(Lock { notify: true, .. }))) = command
            && !self.request_dialect.has_pushes()
        {
            let text = "RESP2 cannot carry pushed messages; send HELLO 3 first, or use FETCH BLOCK or LOCK without NOTIFY";
            command = Err(Failure { code: Code::Err, text: text.to_owned() });
        }
        if let Some(random) = command.as_mut().ok().and_then(Command::random_fields_mut) {
            random.in_pairs = self.request_dialect == Dialect::Resp3;
        }
        match self.transaction_action(&command) {
            TransactionAction::PassOn => {}
            TransactionAction::Reply(reply) => return Action::Reply(reply),
            TransactionAction::Request(op, messages, local_replies) => {
                let (kind, bytes) = engine_request(op, messages);
                let bytes = bytes + local_replies.weight();
                for fill in self.tracking.cache_fills(&kind, node) {
                    let bytes = fill.weight();
                    pipeline.push_unawaited(fill.into(), bytes);
                }
                return Action::SendWith(kind, bytes, ReplyHandler::Exec(local_replies).into());
            }
            TransactionAction::Watch(keys) => {
                let kind = RequestKind::from(Op::Versions(keys.clone()));
                return Action::SendWith(kind, 0, ReplyHandler::Watch(keys).into());
            }
        }
        match command {
            Ok(Command::Op(Op::Del(keys))) if keys.len() > KEYS_PER_COMMAND_MAX => Action::Delete(keys),
            Ok(Command::Op(op)) => {
                // With CLIENT TRACKING, the reply must be written at once, because an invalidation
                // may have to follow it directly.
                let may_read = |key: &[u8]| {
                    (pipeline.is_empty() || !self.tracking.is_on()) && pipeline.allows_early_read(key)
                };
                match cached_reply(&node.shared.read_cache, &op, may_read) {
                    Some(reply) => Action::ReplyFromCache(reply, self.tracking.tracked_reply(&op)),
                    None => {
                        match request_after_miss(&node.shared, op, self.tracking.is_on(), pipeline.is_idle())
                        {
                            RequestKind::Answered(reply) => Action::ReplyFromCache(reply, None),
                            request => Action::Send(request),
                        }
                    }
                }
            }
            Ok(Command::Live(command)) => Action::Send(RequestKind::Live(command)),
            Ok(Command::Node(command)) => Action::Send(RequestKind::Node(command)),
            Ok(Command::Acl(command)) => {
                Action::Reply(acl_commands::run(command, self.login.name(), &node.shared.logins))
            }
            Ok(Command::Script(command)) => self.script_command(command, node),
            // A connection that has sent nothing to the engine holds nothing there.
            Ok(Command::Connection(ConnectionCommand::Reset)) if pipeline.was_used() => {
                self.is_resetting = true;
                self.drops_lost_locks = true;
                Action::Defer
            }
            Ok(Command::Connection(command)) => self
                .sentinel_action(&command, node)
                .unwrap_or_else(|| Action::Reply(self.connection_command(command, pipeline, node))),
            Err(failure) => Action::Reply(Reply::Error(failure.into())),
        }
    }

    /// Returns `None` if `--sentinel-master` does not concern the command.
    fn sentinel_action(&self, command: &ConnectionCommand, node: &NodeHandle) -> Option<Action> {
        if let ConnectionCommand::Sentinel(command) = command {
            let reply = if self.request_dialect == Dialect::Inline {
                Some(sentinel_commands::run(command, &node.shared))
            } else {
                sentinel_commands::run_for_redis_client(command, &node.shared)
            };
            return Some(reply.map_or(Action::Disconnect, Action::ReplyWithArray));
        }
        if !self.login.caller().is_on_sentinel || !self.is_redis_client() {
            return None;
        }
        match (command, self.login.missing()) {
            // Redisson logs in to Sentinels only if PING fails without a login, as in Redis.
            (ConnectionCommand::Ping(_), Some(missing)) => {
                Some(Action::Reply(Reply::Error(missing.failure().into())))
            }
            _ => sentinel_commands::ends_handshake(command, &node.shared).then_some(Action::Disconnect),
        }
    }

    fn transaction_action(&mut self, command: &Result<Command, Failure>) -> TransactionAction {
        let next = self.transaction.handle(command);
        match (command, &next) {
            (
                Ok(Command::Connection(ConnectionCommand::Select(database))),
                TransactionAction::Reply(Reply::Status(_)),
            ) => {
                self.login.select(Some(*database));
            }
            (Ok(Command::Connection(ConnectionCommand::Reset | ConnectionCommand::Quit)), _) => {
                self.queued_select = QueuedSelect::Absent;
            }
            _ => {}
        }
        next
    }

    fn awaits_database(&self) -> bool {
        self.queued_select.is_pending() && !self.transaction.is_open()
    }

    /// If a transaction with SELECT has ended, `reply` must be its outcome.
    fn settle_database(&mut self, reply: &Reply, node: &NodeHandle) {
        if self.awaits_database() {
            self.queued_select.settle(reply, &mut self.login);
            self.login.report_database(node);
        }
    }

    fn connection_command(
        &mut self,
        command: ConnectionCommand,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
    ) -> Reply {
        // What one user has begun must end when this user loses a right.
        let holds_nothing = !self.has_acquired && !self.is_subscriber() && self.transaction.held_bytes() == 0;
        let may_change_user = holds_nothing && pipeline.blocking_requests() == 0;
        match self.login.update(&command, may_change_user, node) {
            Ok(()) => {}
            // Libraries for Redis expect WRONGPASS. That cannot become a `Code`, because clients of
            // the binary protocol would not decode it. The text of `Script` begins with its code.
            Err(Failure { code: Code::NoAuth, text }) => {
                return Reply::error(Code::Script, format!("WRONGPASS {text}"));
            }
            Err(failure) => return Reply::Error(failure.into()),
        }
        if command == ConnectionCommand::ClientSwitch(ClientSwitch::Removals, true)
            && !self.request_dialect.has_pushes()
        {
            return Reply::error(Code::Err, "RESP2 cannot carry pushed messages; send HELLO 3 first");
        }
        self.switches.update(&command);
        match command {
            ConnectionCommand::Track(command) => self.tracking.run(command, self.request_dialect, node),
            ConnectionCommand::ClientKill(kill) => kill_clients(&kill, pipeline, node),
            command => {
                if command == ConnectionCommand::Quit {
                    pipeline.close();
                }
                let reply = local_commands::run(command, &mut self.request_dialect, node);
                if self.request_dialect != Dialect::Resp3 {
                    self.tracking.stop(node);
                }
                reply
            }
        }
    }

    fn script_command(&mut self, command: ScriptCommand, node: &NodeHandle) -> Action {
        let request = match command {
            ScriptCommand::Run(eval) => {
                let client = ScriptClient {
                    caller: self.login.caller().clone(),
                    dialect: self.request_dialect,
                    level: node.shared.peers.address_book.cluster_level(),
                    needs_own_connection: self.tracking.has_no_loop(),
                    is_tracking: self.tracking.is_on(),
                };
                ScriptRequest::Eval(EvalRequest { eval, successors: Vec::new(), client })
            }
            ScriptCommand::Load(text) => ScriptRequest::Load(text),
            ScriptCommand::Exists(shas) => ScriptRequest::Exists(shas),
            ScriptCommand::Flush => {
                node.shared.scripts.forget_texts();
                return Action::Send(RequestKind::from(Op::DeleteScripts));
            }
        };
        self.script = Some(Box::new(PendingScript::new(request, node)));
        Action::Defer
    }

    /// Returns the reply to a request of `bytes` bytes if it can be written at once.
    fn perform(
        &mut self,
        action: Action,
        bytes: usize,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
    ) -> Option<Response> {
        match action {
            Action::Reply(reply) if pipeline.is_empty() => {
                return Some(Response::local(reply, self.context(None)));
            }
            Action::ReplyFromCache(reply, tracked_reply) if pipeline.is_empty() => {
                return Some(Response::local(reply, self.context(tracked_reply)));
            }
            Action::Reply(reply) | Action::ReplyFromCache(reply, _) => {
                self.send(RequestKind::Answered(reply), bytes, None, pipeline);
            }
            Action::ReplyWithArray(reply) => {
                let context = ReplyContext { format: ReplyFormat::Array, ..self.context(None) };
                if pipeline.is_empty() {
                    return Some(Response::local(reply, context));
                }
                pipeline.push(RequestKind::Answered(reply), None, None, bytes, context);
            }
            Action::Delete(keys) => {
                for (op, slice) in DeleteSlice::all(&keys) {
                    let bytes = op.weight();
                    self.send(
                        RequestKind::from(op),
                        bytes,
                        Some(ReplyHandler::DeleteSlice(slice).into()),
                        pipeline,
                    );
                }
            }
            Action::Send(kind) => self.send(kind, bytes, None, pipeline),
            Action::SendWith(kind, more_bytes, handler) => {
                self.send(kind, bytes + more_bytes, Some(handler), pipeline)
            }
            Action::Defer => self.begin_deferred(pipeline, node),
            Action::Disconnect => pipeline.close(),
        }
        None
    }

    fn context(&self, tracked_reply: Option<Box<TrackedReply>>) -> ReplyContext {
        ReplyContext {
            dialect: self.request_dialect,
            has_causes: self.switches.has_causes,
            format: ReplyFormat::Plain,
            handler: None,
            tracked_reply,
        }
    }

    fn send(
        &mut self,
        kind: RequestKind,
        bytes: usize,
        handler: Option<Box<ReplyHandler>>,
        pipeline: &mut Pipeline,
    ) {
        if let Some(op) = kind.op() {
            self.drops_lost_locks = self.drops_lost_locks && !may_concern_lost_locks(op);
            self.has_acquired = self.has_acquired
                || self.login.name().is_some() && (op.acquires() || may_concern_lost_locks(op));
        }
        let change = self.subscriptions.request_sent(&kind);
        let handler = handler.or_else(|| Some(ReplyHandler::Subscription(change?).into()));
        let tracked_reply = self.tracking.tracked_request(&kind);
        let is_internal = matches!(
            handler.as_deref(),
            Some(ReplyHandler::Script | ReplyHandler::ScriptFill(_) | ReplyHandler::Release)
        );
        pipeline.push(kind, None, None, bytes, ReplyContext { handler, ..self.context(tracked_reply) });
        if is_internal {
            pipeline.set_last_internal();
        }
    }

    /// Continues a script or RESET if all earlier requests are answered.
    fn begin_deferred(&mut self, pipeline: &mut Pipeline, node: &NodeHandle) {
        if !pipeline.is_empty() {
            return;
        }
        if let Some(script) = &mut self.script {
            // A script may use another connection to the engine, which knows of no refusal.
            match script
                .ticket
                .first_key
                .as_ref()
                .filter(|_| pipeline.follows_refusal() && !script.has_begun())
            {
                Some(key) => {
                    let read = RequestKind::from(Op::Versions(vec![key.clone()]));
                    self.send(read, 0, Some(ReplyHandler::ScriptProbe.into()), pipeline);
                }
                None => script.begin(node),
            }
        } else if self.is_resetting {
            self.send(RequestKind::Release, 0, Some(ReplyHandler::Release.into()), pipeline);
        }
    }

    /// Turns a reply of the engine into the reply for the client, if there is one now.
    fn complete(
        &mut self,
        response: Response,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
        output: &mut Vec<u8>,
    ) -> Option<Response> {
        let Response { reply, class, mut context, call } = response;
        let Some(handler) = context.handler.take() else {
            return Some(Response { reply, class, context, call });
        };
        let reply = match *handler {
            ReplyHandler::Watch(keys) => self.transaction.watch_replied(&keys, reply),
            ReplyHandler::Exec(local_replies) => {
                if pipeline.is_empty() {
                    self.settle_database(&reply, node);
                }
                context.format = ReplyFormat::Array;
                if let Some(tracked_reply) = &mut context.tracked_reply {
                    tracked_reply.insert_replies(local_replies.positions());
                }
                local_replies.add_to(reply)
            }
            ReplyHandler::Script => {
                self.script.as_mut()?.resume(reply, context.tracked_reply, node);
                return None;
            }
            ReplyHandler::ScriptProbe if reply.never_proposed() => {
                self.script.take()?;
                self.tracking.reset_caching();
                return Some(Response::local(reply, self.context(None)));
            }
            ReplyHandler::ScriptProbe => {
                self.script.as_mut()?.begin(node);
                return None;
            }
            ReplyHandler::ScriptFill(results) => return self.end_script(results, pipeline, node),
            ReplyHandler::Subscription(change) => {
                self.subscriptions.reply_received(change, &reply);
                let Reply::Array(notices) = reply else {
                    return Some(Response { reply, class, context, call });
                };
                // As in Redis, the reply to SUBSCRIBE is one push message for each channel.
                self.output_dialect = context.dialect;
                for notice in notices {
                    if let Reply::Array(values) = notice {
                        resp::encode_push(context.dialect, &values, output);
                    }
                }
                return None;
            }
            ReplyHandler::DeleteSlice(slice) => slice.finish(reply)?,
            ReplyHandler::Release => return self.finish_reset(reply, pipeline, node),
        };
        Some(Response { reply, class, context, call })
    }

    /// `released` is the reply of the shards, which were told to release the locks, messages and
    /// subscriptions of this connection.
    fn finish_reset(
        &mut self,
        released: Reply,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
    ) -> Option<Response> {
        let reply = match ReleaseOutcome::of(&released) {
            // `begin_deferred` repeats the request.
            ReleaseOutcome::Partial => return None,
            // The shards release everything when the connection has ended.
            ReleaseOutcome::Failed => {
                pipeline.close();
                released
            }
            ReleaseOutcome::Complete => {
                self.subscriptions = Subscriptions::default();
                self.has_acquired = false;
                self.connection_command(ConnectionCommand::Reset, pipeline, node)
            }
        };
        self.is_resetting = false;
        Some(Response::local(reply, self.context(None)))
    }

    /// Sends the next request of the script, or returns its reply.
    fn continue_script(
        &mut self,
        next: ScriptAction,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
    ) -> Option<Response> {
        // The connection may have closed while the script ran.
        let script = self.script.as_mut()?;
        let ends = match next {
            ScriptAction::Request(kind, held_bytes) => {
                let op_bytes = kind.work().map_or(0, SharedWork::weight);
                self.send(kind, held_bytes + op_bytes, Some(ReplyHandler::Script.into()), pipeline);
                return None;
            }
            ScriptAction::End(ends) => ends,
        };
        let held_bytes: usize = ends.iter().map(ScriptEnd::weight).sum();
        let (results, mut fills) = script.track(ends, &mut self.tracking, node);
        let Some(last) = fills.pop() else { return self.end_script(results, pipeline, node) };
        for fill in fills {
            let bytes = fill.weight();
            pipeline.push_unawaited(fill.into(), bytes);
        }
        let bytes = held_bytes + last.weight();
        self.send(last.into(), bytes, Some(ReplyHandler::ScriptFill(results).into()), pipeline);
        None
    }

    fn end_script(
        &mut self,
        results: Vec<TrackedResult>,
        pipeline: &mut Pipeline,
        node: &NodeHandle,
    ) -> Option<Response> {
        let script = self.script.as_mut()?;
        let end = script.end(results, &mut self.lookahead)?;
        if matches!(&end.result, ScriptResult::Reply(reply) if reply.never_proposed())
            && let Some(key) = &script.ticket.first_key
        {
            pipeline.refuse(shard_of_key(key, node.shared.read_cache.shards()));
        }
        self.script_response(end)
    }

    fn script_response(
        &mut self,
        TrackedResult { result, tracked_reply }: TrackedResult,
    ) -> Option<Response> {
        let (reply, format) = match result {
            ScriptResult::Reply(reply) => {
                warn_of_several_shards(&reply, &self.script.as_ref()?.ticket);
                (reply, ReplyFormat::Plain)
            }
            ScriptResult::Encoded(bytes) => (Reply::Bulk(bytes), ReplyFormat::Encoded),
        };
        self.script.take_if(|script| script.answered.is_empty());
        Some(Response {
            reply,
            class: RequestClass::Write,
            context: ReplyContext { format, ..self.context(tracked_reply) },
            call: None,
        })
    }

    /// Gives up the script, if there is one. Returns true if it may take effect nevertheless.
    fn withdraw_script(&mut self, node: &NodeHandle) -> bool {
        let Some(script) = self.script.take() else { return false };
        self.withdrawn_script = Some(Arc::clone(&script.ticket));
        script.withdraw(node)
    }
}

/// Runs CLIENT KILL. If it selects this connection, the connection first sends the reply.
fn kill_clients(kill: &ClientKill, pipeline: &mut Pipeline, node: &NodeHandle) -> Reply {
    let killed = node.client.to_kill(kill);
    for &conn in &killed {
        if conn == node.conn {
            pipeline.close();
        } else {
            node.shared.output_queues.send(conn, Output::Kill);
        }
    }
    match killed.len() {
        0 if kill.is_old_form => Reply::error(Code::Err, "No such client"),
        _ if kill.is_old_form => Reply::OK,
        count => Reply::int(count as u64),
    }
}

/// LOCK, RENEW and DOWNGRADE ask for the message about a lost lock, or move it to their connection.
fn may_concern_lost_locks(op: &Op) -> bool {
    match op {
        Op::Lock(_) | Op::Renew(_) | Op::Downgrade(_) => true,
        Op::Multi(multi) => multi.commands.0.iter().any(may_concern_lost_locks),
        _ => false,
    }
}
