//! A request, and the rule by which it may be resent.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::command::{Command, find, find_number, parse};
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{ARGS_MAX, REQUEST_MAX, VALUE_MAX};
use quorate_protocol::reply::{Code, Failure};
use tokio_util::sync::CancellationToken;

/// Whether a request may be resent after its connection is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// The request changes nothing.
    Read,
    /// A repeated execution has the same effect as a single one. A repeated LOCK with OWNER keeps
    /// its place in the queue of the lock, or returns the same token. A repeated FETCH loses no
    /// messages, because the messages of the first FETCH are delivered again when the old
    /// connection ends.
    Repeatable,
    /// The request is sent in a client session, so it takes effect only once, even if it is resent.
    InSession,
    /// The request is resent only after an error that guarantees that the request had no effect.
    IfRefused,
    /// The request is never resent, because its effect ends with the connection on which it was
    /// sent.
    Never,
}

/// A request to the cluster.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) opcode: u16,
    pub(crate) args: Vec<Bytes>,
    pub(crate) retry_policy: RetryPolicy,
    /// The shard in whose client session the request is sent, if it is sent in one.
    pub(crate) shard: ShardId,
    /// How long the command itself may wait at the server (LOCK WAIT, FETCH BLOCK).
    pub(crate) wait: Duration,
    /// Ends the wait. The reply is then nil, unless the request took effect first.
    pub(crate) cancel: Option<CancellationToken>,
    /// The BUSY of a full disk is final, because the sender decides how long it waits for room.
    pub(crate) reports_full_disk: bool,
    /// An outage ends the request only after `Options::timeout`. An earlier error would make a job
    /// run again.
    pub(crate) is_of_job: bool,
    /// Replaces the database of the connection for this request.
    pub(crate) database: Option<u8>,
}

/// The arguments are left out, because those of ACL SETUSER may contain a password.
impl core::fmt::Debug for Request {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Request").field("opcode", &self.opcode).finish_non_exhaustive()
    }
}

impl Request {
    /// Creates a request for a command of the command table.
    pub(crate) fn new(verb: &str, args: Vec<Bytes>, retry_policy: RetryPolicy) -> Self {
        let opcode = find(verb.as_bytes()).expect("the command table has this command").number;
        Self { opcode, args, ..Self::of_words(Vec::new(), retry_policy) }
    }

    /// Creates a request from the name of any command and its arguments.
    pub(crate) fn of_words(mut args: Vec<Bytes>, retry_policy: RetryPolicy) -> Self {
        let opcode = take_opcode(&mut args);
        Self {
            opcode,
            args,
            retry_policy,
            shard: ShardId(0),
            wait: Duration::ZERO,
            cancel: None,
            reports_full_disk: false,
            is_of_job: false,
            database: None,
        }
    }

    pub(crate) fn cancel(args: Vec<Bytes>) -> Self {
        Self::of_words([vec!["CANCEL".into()], args].concat(), RetryPolicy::Never)
    }

    /// Returns the name of the command and its arguments.
    pub(crate) fn words(&self) -> Vec<Bytes> {
        let verb = find_number(self.opcode).map(|spec| Bytes::from(spec.name));
        verb.into_iter().chain(self.args.iter().cloned()).collect()
    }

    pub(crate) fn is_read(&self) -> bool {
        self.retry_policy == RetryPolicy::Read
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancel.as_ref().is_some_and(CancellationToken::is_cancelled)
    }

    /// Returns whether CANCEL can end the request.
    pub(super) fn is_wait(&self) -> bool {
        self.cancel.is_some() && !self.wait.is_zero()
    }

    pub(super) fn is_renewal(&self) -> bool {
        find_number(self.opcode).is_some_and(|spec| matches!(spec.name, "RENEW" | "KEEPALIVE" | "EXTEND"))
    }

    /// Returns whether the request may get something that belongs to its connection. A lock with an
    /// owner would survive a move, but the message about its loss could be missed.
    pub(super) fn binds_connection(&self) -> bool {
        const BINDING_WORDS: [&str; 9] =
            ["LOCK", "RENEW", "FETCH", "QSERVE", "SUB", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "FILL"];
        let is_binding =
            |word: &Bytes| BINDING_WORDS.iter().any(|binding| word.eq_ignore_ascii_case(binding.as_bytes()));
        match find_number(self.opcode).map(|spec| spec.name) {
            Some("EXEC" | "GETV") => self.args.iter().any(is_binding),
            Some(name) => BINDING_WORDS.contains(&name),
            None => true,
        }
    }

    pub(crate) fn is_waiting_lock(&self) -> bool {
        self.is_wait() && find_number(self.opcode).is_some_and(|spec| spec.name == "LOCK")
    }

    /// Changes the time after WAIT or BLOCK. The parser decides which word that is, because a name
    /// may be equal to the option.
    pub(crate) fn with_wait_ms(&self, ms: u64) -> Self {
        let is_option =
            |word: &Bytes| word.eq_ignore_ascii_case(b"WAIT") || word.eq_ignore_ascii_case(b"BLOCK");
        let change = |at: usize| {
            let mut changed = Self { wait: Duration::from_millis(ms), ..self.clone() };
            changed.args[at] = ms.to_string().into();
            changed
        };
        let has_wait =
            |request: &Self| matches!(parse(&request.words()), Ok(Command::Op(op)) if op.wait_ms() == ms);
        let changed = (1..self.args.len()).filter(|&at| is_option(&self.args[at - 1])).map(change);
        std::iter::once(self.clone()).chain(changed).find(has_wait).unwrap_or_else(|| self.clone())
    }

    /// Refuses a request for which a node would close the connection, which all calls share.
    pub(super) fn check_size(&self) -> Result<(), Failure> {
        let (count, bytes) = (self.args.len(), self.args.iter().map(Bytes::len).sum::<usize>());
        let text = if bytes > REQUEST_MAX {
            format!(
                "request of {bytes} bytes exceeds the limit of {REQUEST_MAX}, and a value may have \
                 {VALUE_MAX}; split the data"
            )
        } else if count > ARGS_MAX {
            format!("{count} arguments exceed the limit of {ARGS_MAX}; send several commands")
        } else {
            return Ok(());
        };
        Err(Failure { code: Code::TooBig, text })
    }
}

/// Removes the name of the command from `words`, and returns its opcode. A name that the command
/// table lacks stays, and the opcode is 0, with which the node reads the name from the arguments.
pub(crate) fn take_opcode(words: &mut Vec<Bytes>) -> u16 {
    let Some(spec) = words.first().and_then(|verb| find(verb)) else { return 0 };
    words.remove(0);
    spec.number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_of_a_request_changes() {
        let words = |line: &'static str| line.split(' ').map(Bytes::from).collect::<Vec<_>>();
        for (line, changed) in [
            ("lock a wait 900 shared", "LOCK a wait 1 shared"),
            ("LOCK wait WAIT 900 OWNER wait TTL 5", "LOCK wait WAIT 1 OWNER wait TTL 5"),
            ("FETCH block BLOCK 900", "FETCH block BLOCK 1"),
            ("GETV wait FILL 900", "GETV wait FILL 900"),
        ] {
            let request = Request::of_words(words(line), RetryPolicy::Never);
            assert_eq!(request.with_wait_ms(1).words(), words(changed));
        }
    }
}
