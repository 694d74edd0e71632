//! The binary protocol: requests and replies in frames, with replies in any order.
//!
//! Invariants:
//! - Unanswered requests have different correlation ids. The client chooses the id, and the reply
//!   repeats it.
//! - At most `limits::WAITS_MAX` unanswered requests of a connection are blocking, such as LOCK
//!   WAIT. The limit for all unanswered requests is twice as high. So the client can always send
//!   other requests, such as UNLOCK.

use std::collections::BTreeMap;

use quorate_engine::collections::deque_map::DequeMap;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::{Command, ConnectionCommand};
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::limits::WAITS_MAX;
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::Dialect;

use super::cached_reads::{GetFormat, cached_reply, request_after_miss};
use super::call::{Admission, Call};
use super::login::Login;
use super::node_handle::NodeHandle;
use super::pipeline::{Pipeline, ReplyOrder, Response};
use super::request_reader::{InvalidRequest, RequestReader, request_bytes};
use super::session::{Handled, Session, Unanswered};
use super::switches::Switches;
use super::transaction::{LocalReplies, engine_request, exec_request};
use super::{acl_commands, local_commands};
use crate::access::CommandName;
use crate::handoff::output_queue::Output;

type Correlation = u64;

pub(super) struct BinarySession {
    login: Login,
    switches: Switches,
    /// The id that each unanswered request has in the pipeline.
    request_ids: DequeMap<Correlation, u64>,
    /// The replies to SELECT in unanswered transactions.
    local_replies: BTreeMap<Correlation, LocalReplies>,
}

impl Session for BinarySession {
    type Context = Correlation;

    const REPLY_ORDER: ReplyOrder = ReplyOrder::Any;

    fn new(login: Login) -> Self {
        let (switches, request_ids, local_replies) = Default::default();
        Self { login, switches, request_ids, local_replies }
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
        pipeline: &mut Pipeline<Correlation>,
        node: &NodeHandle,
    ) -> Result<Handled<Correlation>, InvalidRequest> {
        let missing = self.login.missing();
        let Some(frame) = reader.next_frame(pipeline.blocking_requests() > 0, missing)? else {
            return Ok(Handled::Incomplete);
        };
        let RequestFrame { correlation, opcode, client, after, database, args } = frame;
        if self.request_ids.contains_key(&correlation) {
            let text = "an unanswered request has the same correlation id; use another id";
            return Err(InvalidRequest::new(text));
        }
        let after = after.and_then(|after| self.request_ids.get(&after).copied());
        let name = if opcode == 0 { CommandName::FirstArgument } else { CommandName::Opcode(opcode) };
        let found = name.find(&args);
        let spec = found.as_ref().ok().map(|(spec, _)| *spec);
        let database = database.map(|number| self.login.caller().check_database(number)).transpose();
        let selected = self.login.caller().database;
        let found = database.and_then(|database| {
            self.login.select(database.or(selected));
            found
        });
        let mut local_replies = None;
        let (is_accepted, (kind, transaction_bytes)) = match found {
            Ok((spec, args)) if spec.name == "EXEC" && missing.is_none() => {
                let exec = exec_request(args, self.login.caller());
                self.login.select(selected);
                match exec {
                    Ok((op, messages, replies)) => {
                        local_replies = Some(replies).filter(|replies| replies.weight() > 0);
                        (true, engine_request(op, messages))
                    }
                    Err(reply) => (reply.failure().is_none(), (RequestKind::Answered(reply), 0)),
                }
            }
            found => {
                let command = self.login.parse(found);
                self.login.select(selected);
                (command.is_ok(), (dispatch(command, after, self, pipeline, node), 0))
            }
        };
        let admission = if is_accepted { Admission::Accepted } else { Admission::Rejected };
        let call = Call::new(spec, admission, args, opcode == 0);
        if let (Some(spec), RequestKind::Answered(Reply::Error(_))) = (spec, &kind) {
            self.login.note_refusal(spec, call.args());
        }
        let reply = match kind {
            _ if pipeline.blocking_requests() >= WAITS_MAX && pipeline.would_block(&kind, after) => {
                too_many_blocking()
            }
            // Only the engine can hold a reply back until another request is answered.
            RequestKind::Answered(reply) if after.is_none() => reply,
            kind => {
                let bytes = request_bytes(&call.words).max(transaction_bytes);
                self.request_ids.insert(correlation, pipeline.push(kind, client, after, bytes, correlation));
                self.local_replies.extend(local_replies.map(|replies| (correlation, replies)));
                return Ok(Handled::Pending(call));
            }
        };
        Ok(Handled::Answered(call, Response::local(reply, correlation)))
    }

