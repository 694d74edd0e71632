//! Executes KEYS as pages of SCAN, so that no page delays a shard for long.
//!
//! A page that is lost is read again, also from another leader, because a cursor holds no state.

use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::REPLY_MAX;
use quorate_protocol::op::{Cursor, Op, Scan};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};

/// The names that all shards have returned so far.
#[derive(Debug, Default)]
pub(super) struct KeyListing {
    names: Vec<Reply>,
    bytes: usize,
}

impl KeyListing {
    pub(super) fn first_page(scan: &Scan, shard: ShardId) -> Work {
        let cursor = Cursor { shard: shard.0, hash: 0 }.number(FeatureLevel::FLOOR);
        Work::Op(Op::Scan(Scan { cursor, ..scan.clone() }))
    }

    /// Takes the reply to `work`. Returns the result of the shard after its last page. Otherwise
    /// turns `work` into the request for the next page.
    pub(super) fn add_page(&mut self, shard: ShardId, work: &mut Work, mut reply: Reply) -> Option<Reply> {
        let (Work::Op(Op::Scan(scan)), Reply::Array(page)) = (work, &mut reply) else { return Some(reply) };
        self.bytes += page.last().map_or(0, Reply::weight);
        let [Reply::Bulk(cursor), Reply::Array(names)] = &mut page[..] else { return Some(reply) };
        if self.bytes > REPLY_MAX {
            let text = format!("the reply would exceed {REPLY_MAX} bytes; use SCAN with MATCH, or FLUSHDB");
            return Some(Reply::error(Code::TooBig, text));
        }
        self.names.append(names);
        let next = core::str::from_utf8(cursor).ok().and_then(|digits| digits.parse().ok());
        let Some(next) = next.filter(|next| Cursor::read(*next).is_some_and(|at| at.shard == shard.0)) else {
            return Some(Reply::OK);
        };
        scan.cursor = next;
        None
    }

    /// `outcome` combines the results of the shards.
    pub(super) fn finish(self, outcome: Reply) -> Reply {
        if outcome == Reply::OK { Reply::Array(self.names) } else { outcome }
    }
}
