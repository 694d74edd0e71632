//! Runs the scripts of a connection. `scripts/` decides what a script needs, and this file sends
//! its requests to the engine.
//!
//! A script begins when all earlier requests of its connection are answered. So while it waits for
//! its turn, no other script has to wait for a slow request such as LOCK WAIT.

use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::ScriptCommand;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::Dialect;

use super::{Connection, ReplyHandler, RequestClass, TextRequest, WireProtocol};
use crate::cache::client_tracking::TrackedReply;
use crate::output_queue::Out;
use crate::scripts::{Evaluation, Job, ScriptRun, ScriptStep};

/// A script that the client has sent and that has no reply yet.
pub(super) struct PendingScript {
    /// The script, until it begins.
    waiting: Option<ScriptRun>,
    /// The first key of the script, which decides for whose scripts it must wait.
    key: Option<Bytes>,
    /// True if the connection has requested its turn.
    is_in_line: bool,
    /// True if the script can run now.
    has_turn: bool,
    /// The new dialect (inline, RESP2 or RESP3), if the request changes it.
    dialect: Option<Dialect>,
    /// The keys of the last request of the script, if the client uses CLIENT TRACKING.
    tracked_reply: Option<Box<TrackedReply>>,
}

impl PendingScript {
    pub(super) fn has_begun(&self) -> bool {
        self.waiting.is_none()
    }

    /// The memory of a script that has not begun, in bytes.
    pub(super) fn held_bytes(&self) -> usize {
        self.waiting.as_ref().map_or(0, ScriptRun::weight)
    }
}

impl Connection {
    pub(super) fn script_command(&mut self, command: ScriptCommand, weight: usize, switch: Option<Dialect>) {
        match command {
            ScriptCommand::Run(eval) => {
                let WireProtocol::Text { dialect, .. } = self.protocol else { return };
                let latest = self.text_requests.back().and_then(|last| last.latest_dialect);
                let dialect = switch.or(latest).unwrap_or(dialect);
                let key = eval.keys.first().filter(|key| !key.is_empty()).cloned();
                let level = self.shared.peers.address_book.cluster_level();
                self.add_script(ScriptRun::Eval(Evaluation::new(eval, dialect, level).into()), key, switch);
            }
            ScriptCommand::Load(text) => self.add_script(ScriptRun::Load(text), None, switch),
            ScriptCommand::Exists(shas) => self.add_script(ScriptRun::Exists(shas), None, switch),
            ScriptCommand::Flush => {
                self.shared.scripts.library().clear();
                self.send_text(RequestKind::Op(Op::DeleteScripts), weight, switch, false);
            }
        }
    }

    fn add_script(&mut self, run: ScriptRun, key: Option<Bytes>, dialect: Option<Dialect>) {
        let script = PendingScript {
            waiting: Some(run),
            has_turn: key.is_none(),
            key,
            is_in_line: false,
            dialect,
            tracked_reply: None,
        };
        self.script = Some(script.into());
    }

    /// Begins the script of the client if its turn has come.
    pub(super) fn begin_script(&mut self) {
        let Some(script) = self.script.as_mut().filter(|_| self.text_requests.is_empty()) else { return };
        if let Some(key) = &script.key
            && !script.is_in_line
        {
            script.is_in_line = true;
            script.has_turn = self.shared.script_turns.enter(key, self.number);
        }
        if script.has_turn
            && let Some(run) = script.waiting.take()
        {
            self.run_script(run, None);
        }
    }

    /// Called when an earlier script with the same key is complete.
    pub(super) fn script_turn_came(&mut self) {
        if let Some(script) = &mut self.script {
            script.has_turn = true;
        }
    }

    /// Passes a script to the thread of scripts, which returns the next step as `Out::ScriptStep`.
    fn run_script(&self, run: ScriptRun, reply: Option<Reply>) {
        let output_queue = Arc::clone(&self.output_queue);
        let done = Box::new(move |run, step| {
            output_queue.add(Out::ScriptStep(Box::new((run, step))));
            output_queue.wake();
        });
        self.shared.scripts.submit(Job { run, reply, done });
    }

    /// Sends the next request of the script, or its reply to the client.
    pub(super) fn continue_script(&mut self, run: ScriptRun, step: ScriptStep) {
        if self.script.is_none() {
            // The engine has closed the connection while the script ran.
            return;
        }
        match step {
            ScriptStep::Request(want) => {
                let request_weight = match &want {
                    RequestKind::Op(op) | RequestKind::Exec(op, _) => op.weight(),
                    _ => 0,
                };
                let weight = run.weight() + request_weight;
                self.send_handled_request(want, weight, None, ReplyHandler::Script(run));
                self.send_batch();
            }
            ScriptStep::Reply(reply) => self.finish_script(reply, false),
            ScriptStep::Encoded(bytes) => self.finish_script(Reply::Bulk(bytes), true),
        }
    }

    /// Sends the reply of the script. If `is_encoded`, it is a byte string that is sent as it is.
    fn finish_script(&mut self, reply: Reply, is_encoded: bool) {
        let Some(script) = self.end_script() else { return };
        match self.reply_or_refusal(reply, RequestClass::Write) {
            Reply::Bulk(bytes) if is_encoded => {
                self.switch_dialect(script.dialect);
                self.write_buffer.extend_from_slice(&bytes);
            }
            reply => self.write_text(script.dialect, &reply),
        }
        // The reply of a script says nothing about the keys that it has used. So a client with its
        // own cache must drop them.
        self.track_reply(script.tracked_reply, &Reply::Nil);
    }

    /// Called with the engine's reply to a request of a script.
    pub(super) fn script_replied(&mut self, run: ScriptRun, reply: Reply, request: TextRequest) {
        if let Some(script) = &mut self.script {
            script.tracked_reply = request.tracked_reply;
        }
        self.run_script(run, Some(reply));
    }

    /// Removes the script of the client, and lets the next script with the same key begin. Also
    /// called when the connection ends.
    pub(super) fn end_script(&mut self) -> Option<Box<PendingScript>> {
        let mut script = self.script.take()?;
        if let Some(key) = script.key.take_if(|_| script.is_in_line)
            && let Some(next) = self.shared.script_turns.leave(&key, self.number)
        {
            self.shared.output_queues.send(next, Out::ScriptTurn);
        }
        Some(script)
    }
}
