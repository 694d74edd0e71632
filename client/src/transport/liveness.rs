//! Decides when the client must leave a node whose connection is still open.
//!
//! To leave has a price: jobs run again, and locks of the connection end. So neither a slow link,
//! nor a pause of this process, nor an election, nor a shard that no node serves is a reason.

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;
use quorate_security::Dialer;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::dial::Socket;
use super::multiplexer::{CONFIRM_AFTER, Multiplexer};
use super::request::{Request, RetryPolicy};
use super::subscribers::Subscribers;

/// An upload that is slower counts as a dead connection.
const UPLOAD_MIN_BYTES_PER_SECOND: usize = 16 << 10;
/// The time for a reply is counted in steps, so that a pause of this process uses up only one.
const STEPS: u32 = 4;
/// A probe for a shard needs a write, which may take longer than `Options::silence`.
const PROBE_WITHIN_MIN: Duration = Duration::from_secs(3);

/// Watches one connection.
pub(super) struct Liveness<'a> {
    pub(super) multiplexer: &'a Multiplexer,
    pub(super) dialer: &'a Dialer,
    pub(super) address: &'a str,
    pub(super) silence: Duration,
    /// True if bytes have arrived since `silent` last looked.
    pub(super) has_received: &'a AtomicBool,
    /// The addresses that did not answer their last probe.
    pub(super) unreachable: &'a Mutex<BTreeSet<String>>,
}

impl Liveness<'_> {
    /// Returns when the node has sent nothing for `Options::silence`, not even a reply to PING.
    pub(super) async fn silent(&self) -> io::Error {
        loop {
            sleep(self.silence / 2).await;
            if self.has_received.swap(false, Ordering::Relaxed) {
                continue;
            }
            let mut ping = pin!(self.ask("PING"));
            loop {
                tokio::select! {
                    biased;
                    _ = &mut ping => break,
                    () = self.wait_for_reply() => {}
                }
                // The reply may be behind a large one.
                if !self.has_received.swap(false, Ordering::Relaxed) {
                    return io::Error::other(format!("the node sent nothing for {:?}", self.silence));
                }
            }
        }
    }

    async fn wait_for_reply(&self) {
        for _ in 0..STEPS {
            sleep(self.silence / 2 / STEPS).await;
        }
        // The PING may be behind a large request, whose progress the buffers on the way hide.
        let upload_seconds = self.multiplexer.unanswered_bytes() / UPLOAD_MIN_BYTES_PER_SECOND;
        if upload_seconds > 0 && !self.has_received.load(Ordering::Relaxed) {
            let while_node_runs = async {
                while self.probe(self.address).await.is_some() {
                    sleep(self.silence).await;
                }
            };
            let _ = timeout(Duration::from_secs(upload_seconds as u64), while_node_runs).await;
        }
    }

    /// Returns when requests or subscriptions need a leader that the node lacks, while another node
    /// serves clients. The node itself would hold each wait for 10 s, and keep the connection open.
    pub(super) async fn cut_off(&self, addresses: &[String], subscribers: &Subscribers) -> io::Error {
        for other in addresses.iter().filter(|other| *other != self.address).cycle() {
            sleep(self.silence / 3).await;
            let needs_leader = self.multiplexer.take_need_for_leader() || subscribers.has_subscriptions();
            if needs_leader
                && self.lacks_leader().await
                && self.probe(other).await.is_some_and(|ready| serves(&ready))
            {
                // After an election, one node learns of the leader before the other.
                sleep(self.silence / 3).await;
                if self.lacks_leader().await {
                    return io::Error::other(format!("the node reaches no leader, but {other} does"));
                }
            }
        }
        std::future::pending().await
    }

    /// Returns when the node refuses a client session in one of the `suspected` shards, while
    /// another node opens one. READY says nothing about shards other than 0.
    pub(super) async fn refuses_shard(
        &self,
        addresses: &[String],
        mut suspected: mpsc::Receiver<ShardId>,
    ) -> io::Error {
        // A single address may stand for several nodes.
        for other in addresses.iter().filter(|other| *other != self.address || addresses.len() == 1).cycle() {
            let Some(shard) = suspected.recv().await else { break };
            let is_served = self.serves_shard(other, shard).await.is_some();
            sleep(CONFIRM_AFTER).await;
            if !is_served {
                continue;
            }
            if self.lacks_leader().await {
                return io::Error::other(format!("the node reaches no leader, but {other} does"));
            }
            let Some(reply) = self.ask_session(open_words(shard)).await else { continue };
            if let Some(failure) = reply.failure() {
                return io::Error::other(format!("the node cannot open a client session: {failure}"));
            }
            if let Some(words) = close_words(&reply) {
                self.ask_session(words).await;
            }
        }
        std::future::pending().await
    }

    /// Returns `Some` if the node is ready, and opens a session in the shard.
    async fn serves_shard(&self, address: &str, shard: ShardId) -> Option<()> {
        let limit = self.silence.max(PROBE_WITHIN_MIN);
        let (mut socket, ready) = self.visit(address, limit).await?;
        if !serves(&ready) {
            return None;
        }
        let opened = timeout(limit, socket.call(open_words(shard))).await.ok()?.ok()?;
        // If this fails, the session ends after its timeout.
        let _ = timeout(limit, socket.call(close_words(&opened)?)).await;
        Some(())
    }

    async fn ask_session(&self, words: Vec<Bytes>) -> Option<Reply> {
        self.multiplexer.send_once(Request::of_words(words, RetryPolicy::Never)).await.ok()
    }

    /// A node that stops is not ready either, but it closes its connections by itself.
    async fn lacks_leader(&self) -> bool {
        matches!(self.ask("READY").await, Some(Reply::Error(failure)) if failure.cause() == Some(Cause::NoLeader))
    }

    async fn ask(&self, verb: &str) -> Option<Reply> {
        self.multiplexer.send_once(Request::new(verb, Vec::new(), RetryPolicy::Never)).await.ok()
    }

    /// Returns the reply to READY on a new connection.
    async fn probe(&self, address: &str) -> Option<Reply> {
        self.visit(address, self.silence).await.map(|(_, ready)| ready)
    }

    /// Returns a new connection, and its reply to READY.
    async fn visit(&self, address: &str, limit: Duration) -> Option<(Socket, Reply)> {
        let visit = async {
            let mut socket = Socket::open(self.dialer, address, 0, limit).await.ok()?;
            let ready = timeout(limit, socket.call(vec!["READY".into()])).await.ok()?.ok()?;
            Some((socket, ready))
        };
        let visited = visit.await;
        if visited.is_some() {
            self.unreachable.lock().remove(address);
        } else {
            self.unreachable.lock().insert(address.to_owned());
        }
        visited
    }
}

/// Takes the reply to READY. Each node that has used a lost shard says that it has no session,
/// although it serves the other shards.
fn serves(ready: &Reply) -> bool {
    ready.failure().is_none_or(|failure| failure.text.starts_with("not ready: this node has no session"))
}

fn open_words(shard: ShardId) -> Vec<Bytes> {
    vec!["SESSION".into(), "OPEN".into(), shard.0.to_string().into()]
}

/// Takes the reply to SESSION OPEN. Returns `None` if that has failed.
fn close_words(opened: &Reply) -> Option<Vec<Bytes>> {
    let Reply::Array(values) = opened else { return None };
    let Some(Reply::Int(id)) = values.first() else { return None };
    Some(vec!["SESSION".into(), "CLOSE".into(), id.to_string().into()])
}
