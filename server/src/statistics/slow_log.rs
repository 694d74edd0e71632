//! The latest slow commands of this node (SLOWLOG).
//!
//! Invariants:
//! - An entry contains no password.
//! - An entry has a limited size, and owns its bytes. So it keeps no read buffer in memory.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::command::{SlowLogCommand, Spec, Verb};
use quorate_protocol::limits::{SLOW_LOG_WORD_BYTES_MAX, SLOW_LOG_WORDS_MAX, VALUES_MAX};
use quorate_protocol::reply::Reply;

use crate::os::clock;

/// Ten times the default of Redis, because here a write includes a round trip and a sync.
const DEFAULT_THRESHOLD_US: i64 = 100_000;
const DEFAULT_ENTRIES_MAX: usize = 128;
/// The shortest time between two log lines about very slow commands.
const WARNING_INTERVAL_US: u64 = 10_000_000;
/// Redis shows this instead of a password.
const REDACTED: &str = "(redacted)";

/// A command that has taken long.
pub(crate) struct SlowCommand<'a> {
    pub(crate) spec: &'static Spec,
    /// The first arguments, without the name of the command.
    pub(crate) args: &'a [Bytes],
    /// The number of all arguments.
    pub(crate) arg_count: usize,
    pub(crate) duration_us: u64,
    pub(crate) client_address: SocketAddr,
    pub(crate) client_name: Bytes,
}

#[derive(Debug)]
struct SlowCommands {
    /// The newest is the first. Each has the form in which SLOWLOG GET returns it.
    replies: VecDeque<Reply>,
    max: usize,
    next_id: u64,
}

/// The slow log of a node, with its two settings.
#[derive(Debug)]
pub struct SlowLog {
    /// A negative value switches the slow log off.
    threshold_us: AtomicI64,
    entries: Mutex<SlowCommands>,
    next_warning_at_us: AtomicU64,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            threshold_us: AtomicI64::new(DEFAULT_THRESHOLD_US),
            entries: Mutex::new(SlowCommands {
                replies: VecDeque::new(),
                max: DEFAULT_ENTRIES_MAX,
                next_id: 0,
            }),
            next_warning_at_us: AtomicU64::new(0),
        }
    }
}

impl SlowLog {
    pub(crate) fn threshold_us(&self) -> i64 {
        self.threshold_us.load(Ordering::Relaxed)
    }

    pub(crate) fn set_threshold_us(&self, threshold_us: i64) {
        self.threshold_us.store(threshold_us, Ordering::Relaxed);
    }

    pub(crate) fn entries_max(&self) -> usize {
        self.entries.lock().max
    }

    pub(crate) fn set_entries_max(&self, max: usize) {
        let mut entries = self.entries.lock();
        entries.max = max;
        entries.replies.truncate(max);
    }

    /// Returns true if a command of this duration belongs into the slow log.
    pub(crate) fn takes(&self, duration_us: u64) -> bool {
        u64::try_from(self.threshold_us()).is_ok_and(|threshold_us| duration_us >= threshold_us)
    }

    pub(crate) fn add(&self, command: &SlowCommand<'_>) {
        let mut fields = vec![
            Reply::Nil,
            Reply::int(clock::wall().0),
            Reply::int(command.duration_us),
            Reply::Array(words(command)),
            Reply::text(command.client_address.to_string()),
            Reply::Bulk(command.client_name.clone()),
        ];
        let SlowCommands { replies, max, next_id } = &mut *self.entries.lock();
        fields[0] = Reply::int(*next_id);
        *next_id += 1;
        replies.push_front(Reply::Array(fields));
        replies.truncate(*max);
    }

    /// Logs a very slow command without its arguments, unless another one was logged a moment ago.
    pub(crate) fn warn(&self, command: &SlowCommand<'_>, now_us: u64) {
        let postpone = |at_us| (now_us >= at_us).then_some(now_us + WARNING_INTERVAL_US);
        if self.next_warning_at_us.try_update(Ordering::Relaxed, Ordering::Relaxed, postpone).is_ok() {
            tracing::warn!(
                "a slow command: {} from {} took {} ms; SLOWLOG GET on this node shows the slow commands with \
                 their arguments",
                command.spec.name,
                command.client_address,
                command.duration_us / 1000
            );
        }
    }

    pub(crate) fn run(&self, command: SlowLogCommand) -> Reply {
        let replies = &mut self.entries.lock().replies;
        match command {
            SlowLogCommand::Get(count) => {
                let mut bytes = 0;
                let fits = |entry: &&Reply| {
                    bytes += entry.weight();
                    bytes <= VALUES_MAX
                };
                Reply::Array(replies.iter().take(count).take_while(fits).cloned().collect())
            }
            SlowLogCommand::Len => Reply::int(replies.len() as u64),
            SlowLogCommand::Reset => {
                replies.clear();
                Reply::OK
            }
        }
    }
}

/// Returns the name and the arguments of a command, shortened as in Redis.
fn words(command: &SlowCommand<'_>) -> Vec<Reply> {
    let &SlowCommand { spec, args, arg_count, .. } = command;
    let public = public_args(spec, args);
    let shown = if arg_count < SLOW_LOG_WORDS_MAX { arg_count } else { SLOW_LOG_WORDS_MAX - 2 };
    let word = |(at, arg)| if at < public { shortened(arg) } else { Reply::text(REDACTED) };
    let more =
        (shown < arg_count).then(|| Reply::text(format!("... ({} more arguments)", arg_count - shown)));
    let name = Reply::Bulk(spec.name.into());
    [name].into_iter().chain(args.iter().take(shown).enumerate().map(word)).chain(more).collect()
}

/// Returns the number of arguments before the first that may be a password. The name of a user may
/// be a password in the wrong place.
fn public_args(spec: &'static Spec, args: &[Bytes]) -> usize {
    match spec.name {
        "AUTH" => 0,
        // Tools for Redis may try SENTINEL SET with `auth-pass`.
        "HELLO" | "SENTINEL" => 1,
        "ACL" => usize::from(Verb::of(spec, args.first().map(|arg| &arg[..])).subcommand.is_some()),
        // Tools for Redis may try to set `requirepass`.
        "CONFIG" if args.first().is_some_and(|arg| arg.eq_ignore_ascii_case(b"SET")) => 2,
        _ => usize::MAX,
    }
}

fn shortened(arg: &Bytes) -> Reply {
    let (shown, rest) = arg.split_at(arg.len().min(SLOW_LOG_WORD_BYTES_MAX));
    let more = if rest.is_empty() { String::new() } else { format!("... ({} more bytes)", rest.len()) };
    Reply::Bulk([shown, more.as_bytes()].concat().into())
}
