//! Tests of writes that affect all keys of a shard, such as FLUSHALL.

use quorate_protocol::cache::LeaseRequest;

use super::*;
use crate::cache::answer_times::RESEND_AFTER_US;
use crate::clock_rates::lengthened;
use crate::shard_time::TICK;

const FAR: u64 = 1000 * TICK;

/// Returns a cache directory in which nodes 1 and 2 have leases, and node 1 caches the key `k`.
fn with_a_cached_key() -> Directory {
    let mut directory = Directory::new(ShardId(1), 3);
    for node in 1..=2 {
        want(&mut directory, 10, NodeId(node));
    }
    assert!(directory.grant(10, NodeId(1), 1, &"k".into(), false).is_some());
    directory.take_messages();
    directory
}

fn want(directory: &mut Directory, now: u64, from: NodeId) {
    let lease = LeaseName { shard: ShardId(1), term: 3, epoch: 0 };
    let want = CacheMessage::LeaseRequest(LeaseRequest { lease, boot: Boot(1), sent: now, watch: false });
    directory.receive(now, FAR, from, want);
}

fn returned(directory: &mut Directory, node: u64, epoch: u64) {
    let lease = LeaseName { shard: ShardId(1), term: 3, epoch };
    directory.receive(20, FAR, NodeId(node), CacheMessage::Returned(lease));
}

#[test]
fn a_write_of_all_keys_waits_until_every_lease_is_returned() {
    let mut directory = with_a_cached_key();
    let write = directory.close_all(20).expect("node 1 has a cached key");
    let messages = directory.take_messages();
    assert!(
        messages.iter().all(|(_, message)| matches!(message, CacheMessage::Flush(_))) && messages.len() == 2
    );
    assert!(directory.grant(20, NodeId(2), 2, &"other".into(), false).is_none(), "all keys are closed");
    want(&mut directory, 20, NodeId(1));
    assert!(
        directory.take_messages().is_empty(),
        "a node gets no lease before it has returned the recalled one"
    );
    directory.tick(20 + RESEND_AFTER_US);
    assert_eq!(directory.take_messages().len(), 2, "both recalls are sent again");
    returned(&mut directory, 1, 1);
    let second = directory.close(20, &["k".into()], NodeId(2), None).expect("node 2 may still have the key");
    assert!(!directory.has_ready());
    returned(&mut directory, 2, 2);
    assert_eq!(directory.take_ready(), [write, second]);
    assert!(directory.holders(20, &"k".into()).is_empty());
    want(&mut directory, 20, NodeId(1));
    assert!(directory.grant(20, NodeId(1), 1, &"other".into(), false).is_none(), "this lease has ended");
    assert!(
        directory.grant(20, NodeId(1), 3, &"other".into(), false).is_none(),
        "the write is not applied yet"
    );
    directory.open_all(20);
    assert!(directory.grant(20, NodeId(1), 3, &"other".into(), false).is_some());
}

#[test]
fn a_write_of_all_keys_waits_no_longer_than_the_leases_last() {
    let mut directory = with_a_cached_key();
    let write = directory.close_all(20).expect("node 1 has a cached key");
    directory.tick(10 + lengthened(FAR - 10));
    assert_eq!(directory.take_ready(), [write]);
}
