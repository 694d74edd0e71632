//! The binary protocol of a connection: decodes request frames and writes replies.
//!
//! Invariants:
//! - Unanswered requests have different correlation ids. The client chooses the id, and the reply
//!   repeats it. So the client can match each reply to its request.
//! - At most `limits::WAITS_MAX` unanswered requests of a connection are blocking, such as LOCK
//!   WAIT. The limit for all unanswered requests is twice as high. So the client can always send
//!   other requests, such as UNLOCK.

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::{Command, ConnectionCommand, find, find_number, parse, parse_as};
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::id::ClientSeq;
use quorate_protocol::limits::WAITS_MAX;
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::Dialect;

use super::socket::PROTOCOL_ERROR_TIMEOUT;
use super::{Connection, RequestClass, error_reply};
use crate::client::transaction::{engine_request, exec_request};

impl Connection {
    pub(super) fn decode_frame(&mut self) -> bool {
        match frame::decode(&mut self.read_buffer) {
            Ok(None) => false,
            Ok(Some(Frame::Request(mut request))) => {
                self.detach(&mut request.args);
                self.frame_request(request);
                true
            }
            Ok(Some(_)) => {
                self.protocol_error("only request frames are accepted");
                false
            }
            Err(error) => {
                self.protocol_error(&error.to_string());
                false
            }
        }
    }

    fn protocol_error(&mut self, why: &str) {
        self.goodbye(why);
        self.close_within(PROTOCOL_ERROR_TIMEOUT);
    }

    pub(super) fn goodbye(&mut self, why: &str) {
        self.goodbye_with_code(Code::Err, why);
    }

    /// Closes a connection with the binary protocol: sends the reason in a last frame (goodbye).
    /// Unanswered requests get no reply.
    pub(super) fn goodbye_with_code(&mut self, code: Code, why: &str) {
        let reply = Reply::error(code, why);
        Frame::Goodbye { reply }.encode(&mut self.write_buffer);
        self.closing = true;
        self.frame_requests.clear();
        self.blocking_requests = 0;
    }

    fn frame_request(&mut self, request: RequestFrame) {
        let RequestFrame { correlation, opcode, client, after, args } = request;
        if self.correlations.contains_key(&correlation) {
            return self.protocol_error("an unanswered request has the same correlation id; use another id");
        }
        let weight = args.iter().map(|arg| 32 + arg.len()).sum();
        let after = after.and_then(|after| self.correlations.get(&after).copied());
        if let Some(args) = exec_args(opcode, &args) {
            let (want, weight) = match exec_request(args) {
                Ok((op, messages)) => {
                    let (want, bytes) = engine_request(op, messages);
                    (want, bytes.max(weight))
                }
                Err(reply) => (RequestKind::Answered(reply), weight),
            };
            return self.submit(want, correlation, client, after, weight);
        }
        let command = if opcode == 0 {
            parse(&args)
        } else {
            let unknown = || Failure {
                code: Code::Err,
                text: format!("unknown opcode {opcode}; see docs/protocol.md"),
            };
            find_number(opcode).ok_or_else(unknown).and_then(|spec| parse_as(spec, &args))
        };
        let want = match command {
            Ok(Command::Op(op)) => RequestKind::Op(op),
            Ok(Command::Node(ask)) => RequestKind::Node(ask),
            Ok(Command::Live(command)) => RequestKind::Live(command),
            Ok(Command::Script(_)) => {
                let text = "scripts need a RESP or inline connection; use a transaction (EXEC) instead";
                RequestKind::Answered(Reply::error(Code::Err, text))
            }
            Ok(Command::Connection(ConnectionCommand::SessionOpen(shard))) => RequestKind::OpenClient(shard),
            Ok(Command::Connection(ConnectionCommand::SessionResume(id))) => RequestKind::ResumeClient(id),
            Ok(Command::Connection(
                ConnectionCommand::Multi
                | ConnectionCommand::Exec
                | ConnectionCommand::Discard
                | ConnectionCommand::Watch(_)
                | ConnectionCommand::Unwatch,
            )) => {
                let text = "MULTI, DISCARD, WATCH and UNWATCH need a RESP or inline connection; send the \
                            whole transaction in one EXEC, see \"Transactions\" in docs/protocol.md";
                RequestKind::Answered(Reply::error(Code::Err, text))
            }
            Ok(Command::Connection(ConnectionCommand::Reset)) => {
                let text = "RESET needs a RESP or inline connection; open a new connection instead";
                RequestKind::Answered(Reply::error(Code::Err, text))
            }
            Ok(Command::Connection(ask)) => {
                self.closing |= ask == ConnectionCommand::Quit;
                RequestKind::Answered(self.local_commands.run(ask, Dialect::Resp3).reply)
            }
            Err(failure) => RequestKind::Answered(error_reply(failure)),
        };
        let want = match want {
            RequestKind::Op(op) if after.is_none() => {
                self.cached_reply(&op).map_or(RequestKind::Op(op), RequestKind::Answered)
            }
            want => want,
        };
        self.submit(want, correlation, client, after, weight);
    }

    /// Answers a request if its reply is already known. Otherwise sends it to the engine.
    fn submit(
        &mut self,
        want: RequestKind,
        correlation: u64,
        client: Option<ClientSeq>,
        after: Option<u64>,
        weight: usize,
    ) {
        if self.blocking_requests >= WAITS_MAX && self.is_blocking(&want, after) {
            let reply = Reply::error(Code::Busy, too_many_blocking());
            return Frame::Reply { correlation, reply }.encode(&mut self.write_buffer);
        }
        match want {
            // A request with AFTER must wait until another request is answered. The engine ensures
            // this order. So such a request goes to the engine even if its reply is already known.
            RequestKind::Answered(reply) if after.is_none() => {
                let reply = self.reply_or_refusal(reply, RequestClass::Local);
                Frame::Reply { correlation, reply }.encode(&mut self.write_buffer);
            }
            want => {
                let (id, cost) = self.add_to_batch(want, client, after, weight);
                self.frame_requests.insert(id, (correlation, cost));
                self.correlations.insert(correlation, id);
            }
        }
    }

    /// Returns true if a request is blocking. A request is blocking if it may wait, for example for
    /// a lock or a message, or if it must run after another blocking request (AFTER).
    pub(super) fn is_blocking(&self, want: &RequestKind, after: Option<u64>) -> bool {
        let earlier = after.and_then(|id| self.frame_requests.get(&id));
        matches!(want, RequestKind::Op(op) if op.wait_ms() > 0)
            || earlier.is_some_and(|(_, cost)| cost.is_blocking)
    }
}

/// If a request is an EXEC, returns its arguments without the name of the command. Otherwise
/// returns `None`.
fn exec_args(opcode: u16, args: &[Bytes]) -> Option<&[Bytes]> {
    let (spec, args) = match (opcode, args) {
        (0, [name, args @ ..]) => (find(name), args),
        (opcode, args) => (find_number(opcode), args),
    };
    spec.filter(|spec| spec.name == "EXEC").map(|_| args)
}

fn too_many_blocking() -> String {
    format!(
        "this connection has {WAITS_MAX} blocking requests, the maximum (LOCK WAIT, FETCH BLOCK, GETV FILL, \
         and requests AFTER them); wait for a reply, or open another connection"
    )
}
