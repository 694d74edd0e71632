//! Runs one job at a time, and shows how its deliveries have ended.

use std::pin::Pin;
use std::time::Duration;

use quorate_client::tasks::{BoxError, Submit, Task, TaskClient, TaskError, TaskHandle, TaskJob, TaskWorker};
use quorate_client::testing::TestNode;
use quorate_client::{Client, TopicSettings};

use crate::support::{HOUR, Logs, soon, wait_until};

pub(super) static ORDERS: Task<u32, String, String> = Task::new("{shop}orders", HOUR);
pub(super) static PARTS: Task<u32, String, String> = Task::new("{shop}parts", HOUR);
pub(super) const MOMENT: Duration = Duration::from_millis(1);

pub(super) type Job = TaskJob<String>;
pub(super) type Handle = TaskHandle<String, String>;
pub(super) type Handled = Result<String, BoxError>;

pub(super) struct Shop {
    pub(super) node: TestNode,
    pub(super) client: Client,
    pub(super) orders: TaskClient<u32, String, String>,
    pub(super) logs: Logs,
}

impl Shop {
    /// A job becomes a dead letter at its second failure.
    pub(super) async fn start() -> Self {
        Self::on(TestNode::start()).await
    }

    pub(super) async fn on(node: TestNode) -> Self {
        let client = node.client().await;
        let settings = TopicSettings::default().max_deliver(2).backoff([MOMENT]);
        client.set_topic(ORDERS.topic(), settings).await.expect("QSET");
        Self { node, orders: client.task(&ORDERS), client, logs: Logs::capture() }
    }

    pub(super) async fn submit(&self, body: u32) -> Handle {
        self.orders.submit(&body, Submit::default()).await.expect("PUB")
    }

    pub(super) fn worker<F>(&self, handler: impl Fn(Job, u32) -> F + Send + Sync + 'static) -> TaskWorker<u32>
    where
        F: Future<Output = Handled> + Send + 'static,
    {
        self.orders.worker(handler)
    }

    /// Submits a job, and returns what `finish` does.
    pub(super) async fn run(&self, worker: &TaskWorker<u32>, body: u32) -> String {
        self.finish(worker, &self.submit(body).await).await
    }

    /// Returns the outcomes of the job's deliveries, and its result or the reason of its death.
    pub(super) async fn finish(&self, worker: &TaskWorker<u32>, job: &Handle) -> String {
        let mut end = String::new();
        let has_ended = async {
            end = match job.result().await {
                Ok(text) | Err(TaskError::JobFailed { reason: text, .. }) => text,
                Err(error) => panic!("{error}"),
            };
        };
        work_during(worker, Box::pin(has_ended)).await;
        format!("{}: {end}", self.outcomes(job))
    }

    pub(super) fn outcomes(&self, job: &Handle) -> String {
        let span = format!("job{{topic={:?} id={} ", ORDERS.topic(), job.id());
        let logs = self.logs.text();
        let outcomes = logs
            .lines()
            .filter(|line| line.contains(&span))
            .filter_map(|line| line.split_once("the delivery has ended outcome=\"")?.1.split('"').next());
        outcomes.collect::<Vec<_>>().join(" ")
    }

    pub(super) async fn counter(&self, key: &'static str) -> i64 {
        self.client.incr(key, 0).await.expect("INCRBY")
    }

    pub(super) async fn wait_for_count(&self, key: &'static str, count: i64) {
        wait_until(async || self.counter(key).await >= count).await;
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.logs.text().lines().take(40).for_each(|line| eprintln!("{line}"));
        }
    }
}

/// With the box, the worker is compiled once for all tests.
pub(super) async fn work_during(worker: &TaskWorker<u32>, test: Pin<Box<dyn Future<Output = ()> + '_>>) {
    soon(worker.clone().run_until(test)).await.expect("the worker runs");
}

/// A step that counts its commits in a key.
pub(super) async fn count(job: &mut Job, name: &str, key: &'static str) -> Result<(), TaskError> {
    job.step(name, async |step| {
        step.transaction(|tx| tx.incr(key, 1));
        Ok(())
    })
    .await
}

/// A `*` in the pattern stands for any text, and any text may follow the pattern.
#[track_caller]
pub(super) fn assert_like(text: &str, pattern: &str) {
    let mut parts = pattern.split('*');
    let rest = parts.next().and_then(|first| text.strip_prefix(first));
    let rest = rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)));
    assert!(rest.is_some(), "{text:?} is not like {pattern:?}");
}
