//! Decides whether the cache may answer a read while earlier requests of the connection are
//! unanswered.
//!
//! Invariant: if a connection sends several commands to the same shard, they take effect in the
//! order in which they were sent. So the cache may answer a read early only if each unanswered
//! request reads a single key of another shard. Only the value is read early: if replies must be in
//! order, the reply is still sent after the earlier replies.

use quorate_engine::effect::RequestKind;
use quorate_protocol::limits::SHARDS_MAX;
use quorate_protocol::op::shard_of_key;

const _: () = assert!(SHARDS_MAX < 128, "each shard has a bit");

/// A summary of the requests since the pipeline was last empty.
#[derive(Debug)]
pub(super) struct PipelineOrder {
    shards: u16,
    /// The shards whose keys a read must not take early, with one bit for each shard.
    barred_shards: u128,
}

fn shard_bit(key: &[u8], shards: u16) -> u128 {
    1 << shard_of_key(key, shards).0
}

impl PipelineOrder {
    pub(super) fn new(shards: u16) -> Self {
        Self { shards, barred_shards: 0 }
    }

    pub(super) fn clear(&mut self) {
        self.barred_shards = 0;
    }

    pub(super) fn add(&mut self, kind: &RequestKind) {
        self.barred_shards |= match kind {
            RequestKind::Op(op) | RequestKind::Uncached(op) => {
                op.cacheable_key().map_or(u128::MAX, |key| shard_bit(key, self.shards))
            }
            // The reply to this request is already known, so a later read may overtake it.
            RequestKind::Answered(_) => 0,
            _ => u128::MAX,
        };
    }

    /// Returns true if a read of `key` may be answered before all requests that were added.
    pub(super) fn allows_read(&self, key: &[u8]) -> bool {
        self.barred_shards & shard_bit(key, self.shards) == 0
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_protocol::command::{Command, parse};
    use quorate_protocol::reply::Reply;

    use super::*;

    fn add(order: &mut PipelineOrder, line: &str) {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is an operation") };
        order.add(&RequestKind::from(op));
    }

    #[test]
    fn a_read_may_only_pass_reads_of_other_shards() {
        let other =
            (0..).map(|n| n.to_string()).find(|key| shard_bit(key.as_bytes(), 16) != shard_bit(b"k", 16));
        let other = other.expect("each shard has keys");
        let mut order = PipelineOrder::new(16);
        assert!(order.allows_read(b"k"));
        add(&mut order, &format!("GET {other}"));
        order.add(&RequestKind::Answered(Reply::Nil));
        assert!(order.allows_read(b"k") && !order.allows_read(other.as_bytes()));
        add(&mut order, "GET {k}1");
        assert!(!order.allows_read(b"k"));
        for write in ["SET k v", "MGET a b", "LOCK l OWNER o", "PUB t m"] {
            let mut order = PipelineOrder::new(16);
            add(&mut order, write);
            assert!(!order.allows_read(other.as_bytes()), "{write}");
        }
    }
}
