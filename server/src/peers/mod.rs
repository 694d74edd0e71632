//! Connections to the other nodes of the cluster: three channels to each node.
//!
//! Each node opens its own channels to every other member: one for Raft frames, one for forwarded
//! client requests (the work channel), and one for snapshots, which is open only while there is
//! something to send. A connection of the work channel is called a link. This module also accepts
//! the channels that other nodes open, checks the identity of these nodes, and handles their
//! requests to join. For each link, the engine receives `LinkUp`, then the frames, then `LinkDown`.
//!
//! Invariants:
//! - There is at most one link for each peer and direction. A newer link replaces the older one.
//!   After the `LinkUp` of the newer link, the engine receives nothing from the older one.
//! - A removed node is refused on every channel. A node with an unexpected data directory is
//!   refused too, because it may have forgotten votes or acknowledged entries. If this node learns
//!   of the removal or of the other directory only after it has accepted the node, it closes the
//!   open channels.
//! - A second process of a node is refused while the first one answers (`clones.rs`).
//! - With a secret, each connection begins with a TLS handshake in which both nodes verify each
//!   other (`peer_tls.rs`).
//! - Each channel has its own connection and queue, and the Raft channel has two (`RaftLane`). So a
//!   heartbeat never waits behind log entries, client requests or a snapshot.
//! - When a queue is full, Raft frames and snapshot frames are dropped, because the nodes repeat
//!   them if necessary. The frames of a link are not repeated. So if the queue of a link is full,
//!   the link is closed.

mod accept;
mod address_book;
mod channels;
mod clones;
mod dial;
mod framing;
mod handshake;
pub mod join;
mod levels;
mod link_output;
pub mod log_throttle;
mod peer_tls;
mod pings;
mod resolver;
mod send_queue;
mod snapshot_reader;
mod state;
mod strangers;
mod stream;
#[cfg(test)]
mod tests;

pub use accept::accept_all;
pub use dial::dial_all;
pub use handshake::LocalNode;
pub use snapshot_reader::read_pieces;
pub use state::{Peers, log_suppressed_warnings};
