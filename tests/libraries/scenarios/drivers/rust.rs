//! The driver of the Rust client for the scenarios. Each activity is a task, and all share a
//! client. `tests/libraries/scenarios/README.md` describes the lines that it reads and writes.
//!
//! The programs of other tests are subcommands, so that the gate links only one.
#![allow(clippy::print_stdout, reason = "the events are the output of this program")]

#[path = "../../apps/program.rs"]
mod app;
#[path = "../../values/relay.rs"]
mod relay;
mod rust_flows;
mod rust_orders;
mod rust_spans;
mod rust_tables;
mod rust_tasks;
#[path = "../../tasks/shop.rs"]
mod shop;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::tasks::BoxError;
use quorate_client::{
    Client, Code, Connector, Error, Job, JobError, KeptLock, Lock, Options, Publish, Set, Transaction,
};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

const TIME_LIMIT: Duration = Duration::from_secs(30);
const LEASE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(30);

struct Activity {
    client: Client,
    /// The key, topic or lock.
    name: String,
    stop: watch::Receiver<bool>,
}

impl Activity {
    async fn perform(self, command: String, arguments: Vec<String>, uses_tasks: bool) {
        let result = if uses_tasks {
            self.with_task(&command, &arguments).await
        } else {
            self.without_task(&command, &arguments).await
        };
        let (kind, error) = match result {
            Ok(()) | Err(Error::Closed) => return,
            Err(error @ Error::InDoubt(_)) => ("in-doubt", error),
            Err(error) if matches!(error.code(), Some(Code::NoAuth | Code::NoPerm)) => ("auth", error),
            Err(error) => ("other", error),
        };
        println!("failed {} {kind} {error}", self.name);
    }

    async fn without_task(&self, command: &str, arguments: &[String]) -> Result<(), Error> {
        match (command, arguments) {
            ("count", []) => self.count().await,
            ("publish", []) => self.publish().await,
            ("work", []) => self.work().await,
            ("contend", []) => self.contend().await,
            ("hold", [ms]) => self.hold(millis(ms)).await,
            ("follow", []) => self.follow().await,
            ("put", [body]) => self.put(body).await,
            ("visit", []) => self.visit().await,
            ("campaign", [address, ms]) => self.campaign(address, millis(ms)).await,
            ("join", [address, ms]) => self.join(address, millis(ms)).await,
            ("handle", [handlers, lease, limit]) => {
                self.handle(handlers.parse().expect("a number"), millis(lease), millis(limit)).await
            }
            ("obey", [lease, limit]) => self.obey(millis(lease), millis(limit)).await,
            ("ask", [body]) => self.ask(body).await,
            ("attempt", [call, value, unit]) => self.attempt(call, value, unit).await,
            ("serve", [version, _]) => self.serve(version == "old").await,
            _ => Err(Error::Usage(format!("unknown command: {command} {arguments:?}"))),
        }
    }

    async fn goes_on(&self) -> bool {
        tokio::time::sleep(PAUSE).await;
        !*self.stop.borrow()
    }

    async fn stopped(&self) {
        let _ = self.stop.clone().wait_for(|&stop| stop).await;
    }

    async fn count(&self) -> Result<(), Error> {
        while self.goes_on().await {
            let value = self.client.incr(self.name.clone(), 1).await?;
            println!("counted {} {value}", self.name);
        }
        Ok(())
    }

    async fn publish(&self) -> Result<(), Error> {
        let mut body = 0;
        while self.goes_on().await {
            body += 1;
            self.put(&body.to_string()).await?;
        }
        Ok(())
    }

    async fn work(&self) -> Result<(), Error> {
        let worker = self.client.worker(self.name.clone()).concurrency(4).lease(LEASE);
        let handler = |job: Job| async move {
            let (topic, body) = (str::from_utf8(&job.topic)?, number(&job.body));
            println!("worked {topic} {body}");
            Ok(job.transaction().incr(format!("{topic}:done:{body}"), 1))
        };
        worker.run_until(self.stopped(), handler).await
    }

    /// Returns `None` if the lock is lost at once, or was not granted in time.
    async fn acquire(&self, ttl: Duration) -> Result<Option<KeptLock>, Error> {
        self.client.lock(self.name.clone(), Lock::default().ttl(ttl).wait(TIME_LIMIT)).await
    }

    async fn contend(&self) -> Result<(), Error> {
        let key = format!("{}:value", self.name);
        while self.goes_on().await {
            let Some(lock) = self.acquire(LEASE).await? else { continue };
            let value = self.client.get(key.clone()).await?.map_or(0, |value| number(&value)) + 1;
            let fenced = Set::default().fenced(self.name.clone(), lock.token());
            match self.client.set(key.clone(), value.to_string(), fenced).await {
                Ok(_) => println!("wrote {} {value} {}", self.name, lock.token()),
                Err(error) if error.code() == Some(Code::Fenced) => {}
                Err(error) => return Err(error),
            }
            lock.unlock().await?;
        }
        Ok(())
    }

    async fn hold(&self, ttl: Duration) -> Result<(), Error> {
        let lock = self.acquire(ttl).await?.ok_or(Error::Timeout)?;
        println!("held {} {}", self.name, lock.token());
        tokio::select! {
            _ = lock.lost() => println!("lost {}", self.name),
            () = self.stopped() => {}
        }
        self.stopped().await;
        lock.unlock().await.map(drop)
    }

