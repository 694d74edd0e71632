//! The events of a simulation, and the queue in which they wait for their time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_engine::effect::PageLoad;
use quorate_engine::journal::{File, FilePart};
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::peer::{RaftFrame, SnapshotFrame};

use super::background::PieceReceiver;
use super::client::{ClientMessage, ServerMessage};

/// An event of the simulation. `life` is the value of `Node::life` when the event was scheduled; if
/// the node has crashed or restarted since, the event has no effect.
pub enum Event {
    /// A node takes a turn: its engine handles the inputs that have arrived.
    Turn { node: usize, life: u64 },
    /// A node's disk has completed a sync of the journal (the node's write-ahead log).
    Disk { node: usize, life: u64 },
    /// If a node's journal has written nothing since commit number `commit`, it writes a frontier
    /// record, which confirms that this commit was complete.
    Idle { node: usize, life: u64, commit: u64 },
    /// A node starts.
    Start { node: usize },
    /// A Raft message from another node arrives.
    Raft { from: usize, to: usize, frame: Box<RaftFrame> },
    /// A part of a snapshot, or another message for the transfer of a snapshot, arrives from
    /// another node.
    Snapshot { from: usize, to: usize, frame: Box<SnapshotFrame> },
    /// A node's disk continues its background work, for example writes the next part of a snapshot.
    Background { node: usize, life: u64 },
    /// A node has read a piece of a snapshot file, and sends it to another node or to a client.
    Piece { node: usize, life: u64, to: PieceReceiver, parts: Vec<FilePart> },
    /// A node maps a file with queue messages into memory.
    Map { node: usize, life: u64, file: File },
    /// A node has loaded pages of its message files.
    PagesLoaded { node: usize, life: u64, load: Box<PageLoad> },
    /// A leader has read old log entries from its journal, because a follower needs them.
    LogRead { node: usize, life: u64, shard: ShardId, from: Index },
    /// The next frame arrives at one end of a link, a connection on which a node forwards client
    /// requests to another node.
    LinkArrive { link: u64, end: usize },
    /// One end of a slow link can send more.
    LinkSend { link: u64, end: usize },
    /// The nodes measure their round trips.
    Ping,
    /// A node notices that the other node has closed a link between them, a connection for
    /// forwarded client requests.
    LinkEnd { link: u64, end: usize },
    /// A node opens a link to another node, to forward requests of its clients.
    Dial { from: usize, to: usize, life: u64 },
    /// The node that has opened a link learns that the other node has accepted it, and can now
    /// forward client requests on this link.
    LinkOpened { link: u64, life: u64 },
    /// A message of a client reaches the node to which the client is connected.
    ToServer { conn: u64, message: ServerMessage },
    /// A message of a node reaches a client that is connected to it.
    ToClient { conn: u64, message: ClientMessage },
    /// A client chooses its next action: it connects, disconnects or sends requests.
    ClientStep { client: usize },
    /// A fault begins or ends.
    Fault(Fault),
    /// The simulated operator, who adds and removes nodes, chooses the next action.
    Operator,
    /// The operator restarts a node with another release.
    Upgrade,
    /// The operator notices that the cluster refuses a node because of its release, and upgrades
    /// it.
    Refused { node: usize },
    /// The simulated backup client asks a node to take snapshots.
    RequestSnapshot,
    /// A backup of the cluster begins, or continues with the shards that it does not contain yet.
    Backup,
    /// The simulated administrator changes a user.
    Admin,
    /// A simulated observer sends a read, or gives one up.
    Observer,
    /// The simulated programs continue.
    Programs,
}

/// The future events. Events with the same time keep the order in which they were scheduled.
#[derive(Default)]
pub struct EventQueue {
    heap: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
}

impl EventQueue {
    pub fn push(&mut self, time: u64, event: Event) {
        self.scheduled += 1;
        self.heap.push(Reverse(Scheduled { time, number: self.scheduled, event }));
    }

    /// Returns the next event and its time, unless it is later than `end`.
    pub fn pop_until(&mut self, end: u64) -> Option<(u64, Event)> {
        self.heap.peek().filter(|Reverse(next)| next.time <= end)?;
        self.heap.pop().map(|Reverse(next)| (next.time, next.event))
    }
}

struct Scheduled {
    time: u64,
    number: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.time, self.number).cmp(&(other.time, other.number))
    }
}

/// A step of the fault injection, in which a fault begins or ends.
#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// Begins a new random fault, and schedules the next one.
    Next,
    /// Ends all network partitions.
    Heal,
    /// Ends the period in which messages between nodes are lost, duplicated or late.
    RestoreQuality,
    /// Frees the disk and the memory of this node.
    EndShortage(usize),
    /// Restarts a node with the volume that it has lacked.
    Remount(usize),
    /// Ends the process of a node that an operator has asked to stop. The node had some time to
    /// transfer its leadership.
    Stopped(usize),
    /// Crashes this node as soon as its journal waits for a sync.
    CrashInWrite(usize),
}
