//! The program of `README.md`. It runs as `scenario-driver app`.

use std::collections::HashSet;
use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_client::tasks::{App, BoxError, HandlerOptions, Reject, Retry, Schedule, Submit, Task, TaskJob};
use quorate_client::{Client, JobLock, TopicSettings};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const FAILURE: &str = "a planned failure";
static OPEN_GATES: LazyLock<watch::Sender<HashSet<String>>> = LazyLock::new(watch::Sender::default);

#[derive(Deserialize)]
struct Plan {
    concurrency: Option<u32>,
    grace_ms: Option<u64>,
    only: Option<Vec<String>>,
    #[serde(default)]
    until_empty: bool,
    #[serde(default)]
    without_handler: bool,
    #[serde(default)]
    defaults: OptionsPlan,
    max_crashes: Option<Value>,
    dead_ttl_ms: Option<Value>,
    tasks: Vec<TaskPlan>,
}

#[derive(Deserialize)]
struct TaskPlan {
    topic: String,
    every_ms: Option<u64>,
    #[serde(flatten)]
    options: OptionsPlan,
}

#[derive(Default, Deserialize)]
struct OptionsPlan {
    concurrency: Option<u32>,
    time_limit_ms: Option<u64>,
    lock_wait_ms: Option<u64>,
    lease_ms: Option<u64>,
}

fn report(event: &Value) {
    println!("{event}");
}

pub(crate) struct LogReporter;

impl<S: Subscriber> Layer<S> for LogReporter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = match *event.metadata().level() {
            Level::ERROR => "error",
            Level::WARN => "warning",
            _ => return,
        };
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| text += &format!("{field}={value:?} "));
        report(&json!({"event": "log", "level": level, "text": text}));
    }
}

struct ReportOnDrop(Value);

impl Drop for ReportOnDrop {
    fn drop(&mut self) {
        report(&self.0);
    }
}

fn task_of(topic: &str) -> Task<String, String> {
    Task::with_topic(topic, Duration::from_secs(3600))
}

async fn handle(job: TaskJob, body: String) -> Result<String, BoxError> {
    let unix_ms = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    report(&json!({
        "event": "began",
        "topic": job.topic(),
        "body": body,
        "attempt": job.attempt(),
        "failures": job.failures(),
        "scheduled_at_ms": job.scheduled_at().map(unix_ms),
        "at_ms": UNIX_EPOCH.elapsed()?.as_millis(),
    }));
    let _ended = ReportOnDrop(json!({"event": "ended", "topic": job.topic(), "body": body}));
    obey(job, &body).await
}

async fn obey(mut job: TaskJob, body: &str) -> Result<String, BoxError> {
    let mut words = body.splitn(3, ' ');
    let [verb, argument, rest] = std::array::from_fn(|_| words.next().unwrap_or_default().to_owned());
    match verb.as_str() {
        "nap" => sleep(Duration::from_millis(argument.parse()?)).await,
        "gate" => drop(OPEN_GATES.subscribe().wait_for(|open| open.contains(&argument)).await?),
        "crash" => {
            sleep(Duration::from_millis(100)).await;
            std::process::exit(9);
        }
        "raise" => return Err(FAILURE.into()),
        "reject" => return Err(Reject::new(FAILURE).into()),
        "flaky" if job.failures() > 0 => {}
        "retry" | "flaky" => return Err(Retry::after(Duration::from_millis(1), FAILURE).into()),
        "twice" => {
            for _ in 0..2 {
                job.step("same", async |_| Ok(())).await?;
            }
        }
        "write" => job.transaction(|tx| tx.incr(argument, 1)),
        "lock" => _ = job.lock(argument).await?,
        "hold" => {
            job.lock(argument).await?;
            return Box::pin(obey(job, &rest)).await;
        }
        "guarded" => {
            let stored = job.step("locked", async |step| Ok(step.lock(&argument).await?)).await;
            if stored.is_err() {
                return Err(Reject::new(FAILURE).into());
            }
        }
        "try" => {
            let token = job.lock_with(argument, JobLock::default().wait(Duration::ZERO)).await?;
            token.ok_or_else(|| Reject::new(FAILURE))?;
        }
        "within" => {
            let wait = Duration::from_millis(rest.parse()?);
            job.lock_with(argument, JobLock::default().wait(wait)).await?;
        }
        "client" => _ = job.client().incr(argument, 1).await?,
        "large" => return Ok("x".repeat(argument.parse()?)),
        "spawn" => {
            let child = job.spawn("child", &task_of(&argument), &rest).await?;
            return Ok(job.result(&child).await?);
        }
        "follow" => {
            job.transaction(|tx| tx.submit(&task_of(&argument), &rest, Submit::default().unique(&rest)))
        }
        _ => {}
    }
    Ok(body.to_owned())
}

