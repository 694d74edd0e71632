//! The log lines that clients can cause at any rate.
//!
//! The caller of the engine formats such a line only if it logs it, and otherwise counts it.

use alloc::format;
use alloc::string::String;
use core::fmt;

use bytes::Bytes;
use quorate_protocol::database::{Database, split};
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{LIVE_BACKLOG_BYTES_MAX, NAME_MAX};

/// The beginning of the line about a key that has reached its largest size.
pub const FULL_KEY: &str = "refused a write to a full key";
/// A line about a key ends with this text and the key, so that the server can leave both out.
pub const KEY_SUFFIX: &str = "; the key is ";
/// The beginnings of the notices that are counted separately, so that none hides another.
const NOTICE_SUBJECTS: [&str; 4] = ["DEADLOCK DETECTED: lease", "DEADLOCK DETECTED", "LOCKFORCE", FULL_KEY];

/// An event for the log. `Display` writes its line, with keys in ASCII, so that no key can insert
/// a line break.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogEvent {
    /// Another node has written a key that this node had cached.
    Invalidated(Bytes),
    /// This node has cached a key. `states` are the letters of its old and its new state.
    Cached { key: Bytes, states: [&'static str; 2] },
    /// A notice of a shard that this node leads, for example about a deadlock.
    Notice(String),
    /// This connection has closed, and there is no room for its waiting live messages.
    LiveMessagesOfClientDropped(u64),
    /// There is no room for a live message from this node.
    LiveMessageOfNodeDropped(NodeId),
    /// So many subscribers may have missed a live message.
    SubscribersClosed(usize),
}

impl LogEvent {
    /// Returns true if the line says nothing without the name of its key.
    #[must_use]
    pub fn is_only_about_key(&self) -> bool {
        matches!(self, Self::Invalidated(_) | Self::Cached { .. })
    }

    /// Returns the words by which the log names the events of this kind when it counts them.
    #[must_use]
    pub fn subject(&self) -> &'static str {
        match self {
            Self::Invalidated(_) => "Received INVAL",
            Self::Cached { .. } => "cached keys",
            Self::LiveMessagesOfClientDropped(_) | Self::LiveMessageOfNodeDropped(_) => {
                "dropped live messages"
            }
            Self::SubscribersClosed(_) => "closed subscribers",
            Self::Notice(line) => NOTICE_SUBJECTS
                .into_iter()
                .find(|subject| line.starts_with(subject))
                .unwrap_or("notices of shards"),
        }
    }
}

pub(crate) fn shown_key(key: &[u8]) -> String {
    let (database, name) = split(key);
    let start = name[..name.len().min(NAME_MAX)].escape_ascii();
    let rest = if name.len() > NAME_MAX { "..." } else { "" };
    if database == Database::FIRST {
        format!("{start}{rest}")
    } else {
        format!("{start}{rest} in database {database}")
    }
}

impl fmt::Display for LogEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let backlog_mib = LIVE_BACKLOG_BYTES_MAX >> 20;
        match self {
            Self::Invalidated(key) => write!(f, "Received INVAL for {}. State -> I", shown_key(key)),
            Self::Cached { key, states: [old, new] } => {
                write!(f, "{}: State {old} -> {new}", shown_key(key))
            }
            Self::Notice(line) => f.write_str(line),
            Self::SubscribersClosed(count) => write!(
                f,
                "this node may have missed a live message, so it closes the Redis connections among its {count} \
                 subscribers; if this repeats, check the links between the nodes"
            ),
            Self::LiveMessagesOfClientDropped(conn) => write!(
                f,
                "dropped live messages of the closed connection {conn}: {backlog_mib} MiB of such messages \
                 wait already; publishers should read their replies before they close"
            ),
            Self::LiveMessageOfNodeDropped(node) => write!(
                f,
                "dropped a live message from node {}: {backlog_mib} MiB of its messages wait already; publish \
                 less, or spread the subscribers over more nodes",
                node.0
            ),
        }
    }
}
