//! Decides when the client must leave a node whose connection is still open.
//!
//! To leave has a price: jobs run again, and locks of the connection end. So neither a slow link,
//! nor a pause of this process, nor an election is a reason.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_protocol::cause::Cause;
use quorate_protocol::reply::Reply;
use quorate_security::Dialer;
use tokio::time::{sleep, timeout};

use super::dial::Socket;
use super::multiplexer::Multiplexer;
use super::request::{Request, RetryPolicy};
use super::subscribers::Subscribers;

/// An upload that is slower counts as a dead connection.
const UPLOAD_MIN_BYTES_PER_SECOND: usize = 16 << 10;
/// The time for a reply is counted in steps, so that a pause of this process uses up only one.
const STEPS: u32 = 4;

/// Watches one connection.
pub(super) struct Liveness<'a> {
    pub(super) multiplexer: &'a Multiplexer,
    pub(super) dialer: &'a Dialer,
    pub(super) address: &'a str,
    pub(super) silence: Duration,
    /// True if bytes have arrived since `silent` last looked.
    pub(super) has_received: &'a AtomicBool,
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
            if needs_leader && self.lacks_leader().await && self.probe(other).await == Some(Reply::OK) {
                // After an election, one node learns of the leader before the other.
                sleep(self.silence / 3).await;
                if self.lacks_leader().await {
                    return io::Error::other(format!("the node reaches no leader, but {other} does"));
                }
            }
        }
        std::future::pending().await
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
        let mut socket = Socket::open(self.dialer, address, 0, self.silence).await.ok()?;
        timeout(self.silence, socket.call(vec!["READY".into()])).await.ok()?.ok()
    }
}