fn options_of(plan: &OptionsPlan) -> HandlerOptions {
    let mut options = HandlerOptions::default();
    if let Some(jobs) = plan.concurrency {
        options = options.concurrency(jobs);
    }
    if let Some(ms) = plan.time_limit_ms {
        options = options.time_limit(Duration::from_millis(ms));
    }
    if let Some(ms) = plan.lease_ms {
        options = options.lease(Duration::from_millis(ms));
    }
    if let Some(ms) = plan.lock_wait_ms {
        options = options.lock_wait(Duration::from_millis(ms));
    }
    options
}

fn add_task(mut app: App, plan: &TaskPlan) -> App {
    let task = task_of(&plan.topic);
    if let Some(ms) = plan.every_ms {
        app = app.schedule(&task, Schedule::every("tick", Duration::from_millis(ms)), &"pass".into());
    }
    app.handler_with(&task, handle, options_of(&plan.options))
}

async fn configure(client: &Client, app: &App, plan: &Plan) -> Result<(), BoxError> {
    for topic in app.topics() {
        if let Some(value) = &plan.max_crashes {
            let settings = match value.as_u64() {
                Some(crashes) => TopicSettings::default().max_crashes(crashes.try_into()?),
                None => TopicSettings::default().max_crashes_off(),
            };
            client.set_topic(topic.clone(), settings).await?;
        }
        if let Some(value) = &plan.dead_ttl_ms {
            let settings = match value.as_u64() {
                Some(ms) => TopicSettings::default().dead_ttl(Duration::from_millis(ms)),
                None => TopicSettings::default().dead_ttl_off(),
            };
            client.set_topic(format!("{topic}.dlq"), settings).await?;
        }
    }
    Ok(())
}

fn read_commands(app: Arc<App>) {
    let runtime = Handle::current();
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if let Some(gate) = line.strip_prefix("open ") {
                OPEN_GATES.send_modify(|open| _ = open.insert(gate.into()));
            } else {
                let health = runtime.block_on(app.health());
                report(&json!({"event": "health", "alive": health.alive, "ready": health.ready}));
            }
        }
    });
}

pub(crate) async fn run(client: &Client, plan: &str) -> Result<(), BoxError> {
    let plan: Plan = serde_json::from_str(plan)?;
    let mut app = plan.tasks.iter().fold(App::new(), add_task).handler_defaults(options_of(&plan.defaults));
    if let Err(error) = configure(client, &app, &plan).await {
        report(&json!({"event": "exit", "error": error.to_string()}));
        return Ok(());
    }
    if let Some(jobs) = plan.concurrency {
        app = app.concurrency(jobs);
    }
    if let Some(ms) = plan.grace_ms {
        app = app.grace(Duration::from_millis(ms));
    }
    if let Some(topics) = plan.only {
        app = app.only(topics);
    }
    let app = Arc::new(app);
    read_commands(Arc::clone(&app));
    let result = if plan.until_empty {
        app.run_until_empty(client).await
    } else if plan.without_handler {
        app.run(client).await
    } else {
        app.run_until(client, signal(SignalKind::terminate())?.recv()).await
    };
    report(&json!({"event": "exit", "error": result.err().map(|error| error.to_string())}));
    Ok(())
}
