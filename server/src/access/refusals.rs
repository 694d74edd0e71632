//! The failed logins and refused commands of this node, for ACL LOG, the log and the metrics.
//!
//! Invariant: neither the memory nor the number of log lines depends on what clients send.

use std::collections::VecDeque;
use std::net::SocketAddr;

use parking_lot::Mutex;
use quorate_protocol::reply::Reply;
use quorate_protocol::rights::{Denial, Lack};

use crate::os::clock;

/// ACL LOG keeps this many entries, as Redis does by default.
const ENTRIES_MAX: usize = 128;
/// An equal refusal within this time is counted in the same entry, as in Redis.
const GROUPING_US: u64 = 60_000_000;
/// The shortest time between two log lines about failed logins, or about refused commands.
const LOG_INTERVAL_US: u64 = 10_000_000;
/// Stands for a name that is no user. It may be a password in the wrong place, so it is not shown.
const UNKNOWN_USER: &str = "(unknown)";

#[derive(Debug, PartialEq, Eq)]
struct Subject {
    reason: &'static str,
    object: String,
    user: String,
}

#[derive(Debug)]
struct LoggedRefusal {
    id: u64,
    subject: Subject,
    count: u64,
    address: SocketAddr,
    created_unix_ms: u64,
    updated_unix_ms: u64,
    updated_us: u64,
}

/// Counts one kind of refusals, and limits its log lines.
#[derive(Debug, Default)]
struct RefusalCounter {
    total: u64,
    /// The time of the last log line, and `total` at that time.
    logged: Option<(u64, u64)>,
}

impl RefusalCounter {
    fn count(&mut self, line: impl FnOnce() -> String) {
        let now = clock::mono();
        self.total += 1;
        if self.logged.is_some_and(|(at_us, _)| now < at_us + LOG_INTERVAL_US) {
            return;
        }
        match self.total - 1 - self.logged.replace((now, self.total)).map_or(0, |(_, total)| total) {
            0 => tracing::warn!("{}", line()),
            more => tracing::warn!("{} ({more} more since the last such line; see ACL LOG)", line()),
        }
    }
}

#[derive(Debug, Default)]
struct Log {
    /// The newest entry is the first.
    entries: VecDeque<LoggedRefusal>,
    next_id: u64,
    logins: RefusalCounter,
    commands: RefusalCounter,
}

impl Log {
    fn add(&mut self, subject: Subject, address: SocketAddr) {
        let now = clock::now();
        let is_equal =
            |entry: &LoggedRefusal| entry.subject == subject && now.mono < entry.updated_us + GROUPING_US;
        let earlier = self.entries.iter().position(is_equal).and_then(|at| self.entries.remove(at));
        let (id, count, created_unix_ms) = match earlier {
            Some(entry) => (entry.id, entry.count + 1, entry.created_unix_ms),
            None => (self.next_id, 1, now.wall),
        };
        self.next_id = self.next_id.max(id + 1);
        self.entries.truncate(ENTRIES_MAX - 1);
        let (updated_unix_ms, updated_us) = (now.wall, now.mono);
        self.entries.push_front(LoggedRefusal {
            id,
            subject,
            count,
            address,
            created_unix_ms,
            updated_unix_ms,
            updated_us,
        });
    }
}

/// What this node has refused.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<Log>);

impl Refusals {
    /// `user` is `None` if there is no user with the name that the client has sent.
    pub(crate) fn note_failed_login(&self, user: Option<&str>, address: SocketAddr) {
        let mut log = self.0.lock();
        log.logins.count(|| match user {
            Some(user) => {
                format!("a login as {user} from {address} has failed: wrong password, or the user is off")
            }
            None => format!("a login from {address} has failed: there is no such user"),
        });
        let user = user.unwrap_or(UNKNOWN_USER).to_owned();
        log.add(Subject { reason: "auth", object: "AUTH".to_owned(), user }, address);
    }

    pub(super) fn note_denial(&self, user: &str, address: SocketAddr, denial: &Denial) {
        let mut log = self.0.lock();
        let reason = match denial.lack {
            Lack::Command => "command",
            Lack::Key => "key",
            Lack::Channel => "channel",
        };
        log.commands.count(|| match denial.lack {
            Lack::Command => format!("refused a command from {address}: {}", denial.failure.text),
            // A name can be a secret, such as the cookie of a session.
            Lack::Key | Lack::Channel => format!(
                "refused a command from {address}: user {user} has no permissions for a {reason}; ACL LOG shows the name"
            ),
        });
        log.add(Subject { reason, object: denial.object.clone(), user: user.to_owned() }, address);
    }

    /// The numbers of failed logins and of refused commands since the start of the node.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let log = self.0.lock();
        (log.logins.total, log.commands.total)
    }

    /// The reply to ACL LOG, with the fields of Redis.
    pub(crate) fn newest(&self, count: u64) -> Reply {
        let (log, now) = (self.0.lock(), clock::mono());
        let describe = |entry: &LoggedRefusal| {
            let Subject { reason, object, user } = &entry.subject;
            let age_ms = now.saturating_sub(entry.updated_us) / 1000;
            let fields = [
                ("count", Reply::int(entry.count)),
                ("reason", Reply::text(*reason)),
                ("object", Reply::text(object)),
                ("username", Reply::text(user)),
                ("age-seconds", Reply::text(format!("{}.{:03}", age_ms / 1000, age_ms % 1000))),
                ("client-info", Reply::text(format!("addr={} user={user}", entry.address))),
                ("entry-id", Reply::int(entry.id)),
                ("timestamp-created", Reply::int(entry.created_unix_ms)),
                ("timestamp-last-updated", Reply::int(entry.updated_unix_ms)),
            ];
            Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
        };
        Reply::Array(
            log.entries.iter().take(usize::try_from(count).unwrap_or(usize::MAX)).map(describe).collect(),
        )
    }

    /// ACL LOG RESET. The totals stay.
    pub(crate) fn clear(&self) {
        self.0.lock().entries.clear();
    }
}
