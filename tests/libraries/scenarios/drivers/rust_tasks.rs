//! The activities of the client `rust-tasks`, which submits and runs its jobs with tasks.

use std::future::pending;
use std::time::Duration;

use quorate_client::tasks::{
    BoxError, Postpone, Schedule, Submit, Task, TaskClient, TaskError, TaskJob, TaskWorker,
};
use quorate_client::{Error, Set};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::rust_flows::{flow, obey, task};
use crate::rust_tables::{HOUR, time_of};
use crate::{Activity, LEASE, millis, number};

#[derive(Serialize, Deserialize)]
struct Order<Number> {
    order: Number,
}

impl Activity {
    pub(crate) async fn with_task(&self, command: &str, arguments: &[String]) -> Result<(), Error> {
        let result = match (command, arguments) {
            ("publish", []) => self.submit_numbers().await,
            ("put", [body]) => self.submit(body.as_str().into()).await,
            ("work", []) => self.run(self.task().worker(work).concurrency(4).lease(LEASE)).await,
            ("handle", [handlers, lease, limit]) => {
                let lease = millis(lease);
                let worker = self.task().worker(move |job, body| act(job, body, lease)).lease(lease);
                self.run(limited(worker, limit).concurrency(handlers.parse().expect("a number"))).await
            }
            ("obey", [lease, limit]) => {
                self.run(limited(self.task().worker(obey), limit).lease(millis(lease))).await
            }
            ("flow", []) => self.run(self.task().worker(flow)).await,
            ("ask", [body]) => self.ask_for_result(body).await,
            ("order", [name, script]) => self.order(name, script).await,
            ("steer", [name, verb]) => self.steer(name, verb).await,
            ("attempt", [call, value, _]) => return self.report_verdict(self.submit_with(call, value).await),
            ("serve", [version, ms]) => self.serve_with_schedule(version == "old", millis(ms)).await,
            _ => return self.without_task(command, arguments).await,
        };
        result.map_err(client_error)
    }

    fn task<B, R>(&self) -> TaskClient<B, R> {
        self.client.task(&task(self.name.clone()))
    }

    fn untyped_task(&self) -> TaskClient<Value, Value> {
        self.task()
    }

    async fn run<B>(&self, worker: TaskWorker<B>) -> Result<(), TaskError> {
        worker.run_until(self.stopped()).await
    }

    async fn submit(&self, body: Value) -> Result<(), TaskError> {
        self.untyped_task().submit(&body, Submit::default()).await?;
        println!("published {} {body}", self.name);
        Ok(())
    }

    async fn submit_numbers(&self) -> Result<(), TaskError> {
        let mut body = 0;
        while self.goes_on().await {
            body += 1;
            self.submit(body.into()).await?;
        }
        Ok(())
    }