    fn receive(
        &mut self,
        out: Output,
        pipeline: &mut Pipeline<Correlation>,
        _: &NodeHandle,
        output: &mut Vec<u8>,
    ) -> Option<Response<Correlation>> {
        match out {
            Output::Reply(id, reply) => {
                let mut response = pipeline.finish(id, reply)?;
                self.request_ids.remove(&response.context);
                if let Some(local_replies) = self.local_replies.remove(&response.context) {
                    response.reply = local_replies.add_to(response.reply);
                }
                spell_out_hash_type(&mut response.reply);
                Some(response)
            }
            Output::Push(push) if !self.switches.hides(&push) => {
                Frame::Push { reply: Reply::Array(push.encode()) }.encode(output);
                None
            }
            _ => None,
        }
    }

    fn encode(&mut self, response: Response<Correlation>, _: &NodeHandle, output: &mut Vec<u8>) {
        let correlation = response.context;
        match response.reply {
            Reply::Error(failure) if self.switches.has_causes => {
                Frame::Error { correlation, fields: failure.to_fields() }.encode(output);
            }
            reply => Frame::Reply { correlation, reply }.encode(output),
        }
    }

    /// The error is the last frame, so unanswered requests never get a reply.
    fn close(
        &mut self,
        failure: Failure,
        _: Unanswered,
        pipeline: &mut Pipeline<Correlation>,
        _: &NodeHandle,
        output: &mut Vec<u8>,
    ) {
        Frame::Goodbye { reply: Reply::Error(failure.into()) }.encode(output);
        pipeline.abandon();
    }

    fn plain_get_format(&self) -> Option<GetFormat> {
        Some(GetFormat::Frames)
    }
}

/// Answers a command if it needs no engine. Otherwise returns the request for the engine.
fn dispatch(
    command: Result<Command, Failure>,
    after: Option<u64>,
    BinarySession { login, switches, request_ids, .. }: &mut BinarySession,
    pipeline: &mut Pipeline<Correlation>,
    node: &NodeHandle,
) -> RequestKind {
    let refuse = |text| RequestKind::Answered(Reply::error(Code::Err, text));
    match command {
        Ok(Command::Op(op)) if after.is_some() => RequestKind::from(op),
        Ok(Command::Op(op)) => {
            let cached = cached_reply(&node.shared.read_cache, &op, |key| pipeline.allows_early_read(key));
            cached.map_or_else(
                || request_after_miss(&node.shared, op, false, pipeline.is_idle()),
                RequestKind::Answered,
            )
        }
        Ok(Command::Node(command)) => RequestKind::Node(command),
        Ok(Command::Live(command)) => RequestKind::Live(command),
        Ok(Command::Acl(command)) => {
            RequestKind::Answered(acl_commands::run(command, login.name(), &node.shared.logins))
        }
        Ok(Command::Script(_)) => {
            refuse("scripts need a RESP or inline connection; use a transaction (EXEC) instead")
        }
        Ok(Command::Connection(command)) => match command {
            ConnectionCommand::SessionOpen(shard) => RequestKind::OpenClient(shard),
            ConnectionCommand::SessionResume(id) => RequestKind::ResumeClient(id),
            ConnectionCommand::SessionClose(id) => RequestKind::CloseClient(id),
            ConnectionCommand::Cancel(id) => RequestKind::Cancel(request_ids.get(&id).copied()),
            ConnectionCommand::CancelFill { key, has_failed } => RequestKind::CancelFill { key, has_failed },
            ConnectionCommand::Multi
            | ConnectionCommand::Exec
            | ConnectionCommand::Discard
            | ConnectionCommand::Watch(_)
            | ConnectionCommand::Unwatch => refuse(
                "MULTI, DISCARD, WATCH and UNWATCH need a RESP or inline connection; send the whole \
                 transaction in one EXEC, see \"Transactions\" in docs/protocol.md",
            ),
            ConnectionCommand::Reset => {
                refuse("RESET needs a RESP or inline connection; open a new connection instead")
            }
            command => {
                if command == ConnectionCommand::Quit {
                    pipeline.close();
                }
                switches.update(&command);
                // The engine learns the user of a connection only once.
                RequestKind::Answered(match login.update(&command, !pipeline.was_used(), node) {
                    Ok(()) => local_commands::run(command, &mut Dialect::Resp3, node),
                    Err(failure) => Reply::Error(failure.into()),
                })
            }
        },
        Err(failure) => RequestKind::Answered(Reply::Error(failure.into())),
    }
}

/// A word is a number in a frame, and the protocol has none for this word.
fn spell_out_hash_type(reply: &mut Reply) {
    let replies = if let Reply::Array(replies) = reply { replies } else { std::slice::from_mut(reply) };
    for reply in replies.iter_mut().filter(|reply| matches!(reply, Reply::Status("hash"))) {
        *reply = Reply::text("hash");
    }
}

fn too_many_blocking() -> Reply {
    let text = format!(
        "this connection has {WAITS_MAX} blocking requests, the maximum (commands with WAIT, BLOCK or FILL, \
         and requests AFTER them); wait for a reply, or open another connection"
    );
    Reply::error(Code::Busy, text)
}
