//! Runs lines of input, and keeps what lasts from one line to the next.
//!
//! All lines share one connection. So a lock without an owner is held until the input ends, and
//! later commands can acknowledge fetched messages.

use bytes::Bytes;
use quorate_protocol::command::{Command, ConnectionCommand, TABLE, parse};
use quorate_protocol::limits::INLINE_MAX;
use quorate_protocol::line;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use quorate_security::input;
use tokio::time::timeout;

use crate::connection::{Cluster, NODE_TIMEOUT};
use crate::ctrl_c::CtrlC;
use crate::error::CliError;
use crate::output::Screen;
use crate::transaction::{Transaction, check_replies};
use crate::{raw_command, waiting};

pub(crate) struct Session<'a> {
    pub(crate) ctrl_c: CtrlC,
    cluster: Cluster,
    screen: &'a Screen,
    transaction: Transaction,
    /// True if the session continues after Ctrl-C.
    is_prompt: bool,
    /// The number of the connection that may own locks or messages.
    owning_connection: Option<u64>,
    expects_pushes: bool,
    /// True after a SELECT has failed, or its transaction. The next lines are meant for another
    /// database. At the prompt, they may have been pasted.
    lacks_database: bool,
}

impl<'a> Session<'a> {
    pub(crate) fn new(cluster: Cluster, screen: &'a Screen, is_prompt: bool) -> Self {
        let (ctrl_c, transaction) = Default::default();
        Self {
            ctrl_c,
            cluster,
            screen,
            transaction,
            is_prompt,
            owning_connection: None,
            expects_pushes: false,
            lacks_database: false,
        }
    }

    pub(crate) fn prompt(&self) -> String {
        let transaction = if self.transaction.is_open() { "(TX)" } else { "" };
        match self.cluster.database() {
            _ if self.lacks_database => format!("quorate[?]{transaction}> "),
            0 => format!("quorate{transaction}> "),
            database => format!("quorate[{database}]{transaction}> "),
        }
    }

    /// Runs the command in a line, if there is one, and prints its reply.
    pub(crate) async fn run_line(&mut self, line: &[u8]) -> Result<(), CliError> {
        self.note_reconnect();
        let result = match words(line) {
            Ok(words) if words.is_empty() => Ok(()),
            Ok(words) => self.run(words).await,
            Err(error) => Err(error),
        };
        if result.is_err() {
            let (was_open, meant) = (self.transaction.is_open(), meant_command(line));
            let leaves_database =
                meant == Some("SELECT") || (meant == Some("RESET") && self.cluster.database() > 0);
            self.lacks_database |= leaves_database && !was_open;
            self.transaction.note_failure(meant);
            if self.transaction.is_open() && !was_open {
                self.screen.note("a transaction failed to start, so no command runs until EXEC or DISCARD");
            }
        }
        result
    }

    async fn run(&mut self, words: Vec<Bytes>) -> Result<(), CliError> {
        let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
        let may_help = is("SELECT") || (self.is_prompt && (is("AUTH") || is("HELP")));
        // A transaction fails as a whole, so its end must still be seen.
        if self.lacks_database && !may_help && !self.transaction.is_open() {
            return Err(CliError::usage(
                "the command was not sent, because SELECT or its transaction failed; send SELECT again",
            ));
        }
        raw_command::check_times(&words)?;
        let command = parse(&words);
        let result = match self.transaction.handle(&command, &words, self.cluster.database()) {
            Some(reply) => reply.map(|reply| self.screen.reply(&reply)),
            None => self.send(command.as_ref().ok(), words).await,
        };
        self.note_reconnect();
        let is_owned = match &command {
            Ok(Command::Op(Op::Lock(lock))) => {
                self.expects_pushes |= lock.notify;
                lock.owner.is_none()
            }
            Ok(Command::Op(Op::Fetch(fetch))) => !fetch.detached,
            _ => false,
        };
        if is_owned && result.is_ok() {
            self.owning_connection = self.cluster.connection_number();
        }
        result
    }

