//! Transactions: MULTI, EXEC, DISCARD, WATCH and UNWATCH in the text protocol (RESP and inline
//! commands), and EXEC in the binary protocol.
//!
//! This module stores the commands between MULTI and EXEC. EXEC combines them into one request to
//! one shard. The shard applies all commands together, with no other command in between, or none of
//! them. In the binary protocol, one EXEC contains the whole transaction (`exec_request`).
//!
//! Invariants:
//! - If a command is refused while it is queued, EXEC refuses the whole transaction, as in Redis.
//! - The shard returns the versions of watched keys in its reply to WATCH. Until that reply, the
//!   connection decodes no further request (`awaits_watch`). So EXEC always knows the versions.
//! - After a refused WATCH, the next EXEC is refused, unless a later WATCH of the same keys
//!   succeeded. The reason is that the client may have sent EXEC before it read the error of WATCH.
//!   Then the client expects that the keys are watched.
//! - After a refused MULTI, no command runs until EXEC, DISCARD or another MULTI. The client may
//!   have sent the commands of its transaction already, and they must not run one by one.
//! - The size of the stored commands and keys is limited. The commands and keys are copied, because
//!   otherwise they would keep the whole read buffer in memory.

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::{Command, ConnectionCommand, ExecArgs, find, no_such_database};
use quorate_protocol::limits::{MULTI_MAX, REQUEST_MAX, WATCH_MAX};
use quorate_protocol::live_messages::{LiveCommand, LiveMessage};
use quorate_protocol::long_keys::{WATCHED_BYTES_MAX, name_bytes};
use quorate_protocol::op::{Commands, Multi, Op, abort_text, count_unseen_commands};
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::wire::Wire;

use crate::access::{Caller, CommandName};

/// The replies to the commands of a transaction that need no shard, such as PING. Each has the
/// position of its command in the transaction.
#[derive(Debug, Default, PartialEq)]
pub(super) struct LocalReplies(Vec<(usize, Reply)>);

impl LocalReplies {
    /// Returns the memory of the replies, in bytes.
    pub(super) fn weight(&self) -> usize {
        self.0.iter().map(|(_, reply)| 64 + reply.weight()).sum()
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|(at, _)| *at)
    }

    /// Adds these replies to the engine's reply to EXEC. Each is inserted at the position of its
    /// command in the transaction.
    pub(super) fn add_to(self, mut reply: Reply) -> Reply {
        // The shard replies with an array only if the transaction took effect. Otherwise it replies
        // with Nil (a watched key was changed) or with an error, and nothing is added.
        let Reply::Array(replies) = &mut reply else { return count_unseen_commands(reply, self.positions()) };
        for (at, local) in self.0 {
            replies.insert(at, local);
        }
        reply
    }
}

/// What the connection must do with a command.
#[derive(Debug, PartialEq)]
pub(super) enum TransactionAction {
    /// Run the command as usual: it does not belong to a transaction.
    PassOn,
    /// Send this reply.
    Reply(Reply),
    /// Send this transaction to the engine, together with the messages of its PUBLISH commands. Add
    /// the `LocalReplies` (to commands such as PING) to the engine's reply.
    Request(Op, Vec<(usize, LiveMessage)>, LocalReplies),
    /// Request the versions of these keys from the engine, and pass the reply to `watch_replied`.
    /// The versions show later whether the keys were changed.
    Watch(Vec<Bytes>),
}

/// The commands between MULTI and EXEC.
#[derive(Debug, Default)]
struct Queue {
    /// The commands that the shard executes.
    commands: Vec<Op>,
    local_replies: LocalReplies,
    /// The messages of PUBLISH, each with the position of its reply in the engine's reply to EXEC.
    messages: Vec<(usize, LiveMessage)>,
    keys: usize,
    bytes: usize,
    has_strict: bool,
    /// True if a command was refused. Then EXEC refuses the transaction.
    has_error: bool,
    /// True if MULTI itself was refused. Commands then get an error instead of QUEUED, which a
    /// client that sends no EXEC would take for their result.
    has_refused_multi: bool,
}

