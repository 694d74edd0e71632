//! Tells the cluster with QSERVE that a run serves its topics, so that it is listed while it is
//! full. The withdrawal announces its stop, after which the end of the connection counts against no
//! job. Nothing waits for either, and no refusal is reported.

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

use super::settings::Settings;
use crate::arguments::option_bytes;
use crate::error::Error;
use crate::polling::started;
use crate::transport::{Request, RetryPolicy, Transport, is_temporary};

/// A node holds each request for a shard without a leader, and jobs need the other places.
const BATCH_REQUESTS: usize = 64;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const WITHDRAWAL_PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A topic and its group.
type Served = (Bytes, Option<Bytes>);

/// Returns what leases and events show of this process, followed by `suffix`.
fn worker_name(suffix: &str) -> Bytes {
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
    /// The handlers share one connection.
    pub(crate) fn start(handlers: &[Settings], slots: u32) -> Self {
        let transport = handlers[0].client.transport();
        let topics: Vec<_> = handlers.iter().map(|it| (it.topic.clone(), it.options.group.clone())).collect();
        let announcer = Arc::new(Announcer {
            name: take_name(transport),
            transport: Arc::clone(transport),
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

    /// A stop excuses only the jobs that were fetched with this name.
    pub(super) fn name(&self) -> &Bytes {
        &self.0.name
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let Announcer { transport, name, stopped, .. } = &*self.0;
        stopped.cancel();
        transport.run_names.lock().remove(name);
        transport.spawn(started(Arc::clone(&self.0).withdraw()));
    }
}

/// The topics that a connection may serve.
#[derive(Default)]
struct Announced {
    connection: u64,
    topics: BTreeSet<Served>,
}

struct Announcer {
    transport: Arc<Transport>,
    name: Bytes,
    slots: u32,
    /// Requests are queued under this mutex, so that none follows the withdrawal.
    announced: Mutex<Announced>,
    stopped: CancellationToken,
}

impl Announcer {
    /// Repeats what the cluster refuses for now, until the connection ends or a new run has the
    /// name.
    async fn withdraw(self: Arc<Self>) {
        let Announced { connection, mut topics } = std::mem::take(&mut *self.announced.lock());
        let Transport { state, run_names, .. } = &*self.transport;
        while !topics.is_empty() && state.is_ready() && state.number() == connection {
            let replies: Vec<_> = {
                let names = run_names.lock();
                let unused = std::mem::take(&mut topics).into_iter().filter(|_| !names.contains(&self.name));
                unused.map(|topic| (self.transport.send_once(self.request(&topic, 0)), topic)).collect()
            };
            for (reply, topic) in replies {
                topics.extend(reply.await.is_err_and(|error| is_temporary(&error)).then_some(topic));
            }
            if !topics.is_empty() {
                sleep(WITHDRAWAL_PAUSE).await;
            }
        }
    }

    async fn on_each_connection(&self, topics: &[Served]) {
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

    async fn announce(&self, mut missing: Vec<Served>) {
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
    async fn round(&self, missing: &[Served]) -> Vec<Served> {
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

    fn send(&self, batch: &[Served]) -> Vec<impl Future<Output = Result<Reply, Error>> + use<>> {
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

    fn request(&self, (topic, group): &Served, slots: u32) -> Request {
        let mut args = vec![topic.clone(), self.name.clone(), slots.to_string().into()];
        option_bytes(&mut args, "GROUP", group.clone());
        Request::new("QSERVE", args, RetryPolicy::Never)
    }
}

/// Returns true for a refusal or a missing right.
fn will_last(error: &Error) -> bool {
    matches!(error.code(), Some(Code::Err | Code::NoPerm)) && !error.has_cause(Cause::NodeSessionEnded)
}
