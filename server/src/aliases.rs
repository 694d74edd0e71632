//! Names of the first release (`04eefe0`) that programs may still use: fields of replies, a flag
//! and metrics. `--help` and the manual do not show them.
//!
//! That release called a shard a group or a partition, and had a write-back cache.
//!
//! Invariant: the client's node adds the fields when it writes a reply to the client. So they are
//! neither stored nor sent to other nodes, and do not depend on the release of the shard's leader.

use quorate_engine::effect::RequestKind;
use quorate_engine::engine::Counts;
use quorate_protocol::command::NodeCommand;
use quorate_protocol::op::{DEFAULT_GROUP, Op};
use quorate_protocol::reply::Reply;

/// The former name of `check --shard`.
pub(crate) const SHARD_FLAG: &str = "group";

const ALWAYS_ZERO: &str = "Deprecated: always 0";

/// Returns the name, the help text and the value of each former counter.
pub(crate) fn counters() -> [(&'static str, &'static str, u64); 3] {
    ["cache_absorbed", "cache_write_backs", "cache_write_backs_lost"].map(|name| (name, ALWAYS_ZERO, 0))
}

/// Returns the name, the help text and the value of each former gauge.
pub(crate) fn gauges(counts: &Counts) -> [(&'static str, &'static str, u64); 2] {
    [
        ("leader_groups", "Deprecated: use quorate_leader_shards", counts.leads as u64),
        ("cache_dirty_lines", ALWAYS_ZERO, 0),
    ]
}

/// A command whose reply had further fields.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AliasFields {
    Status,
    /// SHARDS and PARTITIONS, which have the same number in binary frames.
    Shards,
    CacheInfo,
    QueueInfo,
}

impl AliasFields {
    /// Returns the fields that the reply to this request needs, if any.
    pub(crate) fn of(request: &RequestKind) -> Option<Self> {
        match request {
            RequestKind::Node(NodeCommand::Status) => Some(Self::Status),
            RequestKind::Node(NodeCommand::Shards) => Some(Self::Shards),
            _ => match request.op()? {
                Op::CacheInfo(_) => Some(Self::CacheInfo),
                Op::QInfo(_) => Some(Self::QueueInfo),
                _ => None,
            },
        }
    }

    /// Adds the fields behind the present ones. An error or nil stays as it is.
    pub(crate) fn add_to(self, reply: &mut Reply) {
        match reply {
            Reply::Array(rows) => {
                for row in rows {
                    self.add_to(row);
                }
            }
            Reply::Map(map) => map.extend(named(self.fields(map))),
            _ => {}
        }
    }

    fn fields(self, map: &[(Reply, Reply)]) -> Vec<(&'static str, Reply)> {
        let zero = |name| (name, Reply::Int(0));
        match self {
            Self::Status => {
                let writeback = named(["absorbed", "flushed", "lost", "dirty"].map(zero).into());
                let groups = rows(map, "shards").map(group_row).collect();
                vec![("writeback", Reply::Map(writeback)), ("groups", Reply::Array(groups))]
            }
            Self::Shards => vec![("partition", field(map, "shard").clone())],
            Self::CacheInfo => vec![("partition", field(map, "shard").clone()), zero("owned")],
            Self::QueueInfo => {
                let default = rows(map, "groups").find(|row| is_text(field(row, "group"), DEFAULT_GROUP));
                let count = |name| default.map_or(zero(name), |row| (name, field(row, name).clone()));
                let counts = ["ready", "delayed", "unacknowledged", "subscriptions", "waiting"].map(count);
                counts.into_iter().chain([zero("leaving")]).collect()
            }
        }
    }
}

/// Converts a row of `shards` in STATUS to a row of `groups`.
fn group_row(shard: &[(Reply, Reply)]) -> Reply {
    let same = ["role", "term", "leader", "commit", "applied", "digest", "snapshot"];
    let mut fields = vec![("group", field(shard, "shard").clone())];
    fields.extend(same.map(|name| (name, field(shard, name).clone())));
    Reply::Map(named(fields))
}

fn named(fields: Vec<(&'static str, Reply)>) -> Vec<(Reply, Reply)> {
    fields.into_iter().map(|(name, value)| (Reply::Bulk(name.into()), value)).collect()
}

fn is_text(reply: &Reply, text: &[u8]) -> bool {
    matches!(reply, Reply::Bulk(bytes) if bytes == text)
}

/// Returns the value of a field; nil if there is no such field.
fn field<'a>(map: &'a [(Reply, Reply)], name: &str) -> &'a Reply {
    map.iter().find(|(key, _)| is_text(key, name.as_bytes())).map_or(&Reply::Nil, |(_, value)| value)
}

/// Returns the maps in a field that is an array.
fn rows<'a>(map: &'a [(Reply, Reply)], name: &str) -> impl Iterator<Item = &'a [(Reply, Reply)]> {
    let rows = if let Reply::Array(rows) = field(map, name) { &rows[..] } else { &[] };
    rows.iter().filter_map(|row| if let Reply::Map(row) = row { Some(&row[..]) } else { None })
}
