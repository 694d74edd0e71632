//! Sends any command as a list of words, for commands that have no typed method.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::command::{Command, ConnectionCommand, ScriptCommand, parse};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::{Extend, Op, Receipt, Renew, Unlock};
use quorate_protocol::reply::{Code, Failure, Reply};

use crate::client::Client;
use crate::error::Error;
use crate::mistakes;
use crate::transport::{Request, RetryPolicy};

impl Client {
    /// Sends a command of the manual and returns the reply. The first word is the name of the
    /// command, the others are its arguments. The client sends a command again after errors under
    /// the same rules as typed methods such as [`Client::set`]. Instead of MULTI and WATCH, use
    /// [`Client::transaction`]. A lock from this call has no guard: the client neither renews nor
    /// releases it.
    ///
    /// EVAL and the other commands about scripts are sent on a second connection, one at a time and
    /// never twice. Their replies have the forms of RESP2.
    ///
    /// # Errors
    /// `Refused` with the error of the reply. `Usage` for SUB, SUBSCRIBE, SESSION, QUIT and related
    /// commands, because the client manages subscriptions, sessions and the connection itself: see
    /// [`Client::subscribe`], [`Client::subscribe_channels`] and [`Client::close`]. Also for a
    /// SELECT or RESET that would change the [database](crate::Connector::database).
    pub async fn call<W: Into<Bytes>>(&self, words: impl IntoIterator<Item = W>) -> Result<Reply, Error> {
        self.call_until(words, pending::<()>()).await
    }

    /// Sends a command like [`Client::call`]. When `stop` completes, the wait of a LOCK, a FETCH or
    /// a read ends. The reply is then nil, unless the command took effect first.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn call_until<W: Into<Bytes>>(
        &self,
        words: impl IntoIterator<Item = W>,
        stop: impl Future,
    ) -> Result<Reply, Error> {
        let args: Vec<Bytes> = words.into_iter().map(Into::into).collect();
        mistakes::check_words(self.transport(), &args)?;
        let command = parse(&args);
        if let Ok(Command::Connection(command)) = &command {
            check_database_stays(command, self.database())?;
        }
        if let Ok(Command::Script(script)) = &command {
            let may_write = match script {
                ScriptCommand::Run(eval) => !eval.read_only,
                ScriptCommand::Load(_) | ScriptCommand::Flush => true,
                ScriptCommand::Exists(_) => false,
            };
            return self.transport().send_script(&args, may_write).await;
        }
        let may_wait =
            matches!(&command, Ok(Command::Op(op)) if op.wait_ms() > 0 || matches!(op, Op::Fetch(_)));
        // If the client cannot parse the command, a newer node may still know it. So the client
        // sends it, but never resends it.
        let (retry_policy, wait_ms) =
            command.map_or(Ok((RetryPolicy::Never, 0)), |command| policy_and_wait_ms(&command))?;
        let request = Request {
            wait: Duration::from_millis(wait_ms),
            is_of_job: mistakes::is_in_job(),
            ..Request::of_words(args, retry_policy)
        };
        if may_wait { self.send_until(request, stop).await } else { self.transport().send(request).await }
    }
}

/// All clones of a client share the connection, and a reconnect would undo the change.
fn check_database_stays(command: &ConnectionCommand, database: u8) -> Result<(), Error> {
    let selected = match command {
        ConnectionCommand::Select(selected) => selected.slot(),
        ConnectionCommand::Reset => 0,
        // The connection would be left without a database.
        ConnectionCommand::SelectOther => {
            return Err(Error::Refused(Failure {
                code: Code::Err,
                text: "DB index is out of range".to_owned(),
            }));
        }
        _ => return Ok(()),
    };
    if selected == usize::from(database) {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "this client stays in database {database}; connect another one, with a URL such as quorate://host/{selected}"
    )))
}