    async fn put(&self, body: &str) -> Result<(), Error> {
        self.client.publish(self.name.clone(), body.to_owned(), Publish::default()).await?;
        println!("published {} {body}", self.name);
        Ok(())
    }

    async fn visit(&self) -> Result<(), Error> {
        let lock = self.acquire(TIME_LIMIT).await?.ok_or(Error::Timeout)?;
        let token = lock.token();
        lock.unlock().await?;
        println!("visited {} {token}", self.name);
        Ok(())
    }

    async fn campaign(&self, address: &str, ttl: Duration) -> Result<(), Error> {
        let leadership = self.client.campaign(self.name.clone(), address, ttl).await?;
        println!("leads {} {}", self.name, leadership.token());
        self.stopped().await;
        leadership.unlock().await.map(drop)
    }

    async fn join(&self, address: &str, ttl: Duration) -> Result<(), Error> {
        let membership = self.client.join(self.name.clone(), address, ttl).await?;
        println!("joined {}", self.name);
        self.stopped().await;
        membership.unlock().await.map(drop)
    }

    async fn handle(&self, handlers: u32, lease: Duration, limit: Duration) -> Result<(), Error> {
        let worker = self.client.worker(self.name.clone()).concurrency(handlers).lease(lease);
        let worker = if limit.is_zero() { worker } else { worker.time_limit(limit) };
        worker.run_until(self.stopped(), move |job| act(job, lease)).await
    }

    async fn follow(&self) -> Result<(), Error> {
        let mut observer = self.client.follow(self.name.clone());
        loop {
            let value = observer.next().await?.map_or(0, |(value, _)| number(&value));
            println!("saw {} {value}", self.name);
        }
    }
}

async fn act(job: Job, lease: Duration) -> Result<Transaction, JobError> {
    let (topic, body) = (str::from_utf8(&job.topic)?, str::from_utf8(&job.body)?);
    let (failures, is_last) = (job.failures().await?, job.is_last_attempt().await?);
    println!("began {topic} {body} {} {failures} {}", job.attempt, u8::from(is_last));
    let done = job.transaction().incr(format!("{topic}:done:{body}"), 1);
    match body.split('-').next().unwrap_or_default() {
        "nap" => tokio::time::sleep(Duration::from_millis(300)).await,
        "crash" => {
            tokio::time::sleep(Duration::from_millis(100)).await;
            std::process::exit(9);
        }
        "block" => std::thread::sleep(2 * lease),
        "hang" => std::future::pending().await,
        "add" => {
            job.lock(format!("{topic}:lock")).await?;
            let key = format!("{topic}:sum");
            let sum = job.client().get(key.clone()).await?.map_or(0, |sum| number(&sum));
            return Ok(done.set(key, (sum + 1).to_string(), Set::default()));
        }
        "forward" => return Ok(done.publish(format!("{topic}:next"), job.body.clone(), Publish::default())),
        "postpone" if job.attempt < 7 => return Err(JobError::Postpone(Duration::from_millis(10))),
        "postpone" if job.attempt == 7 => return Err("a failure that the scenario asks for".into()),
        _ => {}
    }
    Ok(done)
}

fn millis(digits: &str) -> Duration {
    Duration::from_millis(number(digits.as_bytes()))
}

fn number(digits: &[u8]) -> u64 {
    String::from_utf8_lossy(digits).parse().expect("a number")
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcomes = (arguments == ["tasks"]).then_some(rust_spans::Outcomes);
    let logs = arguments.first().is_some_and(|word| word == "app").then_some(app::LogReporter);
    let stderr = logs.is_none().then(|| tracing_subscriber::fmt::layer().with_writer(std::io::stderr));
    tracing_subscriber::registry().with(LevelFilter::INFO).with(stderr).with(outcomes).with(logs).init();
    let options = Options { retry: TIME_LIMIT, connect: TIME_LIMIT, ..Options::default() };
    let client = Connector::from_env()?.options(options).connect().await?;
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => drive(&client, false).await?,
        ["tasks"] => drive(&client, true).await?,
        ["orders", version] => rust_orders::run(&client, version == "new").await?,
        ["shop", task] => shop::work(&client, task).await?,
        ["shop", command, name] => println!("{}", shop::answer(&client, command, name).await?),
        ["app", plan] => app::run(&client, plan).await?,
        ["relay"] => relay::run(&client).await?,
        _ => {
            return Err(
                "usage: scenario-driver [tasks | orders VERSION | shop WORD [NAME] | app PLAN | relay]"
                    .into(),
            );
        }
    }
    client.shutdown().await;
    Ok(())
}

async fn drive(client: &Client, uses_tasks: bool) -> Result<(), Error> {
    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).all(|line| sender.blocking_send(line).is_ok())
    });
    let mut activities = BTreeMap::<String, (watch::Sender<bool>, JoinSet<()>)>::new();
    while let Some(line) = lines.recv().await {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let [command, name, arguments @ ..] = &words[..] else {
            return Err(Error::Usage(format!("a command needs a name: {line:?}")));
        };
        if command == "stop" {
            let (stop, tasks) = activities.remove(name).unwrap_or_default();
            stop.send_replace(true);
            tasks.join_all().await;
            println!("stopped {name}");
        } else {
            let (stop, tasks) = activities.entry(command.clone()).or_default();
            let activity = Activity { client: client.clone(), name: name.clone(), stop: stop.subscribe() };
            tasks.spawn(activity.perform(command.clone(), arguments.to_vec(), uses_tasks));
        }
    }
    Ok(())
}
