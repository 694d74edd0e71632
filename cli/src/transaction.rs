//! MULTI, EXEC, DISCARD, WATCH and UNWATCH among the lines of the input.
//!
//! The commands wait in this process, and EXEC sends them in one request. So a reconnect cannot
//! divide a transaction, and the locks and messages of the connection can be used in it.
//!
//! Invariant: after a line that was meant to begin a transaction, no command runs alone until EXEC
//! or DISCARD. If any line in between has failed, or a WATCH or STRICT before it, then EXEC sends
//! nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::{Client, Code, Error};
use quorate_protocol::command::{Command, ConnectionCommand};
use quorate_protocol::database::Database;
use quorate_protocol::limits::{MULTI_MAX, REQUEST_MAX, WATCH_MAX};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::count_unseen_commands;
use quorate_protocol::reply::{Failure, Reply};

use crate::error::{CliError, NOT_DONE, REFUSED};

/// What a word needs in a request besides its bytes, rounded up.
const WORD_BYTES: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Transaction {
    is_open: bool,
    has_failed: bool,
    /// True after a write that Redis lacks, such as ACK. At level 8, only STRICT keeps it from
    /// taking effect beside a failed command.
    is_strict: bool,
    has_failed_select: bool,
    /// The watched keys and their versions.
    watched: BTreeMap<Bytes, u64>,
    commands: Vec<Vec<Bytes>>,
    /// The replies to commands such as PING, with their positions. The cluster does not take them.
    local_replies: Vec<(usize, Reply)>,
    bytes: usize,
    /// The database of the last SELECT among the commands.
    selected: Option<Database>,
}

fn refused(code: Code, text: impl Into<String>) -> CliError {
    Error::Refused(Failure { code, text: text.into() }).into()
}

impl Transaction {
    /// Returns true between MULTI and EXEC.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns the database that a successful EXEC leaves selected, if it changes.
    pub(crate) fn selected(&self) -> Option<Database> {
        self.selected
    }

    /// For a change of the database: a request can watch only the keys of its own.
    pub(crate) fn fail_if_watching(&mut self) -> bool {
        self.has_failed |= !self.watched.is_empty();
        !self.watched.is_empty()
    }

    /// Returns true if the lines after EXEC may be meant for another database than this one.
    pub(crate) fn leaves(&self, database: u8) -> bool {
        self.has_failed_select || self.selected.is_some_and(|last| last.slot() != usize::from(database))
    }

    /// Must be called for each line that fails, with the command that it has `meant`.
    pub(crate) fn note_failure(&mut self, meant: Option<&str>) {
        self.has_failed_select |= self.is_open && meant == Some("SELECT");
        self.is_open |= meant == Some("MULTI");
        self.has_failed |= self.is_open || matches!(meant, Some("WATCH" | "STRICT"));
    }

    /// Handles a command that needs no connection. Returns `None` for WATCH, for the EXEC of an
    /// open transaction, and for commands that have nothing to do with transactions.
    pub(crate) fn handle(
        &mut self,
        command: &Result<Command, Failure>,
        words: &[Bytes],
        database: u8,
    ) -> Option<Result<Reply, CliError>> {
        use ConnectionCommand::{Discard, Exec, Multi, Unwatch, Watch};
        let error = |text| Some(Err(refused(Code::Err, text)));
        match (command, self.is_open) {
            (Ok(Command::Connection(Multi)), false) => self.is_open = true,
            (Ok(Command::Connection(Multi)), true) => return error("MULTI calls can not be nested"),
            (Ok(Command::Connection(Watch(_))), true) => return error("WATCH inside MULTI is not allowed"),
            (Ok(Command::Connection(Exec)), false) => return error("EXEC without MULTI"),
            (Ok(Command::Connection(Discard)), false) => return error("DISCARD without MULTI"),
            (Ok(Command::Connection(Discard)), true) | (Ok(Command::Connection(Unwatch)), false) => {
                *self = Self::default();
            }
            (Ok(Command::Connection(Exec)), true) | (_, false) => return None,
            (Ok(command), true) => {
                return Some(self.add(command, words, database).map(|()| Reply::Status("QUEUED")));
            }
            (Err(failure), true) => return Some(Err(Error::Refused(failure.clone()).into())),
        }
        Some(Ok(Reply::OK))
    }