/// Returns whether a command may be resent, and how long it may wait at the server, in
/// milliseconds.
fn policy_and_wait_ms(command: &Command) -> Result<(RetryPolicy, u64), Error> {
    let usage = |text: &str| Err(Error::Usage(text.to_owned()));
    match command {
        Command::Op(Op::Sub(_) | Op::Unsub(_)) => {
            usage("use subscribe(), which renews the subscription after a reconnect")
        }
        Command::Op(op) => Ok((retry_policy(op), op.reply_delay_ms())),
        Command::Connection(
            ConnectionCommand::SessionOpen(_)
            | ConnectionCommand::SessionResume(_)
            | ConnectionCommand::SessionClose(_),
        ) => usage("the client manages its sessions itself; do not send SESSION"),
        Command::Connection(ConnectionCommand::Quit) => usage("use close() to end the connection"),
        Command::Live(
            LiveCommand::Subscribe(_) | LiveCommand::SubscribeToEvents(_) | LiveCommand::Unsubscribe(_),
        ) => usage(
            "use subscribe_channels() or subscribe_patterns(), which renew the subscription after a reconnect",
        ),
        // PUBLISH is not resent, because the subscribers could then get the message twice.
        Command::Live(LiveCommand::Publish(_)) | Command::Script(_) => Ok((RetryPolicy::Never, 0)),
        Command::Live(_) | Command::Node(_) | Command::Acl(_) | Command::Connection(_) => {
            Ok((RetryPolicy::Read, 0))
        }
    }
}

pub(crate) fn retry_policy(op: &Op) -> RetryPolicy {
    let owned = match op {
        // With the fencing token, a lock can be released or renewed on any connection. So the
        // request may be resent after a reconnect.
        Op::Unlock(Unlock { token: Some(_), .. }) | Op::Renew(Renew { token: Some(_), .. }) => {
            return RetryPolicy::InSession;
        }
        Op::Lock(lock) => &lock.owner,
        Op::Unlock(unlock) => &unlock.owner,
        Op::Renew(renew) => &renew.owner,
        // Detached messages stay leased when the connection breaks. So a second FETCH would not get
        // the messages of the first one. In a session, it gets the stored reply of the first one
        // instead.
        Op::Fetch(fetch) if fetch.detached => return RetryPolicy::InSession,
        Op::Fetch(_) => return RetryPolicy::Repeatable,
        // Without an attempt number, NACK and EXTEND mean the delivery on the current connection.
        // So they must not be resent on another connection.
        Op::Nack(nack) if nack.receipt.attempt.is_none() => return RetryPolicy::Never,
        Op::Extend(Extend { receipt: Receipt { attempt: None, .. }, .. }) => return RetryPolicy::Never,
        op if op.is_read() => return RetryPolicy::Read,
        _ => return RetryPolicy::InSession,
    };
    match (op, owned) {
        (_, None) => RetryPolicy::Never,
        (Op::Lock(_), Some(_)) => RetryPolicy::Repeatable,
        _ => RetryPolicy::InSession,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_belong_to_a_connection_are_not_resent_on_another() {
        let cases = [
            ("GET k", RetryPolicy::Read),
            ("SET k v", RetryPolicy::InSession),
            ("INCR k", RetryPolicy::InSession),
            ("LOCK a", RetryPolicy::Never),
            ("LOCK a OWNER me WAIT 5", RetryPolicy::Repeatable),
            ("UNLOCK a", RetryPolicy::Never),
            ("UNLOCK a TOKEN 5", RetryPolicy::InSession),
            ("UNLOCK a OWNER me TOKEN 5", RetryPolicy::InSession),
            ("RENEW a OWNER me", RetryPolicy::InSession),
            ("FETCH t", RetryPolicy::Repeatable),
            ("ACK t 1", RetryPolicy::InSession),
            ("NACK t 1", RetryPolicy::Never),
            ("NACK t 1@1", RetryPolicy::InSession),
            ("FETCH t LEASE 5 DETACHED", RetryPolicy::InSession),
            ("EXTEND t 1 LEASE 5", RetryPolicy::Never),
            ("EXTEND t 1@1 LEASE 5", RetryPolicy::InSession),
            ("REDRIVE t.dlq", RetryPolicy::InSession),
            ("PEEK t", RetryPolicy::Read),
            ("QLIST", RetryPolicy::Read),
            ("STATUS", RetryPolicy::Read),
        ];
        for (line, expected) in cases {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            let command = parse(&words).expect("a command");
            assert_eq!(
                policy_and_wait_ms(&command).map(|(retry_policy, _)| retry_policy),
                Ok(expected),
                "{line}"
            );
        }
        for line in ["SUB t", "SESSION OPEN", "QUIT"] {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            assert!(
                matches!(policy_and_wait_ms(&parse(&words).expect("a command")), Err(Error::Usage(_))),
                "{line}"
            );
        }
    }
}