/// The transaction of a connection with the text protocol.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The commands since MULTI; `None` if no transaction is open. Boxed to save memory, because
    /// most connections have no transaction.
    queue: Option<Box<Queue>>,
    /// Watched keys, and their versions at the time of WATCH.
    watched: Vec<(Bytes, u64)>,
    /// Keys of refused WATCH commands. If there are any, the next EXEC is refused, because these
    /// keys are not watched.
    refused_keys: Vec<Bytes>,
    /// True if a WATCH was refused and a retry cannot help, for example because it exceeded
    /// `WATCH_MAX`. The next EXEC is then refused. The keys of this WATCH are not stored.
    has_invalid_watch: bool,
    /// The memory of `watched` and `refused_keys`.
    key_bytes: u32,
    awaits_watch: bool,
}

fn error(text: impl Into<String>) -> TransactionAction {
    TransactionAction::Reply(Reply::error(Code::Err, text))
}

/// Returns the request that runs a transaction. If the transaction is empty, returns the reply for
/// the client, an empty array, as `Err`.
fn request(watched: Vec<(Bytes, u64)>, commands: Vec<Op>, has_messages: bool) -> Result<Op, Reply> {
    if commands.is_empty() && watched.is_empty() && !has_messages {
        return Err(Reply::Array(Vec::new()));
    }
    Ok(Op::Multi(Multi { watched, commands: Commands(commands) }.into()))
}

/// Returns the request for the engine that runs a transaction and sends its messages. Also returns
/// the size of the request in bytes.
pub(super) fn engine_request(op: Op, messages: Vec<(usize, LiveMessage)>) -> (RequestKind, usize) {
    let message_bytes: usize = messages.iter().map(|(_, message)| 64 + message.body.len()).sum();
    let bytes = op.weight() + message_bytes;
    (if messages.is_empty() { RequestKind::from(op) } else { RequestKind::Exec(op.into(), messages) }, bytes)
}

/// See `TransactionAction::Request`.
type ExecRequest = (Op, Vec<(usize, LiveMessage)>, LocalReplies);

/// Returns the transaction of a binary EXEC. If it is empty or refused, returns the reply for the
/// client as `Err`.
pub(super) fn exec_request(args: &[Bytes], caller: &Caller) -> Result<ExecRequest, Reply> {
    let mut caller = caller.clone();
    let mut exec = ExecArgs::decode(args).map_err(|failure| Reply::Error(failure.into()))?;
    caller.check_transaction(!exec.watched.is_empty()).map_err(|failure| Reply::Error(failure.into()))?;
    let mut watched = exec.watched.iter_mut();
    watched
        .try_for_each(|(key, _)| caller.qualify(key).and_then(|()| caller.check_read(key)))
        .map_err(|failure| Reply::Error(failure.into()))?;
    let mut queue = Queue::default();
    for (at, words) in exec.commands.into_iter().enumerate() {
        let added = match caller.parse(CommandName::FirstArgument, words) {
            Ok(Command::Live(LiveCommand::Publish(message))) => queue.add_message(&message),
            Ok(Command::Connection(ConnectionCommand::Select(database))) => {
                caller.database = Some(database);
                queue.add_local_reply(Reply::OK)
            }
            command => queue.check(&command).map(|op| queue.commands.push(op)),
        };
        added.map_err(|failure| {
            let text = abort_text(at, find(&words[0]).map(|spec| spec.name), &failure.text);
            Reply::error(if failure.code == Code::NoPerm { Code::NoPerm } else { Code::ExecAbort }, text)
        })?;
    }
    match request(exec.watched, queue.commands, !queue.messages.is_empty()) {
        Ok(op) => Ok((op, queue.messages, queue.local_replies)),
        Err(reply) => Err(queue.local_replies.add_to(reply)),
    }
}

impl Transaction {
    /// Returns true if a WATCH has no reply yet. Then the connection must not decode further
    /// requests.
    pub(super) fn awaits_watch(&self) -> bool {
        self.awaits_watch
    }

    /// Returns the memory of queued commands and watched keys, in bytes.
    pub(super) fn held_bytes(&self) -> usize {
        let queued = self.queue.as_ref().filter(|queue| !queue.is_empty());
        queued.map_or(0, |queue| queue.bytes) + self.key_bytes as usize
    }