    fn add(&mut self, command: &Command, words: &[Bytes], database: u8) -> Result<(), CliError> {
        let position = self.commands.len() + self.local_replies.len();
        self.bytes += words.iter().map(|word| WORD_BYTES + word.len()).sum::<usize>();
        if position >= MULTI_MAX || self.bytes > REQUEST_MAX {
            let text = format!(
                "a transaction can have at most {MULTI_MAX} commands and {REQUEST_MAX} bytes; use several transactions"
            );
            return Err(refused(Code::TooBig, text));
        }
        let local_reply = match command {
            // A SELECT without an effect is answered here.
            Command::Connection(ConnectionCommand::Select(next))
                if self.selected.is_some() || next.slot() != usize::from(database) =>
            {
                self.selected = Some(*next);
                self.commands.push(words.to_vec());
                return Ok(());
            }
            Command::Connection(ConnectionCommand::Unwatch) => Some(Reply::OK),
            Command::Connection(command) => command.constant_reply(),
            _ => None,
        };
        match (command, local_reply) {
            (_, Some(reply)) => self.local_replies.push((position, reply)),
            (Command::Op(op), _) if op.may_be_queued() => {
                self.is_strict |= !op.exists_in_redis() && !op.is_read();
                self.commands.push(words.to_vec());
            }
            (Command::Live(LiveCommand::Publish(_)), _) => self.commands.push(words.to_vec()),
            _ => {
                let text = "this command is not allowed between MULTI and EXEC, because it may wait or names no key, \
                            lock or topic; send it before MULTI or after EXEC";
                return Err(refused(Code::Err, text));
            }
        }
        Ok(())
    }

    /// WATCH: reads the versions of the keys.
    pub(crate) async fn watch(&mut self, client: &Client, keys: &[Bytes]) -> Result<(), CliError> {
        for key in keys {
            if self.watched.contains_key(key) {
                continue;
            }
            if self.watched.len() == WATCH_MAX {
                let text = format!("at most {WATCH_MAX} keys can be watched; send UNWATCH to release them");
                return Err(refused(Code::Err, text));
            }
            let version = match client.get_versioned(key.clone()).await {
                Err(error) if error.code() == Some(Code::WrongType) => {
                    client.get_hash_versioned(key.clone()).await?.version
                }
                string => string?.map_or(0, |(_, version)| version),
            };
            self.watched.insert(key.clone(), version);
            self.bytes += key.len() + 3 * WORD_BYTES;
        }
        Ok(())
    }

    /// Ends the transaction. Returns it if it may be sent.
    pub(crate) fn close(&mut self) -> Result<Self, CliError> {
        let closed = std::mem::take(self);
        if closed.has_failed {
            let text = "Transaction discarded because of previous errors; nothing was sent";
            return Err(refused(Code::ExecAbort, text));
        }
        Ok(closed)
    }

    /// EXEC: returns the replies to all commands, or nil if a watched key has changed.
    pub(crate) async fn exec(self, client: &Client) -> Result<Reply, Error> {
        let request = if self.is_strict { client.transaction() } else { client.transaction().as_in_redis() };
        let request =
            self.watched.into_iter().fold(request, |request, (key, version)| request.watch(key, version));
        let request = self.commands.into_iter().fold(request, quorate_client::Transaction::command);
        let mut replies = match request.exec().await {
            Ok(Some(replies)) => replies,
            Ok(None) => return Ok(Reply::Nil),
            Err(Error::Refused(failure)) => {
                let positions = self.local_replies.iter().map(|(position, _)| *position);
                let counted = count_unseen_commands(Reply::Error(failure.clone().into()), positions);
                return Err(Error::Refused(counted.failure().cloned().unwrap_or(failure)));
            }
            Err(error) => return Err(error),
        };
        for (position, reply) in self.local_replies {
            replies.insert(position.min(replies.len()), reply);
        }
        Ok(Reply::Array(replies))
    }
}

/// Fails if a watched key has changed, or a command has failed in a transaction that took effect.
pub(crate) fn check_replies(exec: &Reply) -> Result<(), CliError> {
    let Reply::Array(replies) = exec else {
        return Err(CliError::new(
            NOT_DONE,
            "the transaction did nothing, because a watched key has changed",
        ));
    };
    let Some((number, failure)) = (1..).zip(replies).find_map(|(n, reply)| Some((n, reply.failure()?)))
    else {
        return Ok(());
    };
    let text = format!(
        "{} (command {number} of the transaction; the others took effect, which STRICT after MULTI prevents)",
        failure.text
    );
    Err(CliError { exit: REFUSED, code: failure.code.word(), text })
}