    async fn ask_for_result(&self, body: &str) -> Result<(), TaskError> {
        let topic = &self.name;
        let handle = self.untyped_task().submit(&body.into(), Submit::default()).await?;
        println!("submitted {topic} {}", handle.id());
        match handle.result().await {
            Ok(_) => println!("answer {topic} result"),
            Err(TaskError::JobFailed { reason, .. }) => println!("answer {topic} failed {reason}"),
            Err(TaskError::JobGone { .. }) => println!("answer {topic} gone"),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn order(&self, name: &str, script: &str) -> Result<(), TaskError> {
        let handle = self.untyped_task().submit(&script.parse().expect("JSON"), Submit::named(name)).await?;
        println!("ordered {} {} {}", self.name, handle.id(), u8::from(handle.is_duplicate()));
        Ok(())
    }

    async fn steer(&self, name: &str, verb: &str) -> Result<(), TaskError> {
        let handle = self.untyped_task().find_job(name).await?.expect("a job with this name");
        let mut words = vec![format!("{:?}", handle.state().await?)];
        words.extend(handle.history().collect().await?.iter().map(|event| format!("{:?}", event.outcome)));
        match verb {
            "retry" => _ = handle.retry().await?,
            "cancel" => _ = handle.cancel().await?,
            _ => {}
        }
        println!("steered {} {} {}", self.name, handle.id(), words.join(" ").to_lowercase());
        Ok(())
    }

    /// Returns `None` if a task has no such option, or its type no such value.
    async fn submit_with(&self, call: &str, value: &str) -> Option<Result<(), Error>> {
        let mut keep = HOUR;
        let mut options = Submit::default();
        match call {
            "delay" => options = options.delay(time_of(value)?),
            "message_ttl" => options = options.ttl(time_of(value)?),
            "priority" => options = options.priority(value.parse().ok()?),
            "result_ttl" => keep = time_of(value)?,
            _ => return None,
        }
        let task = Task::<Value, Value>::with_topic(&self.name, keep);
        Some(self.client.task(&task).submit(&Value::Null, options).await.map(drop).map_err(client_error))
    }

    async fn serve_with_schedule(&self, is_old: bool, period: Duration) -> Result<(), TaskError> {
        let clock = self.client.task(&task(format!("{}:clock", self.name)));
        let clock = clock.worker(ring).schedule(Schedule::every("clock", period), &());
        let grace = Duration::from_millis(500);
        let orders = async {
            if is_old {
                self.run(self.task().worker(serve_old).concurrency(4).grace(grace)).await
            } else {
                self.run(self.task().worker(serve_new).concurrency(4).grace(grace)).await
            }
        };
        tokio::try_join!(self.run(clock), orders).map(drop)
    }
}

fn client_error(error: TaskError) -> Error {
    match error {
        TaskError::Client(error) => error,
        error => Error::Usage(error.to_string()),
    }
}

fn limited<B>(worker: TaskWorker<B>, limit_ms: &str) -> TaskWorker<B> {
    if limit_ms == "0" { worker } else { worker.time_limit(millis(limit_ms)) }
}

fn count_as_done(job: &TaskJob, what: impl std::fmt::Display) {
    job.transaction(|tx| tx.incr(format!("{}:done:{what}", job.topic()), 1));
}

async fn work(job: TaskJob, body: u64) -> Result<(), BoxError> {
    println!("worked {} {body}", job.topic());
    count_as_done(&job, body);
    Ok(())
}

async fn act(job: TaskJob, body: String, lease: Duration) -> Result<(), BoxError> {
    let topic = job.topic();
    println!("began {topic} {body} {} {} {}", job.attempt(), job.failures(), u8::from(job.is_last_attempt()));
    count_as_done(&job, &body);
    match body.split('-').next().unwrap_or_default() {
        "nap" => tokio::time::sleep(Duration::from_millis(300)).await,
        "crash" => {
            tokio::time::sleep(Duration::from_millis(100)).await;
            std::process::exit(9);
        }
        "block" => std::thread::sleep(2 * lease),
        "hang" => pending().await,
        "add" => {
            job.lock(format!("{topic}:lock")).await?;
            let key = format!("{topic}:sum");
            let sum = job.client().get(key.clone()).await?.map_or(0, |sum| number(&sum));
            job.transaction(|tx| tx.set(key, (sum + 1).to_string(), Set::default()));
        }
        "forward" => {
            let next: Task<String> = task(format!("{topic}:next"));
            job.transaction(|tx| tx.submit(&next, &body, Submit::default()));
        }
        "postpone" if job.attempt() < 7 => return Err(Postpone::by(Duration::from_millis(10)).into()),
        "postpone" if job.attempt() == 7 => return Err("a failure that the scenario asks for".into()),
        _ => {}
    }
    Ok(())
}

async fn serve_old(job: TaskJob, Order { order }: Order<u64>) -> Result<(), BoxError> {
    count_as_done(&job, order);
    if order == 0 {
        println!("hangs {}", job.topic());
        job.over().await;
    }
    Ok(())
}

async fn serve_new(job: TaskJob, Order { order }: Order<Value>) -> Result<(), BoxError> {
    count_as_done(&job, order.to_string().trim_matches('"'));
    Ok(())
}

async fn ring(job: TaskJob, (): ()) -> Result<(), BoxError> {
    count_as_done(&job, job.id());
    Ok(())
}
