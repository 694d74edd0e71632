//! Tests of snapshot transfers with a slow disk, and of transfers that are cancelled.

use super::*;
use alloc::string::ToString;
use quorate_protocol::id::{Boot, ClusterId, Identity, Replica, ShardId};
use quorate_protocol::limits::IN_FLIGHT_MAX;
use quorate_protocol::peer::RaftMessage;

use crate::capacity::usage::MemoryLimit;
use crate::consensus::SNAPSHOT;
use crate::deliberate_bugs::ActiveBug;
use crate::journal::{Configuration, HardState, Meta};
use crate::shard::ReplicaConfig;
use crate::snapshot::Writer;
use crate::state::State;

const SHARD: ShardId = ShardId(3);
const LEADER: Replica = Replica { node: NodeId(1), incarnation: 0 };
const ME: Replica = Replica { node: NodeId(2), incarnation: 1 };

fn meta() -> Meta {
    Meta {
        cluster: ClusterId(1),
        node: ME.node,
        identity: Identity(1),
        boot: Boot(1),
        shards: 4,
        founders: alloc::vec![(LEADER.node, "a:1".to_string()), (ME.node, "b:1".to_string())],
    }
}

fn follower() -> Shard {
    let replica_config = ReplicaConfig {
        load_counter: crate::snapshot::LoadCounter::default(),
        seed: 1,
        shard: SHARD,
        rank: 1,
        window_bytes: 1 << 20,
        message_memory: 1 << 20,
        memory_limit: MemoryLimit::default(),
        log_memory: 1 << 20,
        in_flight_max: IN_FLIGHT_MAX,
        quorum_reads: false,
        bug: ActiveBug::default(),
    };
    let hard = HardState { term: 1, vote: LEADER };
    Shard::bootstrap(
        0,
        replica_config,
        ME.incarnation,
        hard,
        Configuration::founding(alloc::vec![LEADER], Vec::new()),
        &meta(),
    )
}

fn offer(index: Index) -> RaftMessage {
    RaftMessage {
        shard: SHARD,
        kind: SNAPSHOT,
        from: LEADER,
        to: ME,
        term: 1,
        log_term: 1,
        index,
        commit: 0,
        commit_term: 0,
        reject: false,
        reject_hint: 0,
        request_snapshot: 0,
        extra_lockout_us: 0,
        entries: Vec::new(),
        context: Bytes::new(),
        sent: 0,
    }
}

/// Returns the file of a snapshot whose last log entry has this index.
fn file(index: Index) -> Bytes {
    let mut state = State::new(SHARD, &meta());
    let conf = Configuration::founding(alloc::vec![LEADER, ME], Vec::new());
    let mut writer = Writer::new(Header::new(SHARD, (index, 1), 7, conf), &mut state);
    let mut bytes = Vec::new();
    while let Some((_, slice)) = writer.slice(&mut state) {
        bytes.extend_from_slice(&slice);
    }
    bytes.into()
}

fn receive(shard: &mut Shard, index: Index, offset: u64, bytes: Bytes) {
    shard.receive_piece(
        0,
        &SnapshotPiece { at: SnapshotAt { shard: SHARD, index, of_messages: false, offset }, bytes },
    );
}

/// Lets a replica fetch a whole snapshot. The file operations are not executed yet: they wait until
/// the test calls `background`.
fn fetch(shard: &mut Shard, index: Index) {
    shard.receive(0, offer(index), &meta());
    receive(shard, index, 0, file(index));
    shard.load_rows(0, &mut usize::MAX.clone());
    assert!(!shard.fetches(), "the whole file has arrived");
}

/// Confirms all waiting file operations to the replica, as the server would, and returns them in
/// order.
fn do_all(shard: &mut Shard) -> Vec<Io> {
    let mut done = Vec::new();
    while let Some(ios) = shard.background(&mut UpkeepPace::default()) {
        done.extend(ios);
        shard.background_done(0);
    }
    done
}

#[test]
fn the_sync_of_a_cancelled_snapshot_does_not_confirm_the_next_one() {
    let mut shard = follower();
    fetch(&mut shard, 10);
    assert!(
        shard.background(&mut UpkeepPace::default()).is_some()
            && shard.background(&mut UpkeepPace::default()).is_some()
    );
    shard.background_done(0);
    // The disk is slow: another snapshot arrives while the first one is being synced.
    fetch(&mut shard, 20);
    shard.background_done(0);
    while shard.progress(0, |_| true).is_some() {}
    assert_eq!((shard.applied(), shard.record.snapshot().0), (0, 0), "the second snapshot is not synced");
    let done = do_all(&mut shard);
    assert!(matches!(done.last(), Some(Io::Sync { file: File::Snapshot(SHARD, 20) })), "{done:?}");
    while shard.progress(0, |_| true).is_some() {}
    assert_eq!((shard.applied(), shard.record.snapshot().0), (20, 20));
}

#[test]
fn an_empty_piece_at_the_end_of_a_file_does_not_cancel_the_transfer() {
    let mut shard = follower();
    shard.receive(0, offer(10), &meta());
    let bytes = file(10);
    let end = bytes.len() as u64;
    receive(&mut shard, 10, 0, bytes);
    receive(&mut shard, 10, end, Bytes::new());
    shard.load_rows(0, &mut usize::MAX.clone());
    do_all(&mut shard);
    while shard.progress(0, |_| true).is_some() {}
    assert_eq!(shard.applied(), 10);

    let mut shard = follower();
    shard.receive(0, offer(10), &meta());
    receive(&mut shard, 10, 0, Bytes::new());
    assert!(!shard.fetches(), "the sender no longer has the snapshot");
}
