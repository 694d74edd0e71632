//! Sends the FETCHes of one handler, and reads their replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::answer::Answer;
use super::identity::{IDENTITY_HEADER, Identity};
use super::settings::Settings;
use crate::arguments::{flag, millis, option, option_bytes};
use crate::clock::{now, wall_time};
use crate::decode::{Fields, bytes, list, number, optional};
use crate::error::Error;
use crate::message::Message;
use crate::topic_setup::{Retention, is_full};
use crate::transport::{Request, RetryPolicy};

/// After the runtime was blocked, late commits get this time before the next FETCH.
const LATE_COMMIT_PAUSE: Duration = Duration::from_millis(100);
const FULL_NODE_PAUSE: Duration = Duration::from_secs(1);

/// A delivery of FETCH with FULL.
pub(super) struct Fetched {
    pub(super) message: Message,
    pub(super) row: Row,
}

/// The fields of a delivery that only a worker uses.
pub(crate) struct Row {
    pub(crate) name: Option<Bytes>,
    pub(crate) identity: Identity,
    pub(crate) entries: u64,
    pub(crate) is_child: bool,
    pub(crate) retention: Retention,
    /// 1 if the job should run alone, 2 if it must, and otherwise 0.
    pub(super) suspect: u64,
}

impl Fetched {
    fn decode(topic: Bytes, group: Option<Bytes>, reply: Reply) -> Result<Self, Error> {
        let mut fields = Fields::of(reply)?;
        let mut message = Message::take_from(topic, group, &mut fields)?;
        // A handler that passes its headers on must not give two jobs the same idempotency keys.
        let identity = match message.headers.remove(IDENTITY_HEADER).filter(|header| !header.is_empty()) {
            Some(header) => Identity::Child(header),
            None => Identity::Root { salt: number(fields.take("salt"))?, first_id: message.first_id },
        };
        let row = Row {
            identity,
            retention: Retention::take_from(&mut fields),
            name: optional(fields.take("name"), bytes)?,
            entries: optional(fields.take("steps"), number)?.unwrap_or(0),
            is_child: fields.take("parent") != Reply::Nil,
            suspect: optional(fields.take("suspect"), number)?.unwrap_or(0),
        };
        Ok(Self { message, row })
    }
}

#[derive(Clone)]
pub(super) struct Consumer {
    pub(super) settings: Arc<Settings>,
    /// What leases and events show of this process.
    name: Bytes,
    /// The number of the connection that has got CLIENT REMOVALS, or 0.
    told_connection: Arc<AtomicU64>,
    /// Withdraws the FETCH.
    pub(super) stop: CancellationToken,
}

impl Consumer {
    pub(super) fn new(settings: Settings, name: Bytes) -> Self {
        Self {
            settings: settings.into(),
            name,
            told_connection: Arc::default(),
            stop: CancellationToken::new(),
        }
    }

    /// Returns no jobs after an error that may pass.
    pub(super) async fn fetch(self, count: usize, block: Duration) -> Result<Vec<Fetched>, Error> {
        let (Settings { client, topic, options, .. }, stop) = (&*self.settings, &self.stop);
        let group = &options.group;
        let connection = client.connections();
        if self.told_connection.load(Ordering::Relaxed) != connection {
            // After an error, the worker learns of a removal at its next renewal.
            let removals = client.send("CLIENT", vec!["REMOVALS".into(), "ON".into()], RetryPolicy::Never);
            if stop.run_until_cancelled(removals).await.is_some() {
                self.told_connection.store(connection, Ordering::Relaxed);
            }
        }
        if stop.is_cancelled() {
            return Ok(Vec::new());
        }
        let mut args = vec![topic.clone(), "FULL".into(), "ISOLATE".into()];
        option_bytes(&mut args, "GROUP", group.clone());
        option(&mut args, "COUNT", Some(count));
        option(&mut args, "BLOCK", Some(millis(block)));
        option(&mut args, "LEASE", Some(millis(self.settings.lease())));
        option_bytes(&mut args, "WORKER", Some(self.name.clone()));
        flag(&mut args, "DETACHED", options.is_detached);
        // Detached jobs stay leased if their reply is lost, so only a session gets them back.
        let policy = if options.is_detached { RetryPolicy::InSession } else { RetryPolicy::Never };
        let window_full = client.transport().session_window_full();
        let withdrawal = async {
            tokio::select! {
                () = stop.cancelled() => {}
                // Otherwise the client's writes would wait until this FETCH ends.
                () = window_full, if options.is_detached => {}
            }
        };
        let request = Request { wait: block, ..Request::new("FETCH", args, policy) };
        match client.send_until(request, withdrawal).await {
            Ok(reply) => {
                let jobs = optional(reply, |rows| {
                    list(rows, |row| Fetched::decode(topic.clone(), group.clone(), row))
                })?;
                return Ok(jobs.unwrap_or_default());
            }
            Err(_) if stop.is_cancelled() => {}
            Err(error) if is_full(&error) => _ = stop.run_until_cancelled(sleep(FULL_NODE_PAUSE)).await,
            Err(error) => client.transport().outlast(error).await?,
        }
        // The FETCH may have ended with its connection, before the next one has a number.
        self.told_connection.store(0, Ordering::Relaxed);
        Ok(Vec::new())
    }

    /// A handler that blocks the runtime lets its lease end. Its late commit counts only if no
    /// FETCH has taken the job again. So this one ends before the lease, or follows the commit.
    pub(super) async fn fetch_beside_slow_jobs(
        self,
        count: usize,
        block: Duration,
    ) -> Result<Vec<Fetched>, Error> {
        let renewal_interval = self.settings.lease() / 3;
        let called_at = now();
        tokio::task::yield_now().await;
        if now() - called_at > renewal_interval {
            sleep(LATE_COMMIT_PAUSE).await;
        }
        self.fetch(count, block.min(renewal_interval)).await
    }

    pub(super) async fn info(self) -> Option<Reply> {
        self.settings.client.send("QINFO", vec![self.settings.topic.clone()], RetryPolicy::Read).await.ok()
    }

    pub(super) fn give_back(&self, delivery: Message) {
        let client = self.settings.client.clone();
        // After an error, the job returns at the end of its lease.
        self.settings
            .client
            .transport()
            .clean_up(async move { _ = Answer::new(&client, &delivery).release().await });
    }
}

/// Each FETCH that times out costs the cluster writes to its disks. So it waits for about ten
/// minutes, and ends at a whole minute, where those of all workers share these writes.
pub(super) fn idle_block() -> Duration {
    let time = wall_time().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_secs(600) - Duration::new(time.as_secs() % 60, time.subsec_nanos())
}
