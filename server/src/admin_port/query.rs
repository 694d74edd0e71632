//! Sends commands to the engine for one request of the admin port, as a client would.

use std::time::Duration;

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_inspection::Scope;
use quorate_protocol::acl::Access;
use quorate_protocol::command::Command;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::MATCH_WORK;
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::reply::{Code, Reply};
use tokio::time::timeout;

use crate::access::{Caller, CommandName, Identity};
use crate::handoff::inner_connection::InnerConnection;
use crate::shared_state::Shared;

/// Without a majority, a read waits for seconds. The page must show the nodes in the meantime.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1500);
/// An action outlasts an election.
const ACTION_TIMEOUT: Duration = Duration::from_secs(4);

/// A viewer's way to the engine.
pub(super) struct Query<'a> {
    shared: &'a Shared,
    caller: Caller,
}

impl<'a> Query<'a> {
    pub(super) fn new(shared: &'a Shared, caller: Caller) -> Self {
        Self { shared, caller }
    }

    /// The name of the viewer, if it has logged in.
    pub(super) fn user(&self) -> Option<&str> {
        self.caller.identity()?.name()
    }

    /// What the viewer can inspect of the names that match `pattern`.
    pub(super) fn scope(&self, pattern: &[u8]) -> Scope {
        let (wanted, patterns) = (pattern.to_vec(), self.readable_patterns(pattern));
        Scope { wanted, patterns, lacks_patterns: false, has_leader: self.readable_shards() }
    }

    /// For each shard, whether it has a leader. If none has, all count, so that the lists show why.
    pub(super) fn readable_shards(&self) -> Vec<bool> {
        let leaders = Vec::from_iter(self.shared.health.lock().shards.iter().map(|shard| shard.has_leader));
        if leaders.contains(&true) { leaders } else { vec![true; leaders.len()] }
    }

    /// Returns the patterns under which the viewer may look for the names that match `pattern`. No
    /// name matches two of them. If there is none, returns `pattern`, whose refusal says why.
    pub(super) fn readable_patterns(&self, pattern: &[u8]) -> Vec<Vec<u8>> {
        let Some(Identity::User(account, _)) = self.caller.identity() else { return vec![pattern.to_vec()] };
        let prefix = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
        let mut own: Vec<_> = account.rights().patterns(Access::Read).collect();
        let is_covered = own.iter().any(|own| own.covers(prefix, prefix != pattern));
        own.retain(|own| own.text.as_bytes().starts_with(prefix));
        if is_covered || own.is_empty() {
            return vec![pattern.to_vec()];
        }
        own.sort_by_key(|own| (&own.text, !own.is_prefix));
        own.dedup_by(|later, earlier| earlier.covers(later.text.as_bytes(), later.is_prefix));
        own.iter().map(|own| own.to_string().into_bytes()).collect()
    }

    pub(super) fn may_send(&self, words: &[&[u8]]) -> bool {
        !self.caller.lacks_right(&owned(words))
    }

    /// Sends a command that changes data, after a call of `log`. A refusal goes to ACL LOG.
    pub(super) async fn change(&self, words: &[&[u8]], log: impl FnOnce()) -> Reply {
        let op = match self.caller.parse(CommandName::FirstArgument, &owned(words)) {
            Ok(Command::Op(op)) => op,
            Ok(_) => return Reply::error(Code::Err, "this command is not an action"),
            Err(failure) => return Reply::Error(failure.into()),
        };
        log();
        let mut connection = InnerConnection::open(&self.shared.engine_queue, &self.shared.output_queues);
        let reply = timeout(ACTION_TIMEOUT, connection.request(RequestKind::from(op))).await;
        reply.unwrap_or_else(|_| Reply::error(Code::InDoubt, "no leader has answered in time"))
    }

    /// Returns the reply to a read, or an error if the viewer may not send it or no reply comes.
    pub(super) async fn ask(&self, words: &[&[u8]]) -> Reply {
        match self.parse(words) {
            Ok(kind) => self.request(kind).await,
            Err(error) => error,
        }
    }

    /// Returns those of the node's largest topics that match. A viewer with prefixes gets none.
    pub(super) async fn largest_topics(&self, pattern: &[u8]) -> Vec<Reply> {
        let (status, mut work) = (self.ask(&[b"STATUS", b"TOPICS"]).await, MATCH_WORK);
        let topics = rows_of(field(&status, "topics")).iter();
        topics
            .filter(|row| matches_pattern(pattern, bytes_of(field(row, "topic")), &mut work))
            .cloned()
            .collect()
    }

    /// Like `ask`, for the rows that some shards have of a list. The shards are asked one after the
    /// other, so that no turn of an engine gets the work of several.
    pub(super) async fn list(&self, words: &[&[u8]], shards: &[ShardId]) -> Reply {
        let op = match self.parse(words) {
            Ok(RequestKind::Op(op)) => op,
            Ok(_) => return Reply::Array(Vec::new()),
            Err(error) => return error,
        };
        let mut rows = Vec::new();
        for &shard in shards {
            match self.request(RequestKind::ReadShard(shard, op.clone())).await {
                Reply::Array(more) => rows.extend(more),
                error => return error,
            }
        }
        Reply::Array(rows)
    }

    async fn request(&self, kind: RequestKind) -> Reply {
        let mut connection = InnerConnection::open(&self.shared.engine_queue, &self.shared.output_queues);
        let reply = timeout(REPLY_TIMEOUT, connection.request(kind)).await;
        reply.unwrap_or_else(|_| Reply::error(Code::ClusterDown, "no leader has answered in time"))
    }

    fn parse(&self, words: &[&[u8]]) -> Result<RequestKind, Reply> {
        match self.caller.parse_unlogged(&owned(words)).map_err(|failure| Reply::Error(failure.into()))? {
            Command::Op(op) if op.is_read() => Ok(RequestKind::from(op)),
            Command::Node(command) => Ok(RequestKind::Node(command)),
            _ => Err(Reply::error(Code::Err, "this command is not a read")),
        }
    }
}

fn owned(words: &[&[u8]]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

pub(super) fn consumers_of(group: &Reply) -> u64 {
    number_of(field(group, "consumers"))
}

/// Returns a field of a map, or nil.
pub(super) fn field<'a>(map: &'a Reply, name: &str) -> &'a Reply {
    let Reply::Map(pairs) = map else { return &Reply::Nil };
    let pair = pairs.iter().find(|(key, _)| bytes_of(key) == name.as_bytes());
    pair.map_or(&Reply::Nil, |(_, value)| value)
}

/// Returns the elements of an array, or none.
pub(super) fn rows_of(reply: &Reply) -> &[Reply] {
    if let Reply::Array(rows) = reply { rows } else { &[] }
}

/// Returns the bytes of a string, or none.
pub(super) fn bytes_of(reply: &Reply) -> &[u8] {
    if let Reply::Bulk(bytes) = reply { bytes } else { &[] }
}

/// Returns a number that is not negative, or 0.
pub(super) fn number_of(reply: &Reply) -> u64 {
    if let Reply::Int(number) = reply { u64::try_from(*number).unwrap_or(0) } else { 0 }
}

/// Returns true if the messages of a group wait on purpose. An older leader reports only a pause.
pub(super) fn is_held(group: &Reply) -> bool {
    number_of(field(group, "paused")) > 0 || !matches!(bytes_of(field(group, "held_by")), b"" | b"crashes")
}