    async fn send(&mut self, command: Option<&Command>, words: Vec<Bytes>) -> Result<(), CliError> {
        let Self { ctrl_c, cluster, screen, transaction, .. } = self;
        let reply = match command {
            Some(Command::Connection(ConnectionCommand::Watch(keys))) => {
                let client = ctrl_c.run(cluster.client()).await?;
                ctrl_c.run(transaction.watch(&client, keys)).await?;
                Reply::OK
            }
            Some(Command::Connection(ConnectionCommand::Select(database))) => {
                let reply = ctrl_c.run(cluster.ask_node(words)).await?;
                if database.slot() != usize::from(cluster.database()) && transaction.fail_if_watching() {
                    screen.note("the watched keys are in another database, so EXEC will fail; send UNWATCH");
                }
                cluster.select(*database);
                self.lacks_database = false;
                reply
            }
            Some(Command::Connection(ConnectionCommand::Exec)) => {
                self.lacks_database |= transaction.leaves(cluster.database());
                let closed = transaction.close()?;
                let selected = closed.selected();
                let reply = ctrl_c.run(async { closed.exec(&cluster.client().await?).await }).await?;
                if let Some(database) = selected.filter(|_| reply != Reply::Nil) {
                    cluster.select(database);
                }
                self.lacks_database &= reply == Reply::Nil;
                screen.reply(&reply);
                return check_replies(&reply);
            }
            Some(Command::Op(op @ Op::Fetch(_))) if self.is_prompt && op.reply_delay_ms() > 0 => {
                let client = ctrl_c.run(cluster.client()).await?;
                waiting::fetch(&client, ctrl_c, &words).await?
            }
            _ => return raw_command::send(cluster, screen, ctrl_c, words).await,
        };
        screen.reply(&reply);
        Ok(())
    }

    /// The cluster cannot report this loss, because its message would need the old connection.
    fn note_reconnect(&mut self) {
        if self.owning_connection.take_if(|old| Some(*old) != self.cluster.connection_number()).is_some() {
            self.screen.note("reconnected, so locks without OWNER and fetched messages were released");
        }
    }

    /// Handles the end of the input. Fails if a transaction is incomplete.
    pub(crate) async fn end(&mut self) -> Result<(), CliError> {
        if self.expects_pushes && self.cluster.connection_number().is_some() {
            // A push that the last command has caused arrives before this reply.
            let _ = timeout(NODE_TIMEOUT, async { self.cluster.client().await?.ping().await }).await;
        }
        if self.transaction.is_open() {
            return Err(CliError::usage("the input ends before EXEC, so the transaction was not sent"));
        }
        Ok(())
    }

    pub(crate) async fn close(self) {
        self.cluster.close().await;
    }
}

/// Returns the command of a failed line, also if it is mistyped or cannot be split into words. The
/// next lines are on their way, and may rely on it.
fn meant_command(line: &[u8]) -> Option<&'static str> {
    let name = line.split(|byte| !byte.is_ascii_alphabetic()).find(|word| !word.is_empty());
    let name: String = name.into_iter().flatten().take(32).map(|&byte| char::from(byte)).collect();
    // MULTIGET and MATCH are other words, not mistakes in typing.
    input::nearest(&name, TABLE.iter().map(|spec| spec.name))
        .filter(|meant| name.len().abs_diff(meant.len()) <= 2 && name.to_uppercase().starts_with(&meant[..1]))
}

/// Splits a line into words. Quotes have the same meaning as in the inline text protocol. A comment
/// has no words.
pub(crate) fn words(line: &[u8]) -> Result<Vec<Bytes>, CliError> {
    if line::trim_start(line).starts_with(b"#") {
        return Ok(Vec::new());
    }
    if line.len() >= INLINE_MAX {
        return Err(CliError::usage(format!(
            "cannot parse the line: it exceeds the limit of {INLINE_MAX} bytes"
        )));
    }
    line::words(line).map_err(|fault| CliError::usage(format!("cannot parse the line: {fault}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_as_in_the_inline_protocol() {
        assert_eq!(words(b"set k 'a b'\r").unwrap(), ["set", "k", "a b"]);
        assert_eq!(words(b"\xef\xbb\xbfset k #1").unwrap(), ["set", "k", "#1"]);
        assert_eq!(words(b"set k \xff\xfa").unwrap(), [&b"set"[..], b"k", b"\xff\xfa"]);
        assert_eq!(words(b"*3").unwrap(), ["*3"]);
        assert!(words(b"set 'k").is_err());
        for line in ["  ", "\r", "# it's", "\u{feff} \t#DEL k"] {
            assert!(words(line.as_bytes()).unwrap().is_empty(), "{line}");
        }
    }
}