    /// Returns true if the connection is between MULTI and EXEC.
    pub(super) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Decides whether a command runs as usual or belongs to a transaction. The connection calls
    /// this for each command.
    pub(super) fn handle(&mut self, command: &Result<Command, Failure>) -> TransactionAction {
        let connection_command =
            if let Ok(Command::Connection(command)) = command { Some(command) } else { None };
        match connection_command {
            Some(ConnectionCommand::Multi)
                if self.queue.as_ref().is_some_and(|queue| !queue.has_refused_multi) =>
            {
                error("MULTI calls can not be nested")
            }
            Some(ConnectionCommand::Multi) => {
                self.queue = Some(Box::default());
                TransactionAction::Reply(Reply::OK)
            }
            Some(ConnectionCommand::Exec) => self.exec(),
            Some(ConnectionCommand::Discard) if self.queue.is_none() => error("DISCARD without MULTI"),
            Some(ConnectionCommand::Discard) => {
                *self = Self::default();
                TransactionAction::Reply(Reply::OK)
            }
            Some(ConnectionCommand::Watch(_)) if self.queue.is_some() => {
                error("WATCH inside MULTI is not allowed")
            }
            Some(ConnectionCommand::Watch(keys)) => self.watch(keys),
            Some(ConnectionCommand::Unwatch) if self.queue.is_none() => {
                *self = Self::default();
                TransactionAction::Reply(Reply::OK)
            }
            Some(ConnectionCommand::Reset | ConnectionCommand::Quit) => {
                *self = Self::default();
                TransactionAction::PassOn
            }
            _ => match &mut self.queue {
                Some(queue) => queue.handle(command),
                None => TransactionAction::PassOn,
            },
        }
    }

    /// Called before `handle` for a command with wrong arguments, or without a right or database.
    pub(super) fn note_rejection(&mut self, command: &str) {
        match (command, self.is_open()) {
            ("WATCH", _) => self.has_invalid_watch = true,
            ("MULTI", false) => {
                self.queue =
                    Some(Box::new(Queue { has_error: true, has_refused_multi: true, ..Queue::default() }));
            }
            // Otherwise a pooled connection would go on to queue commands that never run.
            ("EXEC" | "DISCARD", true) => *self = Self::default(),
            _ => {}
        }
    }

    fn watch(&mut self, keys: &[Bytes]) -> TransactionAction {
        if self.watched.len() + self.refused_keys.len() + keys.len() > WATCH_MAX {
            self.has_invalid_watch = true;
            return error(format!(
                "a connection can watch at most {WATCH_MAX} keys; send UNWATCH to release them"
            ));
        }
        let stored = self.watched.iter().map(|(key, _)| key).chain(&self.refused_keys);
        if name_bytes(stored.chain(keys)) > WATCHED_BYTES_MAX {
            self.has_invalid_watch = true;
            return error(format!(
                "the watched names can have at most {WATCHED_BYTES_MAX} bytes; send UNWATCH to release them"
            ));
        }
        self.awaits_watch = true;
        TransactionAction::Watch(keys.to_vec())
    }

    /// Called when the engine has replied to a WATCH. Stores the versions of the keys for EXEC, and
    /// returns the reply for the client.
    pub(super) fn watch_replied(&mut self, keys: &[Bytes], reply: Reply) -> Reply {
        self.awaits_watch = false;
        let reply = self.store_versions(keys, reply);
        let stored = self.watched.iter().map(|(key, _)| key).chain(&self.refused_keys);
        self.key_bytes = u32::try_from(stored.map(|key| 64 + key.len()).sum::<usize>()).unwrap_or(u32::MAX);
        reply
    }

    fn store_versions(&mut self, keys: &[Bytes], reply: Reply) -> Reply {
        let Reply::Array(versions) = reply else {
            self.refused_keys.extend(keys.iter().map(|key| Bytes::copy_from_slice(key)));
            return reply;
        };
        self.refused_keys.retain(|key| !keys.contains(key));
        for (key, version) in keys.iter().zip(versions) {
            let known = self.watched.iter().any(|(watched, _)| watched == key);
            if let (Reply::Int(version), false) = (version, known) {
                let version = u64::try_from(version).unwrap_or(0);
                self.watched.push((Bytes::copy_from_slice(key), version));
            }
        }
        Reply::OK
    }

    fn exec(&mut self) -> TransactionAction {
        let Some(queue) = self.queue.take() else { return error("EXEC without MULTI") };
        let Self { watched, refused_keys, has_invalid_watch, .. } = std::mem::take(self);
        if has_invalid_watch || !refused_keys.is_empty() {
            let text = "Transaction discarded because an earlier WATCH was refused; begin again with WATCH.";
            return TransactionAction::Reply(Reply::error(Code::ExecAbort, text));
        }
        if queue.has_error {
            let text = "Transaction discarded because of previous errors.";
            return TransactionAction::Reply(Reply::error(Code::ExecAbort, text));
        }
        match request(watched, queue.commands, !queue.messages.is_empty()) {
            Ok(op) => TransactionAction::Request(op, queue.messages, queue.local_replies),
            Err(reply) => TransactionAction::Reply(queue.local_replies.add_to(reply)),
        }
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.commands.len() + self.messages.len() + self.local_replies.0.len()
    }

