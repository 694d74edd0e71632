//! Tells the cluster with QSERVE that a run serves its topics, so that it is listed while it is
//! full. No job depends on this, so nothing waits for it, and no refusal is reported.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::WORKER_NAME_MAX;
use quorate_protocol::op::cut_text;
use quorate_protocol::reply::{Code, Reply};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::arguments::option_bytes;
use crate::client::Client;
use crate::error::Error;
use crate::transport::{Request, RetryPolicy, Transport};

/// A node holds each request for a shard without a leader, and jobs need the other places.
const BATCH_REQUESTS: usize = 64;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Returns what leases and events show of this process, followed by `suffix`.
pub(crate) fn worker_name(suffix: &str) -> Bytes {
    let end = format!(":{}{suffix}", std::process::id());
    let host = Bytes::from(gethostname::gethostname().to_string_lossy().into_owned());
    [&cut_text(&host, WORKER_NAME_MAX - end.len())[..], end.as_bytes()].concat().into()
}

/// Returns a name that no other run has on the connection, because one name means shared slots.
fn take_name(transport: &Transport) -> Bytes {
    let mut names = transport.run_names.lock();
    let (mut name, mut number) = (worker_name(""), 1);
    while !names.insert(name.clone()) {
        number += 1;
        name = worker_name(&format!("#{number}"));
    }
    name
}

/// The announcement of one run on one connection. Dropping it withdraws the announcement.
pub(crate) struct Presence(Arc<Announcer>);

impl Presence {
    pub(crate) fn start(client: &Client, topics: Vec<Bytes>, group: Option<Bytes>, slots: u32) -> Self {
        let transport = client.transport();
        let announcer = Arc::new(Announcer {
            name: take_name(transport),
            transport: Arc::clone(transport),
            group,
            slots,
            announced: Mutex::default(),
            stopped: CancellationToken::new(),
        });
        let running = Arc::clone(&announcer);
        transport.spawn(async move {
            running.stopped.run_until_cancelled(running.on_each_connection(&topics)).await;
        });
        Self(announcer)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let Announcer { transport, name, announced, stopped, .. } = &*self.0;
        stopped.cancel();
        let announced = announced.lock();
        if transport.state.is_ready() && transport.state.number() == announced.connection {
            for topic in &announced.topics {
                drop(transport.send_once(self.0.request(topic, 0)));
            }
        }
        transport.run_names.lock().remove(name);
    }
}

/// The topics that a connection may serve.
#[derive(Default)]
struct Announced {
    connection: u64,
    topics: BTreeSet<Bytes>,
}

struct Announcer {
    transport: Arc<Transport>,
    name: Bytes,
    group: Option<Bytes>,
    slots: u32,
    /// Requests are queued under this mutex, so that none follows the withdrawal.
    announced: Mutex<Announced>,
    stopped: CancellationToken,
}

impl Announcer {
    async fn on_each_connection(&self, topics: &[Bytes]) {
        let state = &self.transport.state;
        let mut connection = state.reconnected(0).await;
        loop {
            *self.announced.lock() = Announced { connection, topics: BTreeSet::new() };
            let announce = async {
                self.announce(topics.to_vec()).await;
                pending().await
            };
            connection = tokio::select! {
                biased;
                next = state.reconnected(connection) => next,
                never = announce => never,
            };
        }
    }

    async fn announce(&self, mut missing: Vec<Bytes>) {
        let mut pause = FIRST_PAUSE;
        loop {
            missing = self.round(&missing).await;
            if missing.is_empty() {
                return;
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Sends one request first, and then batches. Returns the topics that are worth another round.
    async fn round(&self, missing: &[Bytes]) -> Vec<Bytes> {
        let mut refused = Vec::new();
        let (first, others) = missing.split_at(missing.len().min(1));
        for batch in std::iter::once(first).chain(others.chunks(BATCH_REQUESTS)) {
            for (topic, reply) in batch.iter().zip(self.send(batch)) {
                match reply.await {
                    Ok(_) => {}
                    Err(error) if will_last(&error) => {
                        self.announced.lock().topics.remove(topic);
                        return Vec::new();
                    }
                    // The next connection begins anew.
                    Err(Error::Lost(_)) => return Vec::new(),
                    Err(_) => refused.push(topic.clone()),
                }
            }
        }
        refused
    }

    fn send(&self, batch: &[Bytes]) -> Vec<impl Future<Output = Result<Reply, Error>> + use<>> {
        let mut announced = self.announced.lock();
        let mut replies = Vec::new();
        if !self.stopped.is_cancelled() {
            for topic in batch {
                announced.topics.insert(topic.clone());
                replies.push(self.transport.send_once(self.request(topic, self.slots)));
            }
        }
        replies
    }

    fn request(&self, topic: &Bytes, slots: u32) -> Request {
        let mut args = vec![topic.clone(), self.name.clone(), slots.to_string().into()];
        option_bytes(&mut args, "GROUP", self.group.clone());
        Request::new("QSERVE", args, RetryPolicy::Never)
    }
}

/// Returns true for a refusal or a missing right.
fn will_last(error: &Error) -> bool {
    matches!(error.code(), Some(Code::Err | Code::NoPerm)) && !error.has_cause(Cause::NodeSessionEnded)
}
