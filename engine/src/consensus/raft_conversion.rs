//! Converts messages and log entries to and from the `raft` crate's types.

use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::peer::{RaftEntry, RaftMessage};
use raft::eraftpb::{Entry as RawEntry, EntryType, Message, MessageType};

use crate::collections::compact_bytes::compact_bytes;
use crate::journal::{COMMANDS, CONFIGURATION, Entry};

/// Returns the ID of a replica in the `raft` crate. It has the node in the low 32 bits, and the
/// incarnation (the number of the replica on this node) in the high ones.
pub(super) fn raw_id(replica: Replica) -> u64 {
    assert!(replica.node.0 < 1 << 32, "limits.rs limits node IDs to 32 bits");
    replica.node.0 | u64::from(replica.incarnation) << 32
}

pub(super) fn replica_of(raw: u64) -> Replica {
    let incarnation = u32::try_from(raw >> 32).expect("32 bits remain");
    Replica { node: NodeId(raw & u64::from(u32::MAX)), incarnation }
}

/// Converts a log entry to the type of the `raft` crate.
///
/// A change of replicas has two encodings. The `raft` crate needs its own one in the field `data`,
/// but reads it only when the change is proposed. In the log and between nodes, the encoding of
/// this project is used. It is stored in the field `context`, which the crate does not interpret.
pub(super) fn to_raw_entry(entry: &Entry) -> RawEntry {
    let mut raw = RawEntry::default();
    if entry.kind == COMMANDS {
        raw.set_entry_type(EntryType::EntryNormal);
        raw.data = entry.data.clone();
    } else {
        raw.set_entry_type(EntryType::EntryConfChangeV2);
        raw.context = entry.data.clone();
    }
    raw.term = entry.term;
    raw.index = entry.index;
    raw
}

pub(super) fn from_raw_entry(shard: ShardId, raw: &RawEntry) -> Entry {
    let (kind, data) = if is_change(raw) { (CONFIGURATION, &raw.context) } else { (COMMANDS, &raw.data) };
    Entry { shard, term: raw.term, index: raw.index, kind, data: data.clone() }
}

pub(super) fn is_change(raw: &RawEntry) -> bool {
    raw.get_entry_type() != EntryType::EntryNormal
}

/// The kind of the Raft message with which a leader offers a snapshot to a follower.
pub const SNAPSHOT: u8 = RaftMessage::SNAPSHOT;

/// The kinds of Raft messages between nodes, by number. Numbers are never reused.
const KINDS: [(u8, MessageType); 10] = [
    (RaftMessage::APPEND, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgRequestVote),
    (4, MessageType::MsgRequestVoteResponse),
    (5, MessageType::MsgHeartbeat),
    (6, MessageType::MsgHeartbeatResponse),
    (7, MessageType::MsgTimeoutNow),
    (8, MessageType::MsgRequestPreVote),
    (9, MessageType::MsgRequestPreVoteResponse),
    (SNAPSHOT, MessageType::MsgSnapshot),
];

/// Returns true if only a leader sends messages of this kind.
#[must_use]
pub fn is_of_leader(kind: u8) -> bool {
    [1, 5, SNAPSHOT].contains(&kind)
}

/// Returns true if the message tells the leader that a follower has stored entries.
pub(super) fn is_acknowledgement(message: &RaftMessage) -> bool {
    message.kind == 2 && !message.reject
}

/// Returns true if a message of this kind responds to an append or a heartbeat.
pub(super) fn is_answer(kind: u8) -> bool {
    [2, 6].contains(&kind)
}

/// Returns true if a message of this kind responds to a heartbeat.
#[must_use]
pub fn is_heartbeat_answer(kind: u8) -> bool {
    kind == 6
}

pub(super) fn to_raw(message: RaftMessage) -> Option<Message> {
    let (_, kind) = *KINDS.iter().find(|(number, _)| *number == message.kind)?;
    let mut raw = Message::default();
    raw.set_msg_type(kind);
    raw.from = raw_id(message.from);
    raw.to = raw_id(message.to);
    raw.term = message.term;
    raw.log_term = message.log_term;
    raw.index = message.index;
    raw.commit = message.commit;
    raw.commit_term = message.commit_term;
    raw.reject = message.reject;
    raw.reject_hint = message.reject_hint;
    raw.request_snapshot = message.request_snapshot;
    raw.context = message.context;
    for entry in message.entries {
        let RaftEntry { term, index, kind, data } = entry;
        // A small entry would keep its whole frame in memory, with the entries of other shards.
        let data = compact_bytes(data);
        raw.entries.push(to_raw_entry(&Entry { shard: message.shard, term, index, kind, data }));
    }
    Some(raw)
}

pub(super) fn from_raw(shard: ShardId, raw: Message) -> Option<RaftMessage> {
    let (kind, _) = *KINDS.iter().find(|(_, kind)| *kind == raw.get_msg_type())?;
    let entries = raw.entries.iter().map(|entry| {
        let Entry { term, index, kind, data, .. } = from_raw_entry(shard, entry);
        RaftEntry { term, index, kind, data }
    });
    // A message of kind `SNAPSHOT` only offers a snapshot. It contains the index and term of the
    // snapshot, and the receiver fetches the file separately.
    let offered = raw.get_snapshot().get_metadata();
    let at = if kind == SNAPSHOT { (offered.index, offered.term) } else { (raw.index, raw.log_term) };
    Some(RaftMessage {
        shard,
        kind,
        from: replica_of(raw.from),
        to: replica_of(raw.to),
        term: raw.term,
        log_term: at.1,
        index: at.0,
        commit: raw.commit,
        commit_term: raw.commit_term,
        reject: raw.reject,
        reject_hint: raw.reject_hint,
        request_snapshot: raw.request_snapshot,
        extra_lockout_us: 0,
        entries: entries.collect(),
        context: raw.context,
        sent: 0,
    })
}