    fn handle(&mut self, command: &Result<Command, Failure>) -> TransactionAction {
        if self.has_refused_multi && command.is_ok() {
            return error("this command was not run, because the MULTI before it was refused; send DISCARD");
        }
        let local_reply = match command {
            // As in Redis, it changes nothing: EXEC checks the watched keys before it runs.
            Ok(Command::Connection(ConnectionCommand::Unwatch)) => Some(Reply::OK),
            Ok(Command::Connection(command)) => command.constant_reply(),
            _ => None,
        };
        let added = match (local_reply, command) {
            (Some(reply), _) => self.add_local_reply(reply),
            (None, Ok(Command::Live(LiveCommand::Publish(message)))) => self.add_message(message),
            _ => self.check(command).map(|op| {
                // Encoding and decoding the command creates a copy. Without a copy, the command
                // would keep the whole read buffer in memory.
                let copy = Op::from_wire(op.to_wire()).expect("an encoded command can be decoded");
                self.commands.push(copy);
            }),
        };
        TransactionAction::Reply(match added {
            Ok(()) => Reply::Status("QUEUED"),
            Err(failure) => {
                self.has_error = true;
                Reply::Error(failure.into())
            }
        })
    }

    fn add_local_reply(&mut self, reply: Reply) -> Result<(), Failure> {
        let at = self.len();
        self.count(1, 64 + reply.weight()).map(|()| self.local_replies.0.push((at, reply)))
    }

    /// Adds the message of a PUBLISH. Its bytes are copied. Without a copy, they would keep the
    /// whole read buffer in memory.
    fn add_message(&mut self, message: &LiveMessage) -> Result<(), Failure> {
        let LiveMessage { is_sharded, channel, body } = message;
        self.count(1, 64 + channel.len() + body.len())?;
        let [channel, body] = [channel, body].map(|bytes| Bytes::copy_from_slice(bytes));
        let message = LiveMessage { is_sharded: *is_sharded, channel, body };
        self.messages.push((self.commands.len() + self.messages.len(), message));
        Ok(())
    }

    /// Returns the command if it may be added to the transaction, and counts its size.
    fn check(&mut self, command: &Result<Command, Failure>) -> Result<Op, Failure> {
        let op = match command {
            Ok(Command::Op(op)) if op.may_be_queued() => op,
            // A command that cannot be parsed gets the same error text as outside of a transaction.
            Err(failure) => return Err(failure.clone()),
            Ok(Command::Connection(ConnectionCommand::SelectOther)) => return Err(no_such_database()),
            Ok(_) => {
                let text = "this command is not allowed between MULTI and EXEC: allowed are commands on named keys \
                            that do not wait (except RATELIMIT and those with TICKET), PUB, \
                            FETCH without BLOCK, ACK, NACK, EXTEND, QSTEP, QSIGNAL, LOCK without WAIT, UNLOCK, RENEW, FENCE and \
                            PUBLISH; send it before MULTI or after EXEC";
                return Err(Failure { code: Code::Err, text: text.to_owned() });
            }
        };
        // A command without keys (PUB, LOCK) counts as one key. So the limit of keys also limits
        // the number of commands.
        // The first STRICT is free, because the libraries add it to the commands of a program.
        let is_free = matches!(op, Op::Strict) && !std::mem::replace(&mut self.has_strict, true);
        self.count(if is_free { 0 } else { op.keys().len().max(1) }, op.weight())?;
        Ok(op.clone())
    }

