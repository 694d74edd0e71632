//! What the commands that describe locks and queues have in common.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::VALUES_MAX;
use quorate_protocol::reply::{Code, Reply};

/// A name and a value in a map.
pub(crate) type Field = (&'static str, Reply);

/// What a read needs beside the part of the state that it describes.
#[derive(Clone, Copy)]
pub struct ReadContext<'a> {
    /// The present shard time.
    pub time: u64,
    pub level: FeatureLevel,
    /// Returns true if the node of a connection still has the session that the connection used.
    pub has_session: &'a dyn Fn(&ConnId) -> bool,
}

impl ReadContext<'_> {
    /// A context in which no session has ended.
    #[cfg(test)]
    pub(crate) fn at(time: u64) -> Self {
        Self { time, level: FeatureLevel::NEWEST, has_session: &|_| true }
    }

    /// The milliseconds since a shard time; nil if it is unknown.
    pub(crate) fn since(&self, time: Option<u64>) -> Reply {
        time.map_or(Reply::Nil, |time| Reply::int(self.time.saturating_sub(time)))
    }

    /// The node of a connection, and its ID in CLIENT LIST. After the end of the session, the node
    /// may have restarted and given this ID to another client, so it is left out.
    pub(crate) fn node_and_client(&self, conn: Option<ConnId>) -> [Field; 2] {
        let client = conn.filter(self.has_session).map(|conn| conn.number());
        [("node", conn.map(|conn| conn.node.0)), ("client", client)]
            .map(|(name, number)| (name, number.map_or(Reply::Nil, Reply::int)))
    }
}

pub(crate) fn map(fields: impl IntoIterator<Item = Field>) -> Reply {
    let pair = |(name, value): Field| (Reply::Bulk(Bytes::from_static(name.as_bytes())), value);
    Reply::Map(fields.into_iter().map(pair).collect())
}

pub(crate) fn count(n: usize) -> Reply {
    Reply::int(n as u64)
}

/// Returns the rows as an array, or an error with `advice` if they are too large for a reply.
pub(crate) fn bounded_list(rows: impl IntoIterator<Item = Reply>, advice: &str) -> Reply {
    let (mut list, mut bytes) = (Vec::new(), 0);
    for row in rows {
        bytes += row.weight();
        if bytes > VALUES_MAX {
            return Reply::error(
                Code::TooBig,
                format!("the reply would exceed {VALUES_MAX} bytes; {advice}"),
            );
        }
        list.push(row);
    }
    Reply::Array(list)
}