    /// Counts the keys and bytes of a command, and refuses it if the transaction becomes too large.
    fn count(&mut self, keys: usize, bytes: usize) -> Result<(), Failure> {
        self.keys += keys;
        self.bytes += bytes;
        if self.keys > MULTI_MAX || self.bytes > REQUEST_MAX {
            (self.commands, self.local_replies, self.messages) = Default::default();
            let text = format!(
                "a transaction can have at most {MULTI_MAX} keys or commands and {REQUEST_MAX} bytes; use \
                 several transactions"
            );
            return Err(Failure { code: Code::TooBig, text });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(transaction: &mut Transaction, line: &str) -> TransactionAction {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        transaction.handle(&Caller::OPEN.parse(CommandName::FirstArgument, &words))
    }

    fn reply(transaction: &mut Transaction, line: &str) -> String {
        match run(transaction, line) {
            TransactionAction::Reply(Reply::Error(failure)) => failure.to_string(),
            TransactionAction::Reply(reply) => format!("{reply:?}"),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn exec_turns_queued_commands_into_one_request() {
        let mut t = Transaction::default();
        assert_eq!(run(&mut t, "SET {a}1 x"), TransactionAction::PassOn);
        assert_eq!(reply(&mut t, "EXEC"), "ERR EXEC without MULTI");
        assert_eq!(reply(&mut t, "DISCARD"), "ERR DISCARD without MULTI");
        assert_eq!(
            run(&mut t, "WATCH {a}1 {a}2 {a}1"),
            TransactionAction::Watch(vec!["{a}1".into(), "{a}2".into(), "{a}1".into()])
        );
        assert!(t.awaits_watch());
        let versions = Reply::Array(vec![Reply::Int(7), Reply::Int(0), Reply::Int(7)]);
        assert_eq!(t.watch_replied(&["{a}1".into(), "{a}2".into(), "{a}1".into()], versions), Reply::OK);
        assert!(!t.awaits_watch());
        assert_eq!(reply(&mut t, "MULTI"), "Status(\"OK\")");
        assert_eq!(reply(&mut t, "SET {a}1 x"), "Status(\"QUEUED\")");
        assert_eq!(reply(&mut t, "MULTI"), "ERR MULTI calls can not be nested");
        assert_eq!(reply(&mut t, "WATCH k"), "ERR WATCH inside MULTI is not allowed");
        assert_eq!(reply(&mut t, "GET {a}2"), "Status(\"QUEUED\")");
        let TransactionAction::Request(Op::Multi(multi), ..) = run(&mut t, "EXEC") else {
            panic!("EXEC sends one request")
        };
        assert_eq!(multi.watched, [("{a}1".into(), 7), ("{a}2".into(), 0)]);
        assert_eq!(multi.commands.0.len(), 2);
        assert_eq!(reply(&mut t, "EXEC"), "ERR EXEC without MULTI");
        reply(&mut t, "MULTI");
        assert_eq!(reply(&mut t, "EXEC"), "Array([])", "EXEC ends the watch");
    }

    #[test]
    fn exec_after_a_refused_watch_is_refused() {
        let down = || Reply::error(Code::ClusterDown, "no leader");
        let (a, b) = (Bytes::from("a"), Bytes::from("b"));
        let exec = |t: &mut Transaction| {
            reply(t, "MULTI");
            reply(t, "SET a 1");
            run(t, "EXEC")
        };
        let is_aborted = |action| {
            let TransactionAction::Reply(reply) = action else { return false };
            reply.failure().is_some_and(|failure| failure.code == Code::ExecAbort)
        };
        let mut t = Transaction::default();
        assert_eq!(t.watch_replied(&[a.clone(), b.clone()], down()), down());
        t.watch_replied(std::slice::from_ref(&a), Reply::Array(vec![Reply::Int(1)]));
        assert!(is_aborted(exec(&mut t)), "b is not watched");
        assert!(!is_aborted(exec(&mut t)), "only the next EXEC is refused");
        t.watch_replied(std::slice::from_ref(&a), down());
        t.watch_replied(std::slice::from_ref(&a), Reply::Array(vec![Reply::Int(1)]));
        assert!(!is_aborted(exec(&mut t)), "the second WATCH succeeded");
        for line in ["UNWATCH", "DISCARD"] {
            t.watch_replied(std::slice::from_ref(&a), down());
            reply(&mut t, if line == "DISCARD" { "MULTI" } else { "UNWATCH" });
            reply(&mut t, line);
            assert!(!is_aborted(exec(&mut t)), "{line} clears the refused WATCH");
        }
        t.watch_replied(std::slice::from_ref(&a), down());
        for _ in 0..=WATCH_MAX {
            if matches!(run(&mut t, "WATCH a"), TransactionAction::Watch(_)) {
                t.watch_replied(std::slice::from_ref(&a), down());
            }
        }
        assert_eq!(t.refused_keys.len(), WATCH_MAX, "the number of stored keys is limited");
        assert!(is_aborted(exec(&mut t)));
        assert!(!is_aborted(exec(&mut t)), "only the next EXEC is refused");
    }

    #[test]
    fn local_replies_have_the_position_of_their_commands() {
        let mut t = Transaction::default();
        for line in ["MULTI", "PING", "SET a 1", "ECHO x", "PUBLISH c m", "INCR a", "SELECT 0"] {
            reply(&mut t, line);
        }
        let TransactionAction::Request(_, messages, local_replies) = run(&mut t, "EXEC") else {
            panic!("EXEC needs a request")
        };
        let message = LiveMessage { is_sharded: false, channel: "c".into(), body: "m".into() };
        assert_eq!(messages, [(1, message)], "its reply is the second one of the engine");
        let all =
            [Reply::Status("PONG"), Reply::OK, Reply::text("x"), Reply::Int(7), Reply::Int(2), Reply::OK];
        let of_engine = Reply::Array(vec![Reply::OK, Reply::Int(7), Reply::Int(2)]);
        assert_eq!(local_replies.add_to(of_engine), Reply::Array(all.to_vec()));
        for line in &["MULTI", "PING"] {
            reply(&mut t, line);
        }
        assert_eq!(reply(&mut t, "EXEC"), format!("{:?}", Reply::Array(vec![Reply::Status("PONG")])));
        reply(&mut t, "MULTI");
        for _ in 0..MULTI_MAX {
            assert_eq!(reply(&mut t, "PING"), "Status(\"QUEUED\")");
        }
        assert!(reply(&mut t, "PING").starts_with("TOOBIG"), "the number of commands is limited");
    }

    #[test]
    fn a_refused_command_aborts_the_transaction() {
        for line in ["GET", "NONSENSE", "LOCK l WAIT 5", "TIME", "FLUSHALL", "SCAN 0"] {
            let mut t = Transaction::default();
            reply(&mut t, "MULTI");
            assert!(reply(&mut t, line).starts_with("ERR "), "{line}");
            reply(&mut t, "SET k v");
            assert_eq!(reply(&mut t, "EXEC"), "EXECABORT Transaction discarded because of previous errors.");
        }
        let mut t = Transaction::default();
        reply(&mut t, "MULTI");
        for _ in 0..MULTI_MAX {
            assert_eq!(reply(&mut t, "INCR n"), "Status(\"QUEUED\")");
        }
        assert!(
            reply(&mut t, "INCR n")
                .starts_with("TOOBIG a transaction can have at most 4096 keys or commands")
        );
        assert!(reply(&mut t, "EXEC").starts_with("EXECABORT"));
    }

    #[test]
    fn a_binary_exec_makes_the_same_request_as_multi() {
        let exec = |line: &str| {
            let args: Vec<Bytes> =
                line.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            exec_request(&args, &Caller::OPEN)
        };
        let mut t = Transaction::default();
        t.watch_replied(&["a".into()], Reply::Array(vec![Reply::Int(7)]));
        for line in ["MULTI", "SET a 1", "PUB jobs x"] {
            reply(&mut t, line);
        }
        let TransactionAction::Request(expected, ..) = run(&mut t, "EXEC") else {
            panic!("EXEC sends one request")
        };
        assert_eq!(exec("1 a 7 3 SET a 1 3 PUB jobs x"), Ok((expected, Vec::new(), LocalReplies::default())));
        assert_eq!(exec("0"), Err(Reply::Array(Vec::new())));
        for (line, error) in [
            ("", "ERR malformed EXEC: "),
            ("0 3 SET a 1 1 GET", "EXECABORT nothing was done: command 2 (GET): wrong number of arguments"),
            ("0 1 NONSENSE", "EXECABORT nothing was done: command 1: unknown command 'NONSENSE'"),
            ("0 1 PING", "EXECABORT nothing was done: command 1 (PING): this command is not allowed"),
            (
                "0 4 LOCK l WAIT 5",
                "EXECABORT nothing was done: command 1 (LOCK): this command is not allowed",
            ),
            ("0 2 EXEC 0", "EXECABORT nothing was done: command 1 (EXEC): wrong number of arguments"),
        ] {
            let reply = exec(line).expect_err("the transaction is refused");
            let failure = reply.failure().expect("an error").to_string();
            assert!(failure.starts_with(error), "{line}: {failure}");
        }
        let reply =
            exec(&format!("0 {}", "3 PUB t x ".repeat(MULTI_MAX + 1))).expect_err("too many commands");
        let failure = reply.failure().expect("an error").to_string();
        assert!(failure.contains("command 4097 (PUB): a transaction can have at most 4096"), "{failure}");
    }
}
