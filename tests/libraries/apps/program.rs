//! The program of `README.md`. It runs as `scenario-driver app`.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_client::tasks::{
    App, BoxError, HandlerOptions, JobContext, Postpone, Reject, Retry, Schedule, Submit, Task, TaskJob,
};
use quorate_client::{Client, Job, JobError, JobLock, Lock, Publish, Set, TopicSettings, Transaction};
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
const HOUR: Duration = Duration::from_secs(3600);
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
    #[serde(default)]
    plain: bool,
    group: Option<String>,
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

fn task_of(topic: &str) -> Task<String, String, String> {
    Task::with_topic(topic, HOUR)
}

/// Adds the fields that all handlers have to the event `began`, and reports it.
fn report_begin(
    topic: &str,
    body: &str,
    headers: &BTreeMap<String, impl AsRef<[u8]>>,
    mut event: Value,
) -> ReportOnDrop {
    event["event"] = "began".into();
    event["topic"] = topic.into();
    event["body"] = body.into();
    event["at_ms"] = json!(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
    event["unread"] =
        headers.get("quorate-unread").map(|count| String::from_utf8_lossy(count.as_ref())).into();
    report(&event);
    ReportOnDrop(json!({"event": "ended", "topic": topic, "body": body}))
}

async fn handle(mut job: TaskJob<String>, body: String) -> Result<String, BoxError> {
    let unix_ms = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let fields = json!({
        "attempt": job.attempt(),
        "failures": job.failures(),
        "scheduled_at_ms": job.scheduled_at().map(unix_ms),
        "group": null,
        "key": job.idempotency_key(""),
    });
    let _ended = report_begin(job.topic(), &body, job.headers(), fields);
    let context = job.context();
    obey_all(Some(&mut job), &context, &body).await
}

async fn handle_plain(job: Job) -> Result<Transaction, JobError> {
    let body = serde_json::from_slice(&job.body).unwrap_or_else(|_| "pass".to_owned());
    let group = job.group.as_deref().map(String::from_utf8_lossy);
    let fields = json!({"attempt": job.attempt, "failures": job.failures, "scheduled_at_ms": null, "group": group, "key": null});
    let _ended = report_begin(&String::from_utf8_lossy(&job.topic), &body, &job.headers, fields);
    let mut transaction = job.transaction();
    for part in body.split(" ; ") {
        let [mut verb, mut argument, mut rest] = split(part);
        while verb == "hold" {
            job.lock(argument).await?;
            [verb, argument, rest] = split(&rest);
        }
        match verb.as_str() {
            "reject" => return Err(JobError::Reject(FAILURE.into())),
            "write" => transaction = transaction.incr(argument, 1),
            "next" => {
                let body = json!(rest.split_once(' ').unwrap_or_default().1).to_string();
                transaction = transaction.publish(argument, body, Publish::default());
            }
            _ => obey_without_job(&verb, &argument).await?,
        }
    }
    Ok(transaction)
}

fn split(body: &str) -> [String; 3] {
    let mut words = body.splitn(3, ' ');
    std::array::from_fn(|_| words.next().unwrap_or_default().to_owned())
}

async fn obey_without_job(verb: &str, argument: &str) -> Result<(), BoxError> {
    match verb {
        "nap" => sleep(Duration::from_millis(argument.parse()?)).await,
        "gate" | "stuck" => drop(OPEN_GATES.subscribe().wait_for(|open| open.contains(argument)).await?),
        "crash" => {
            sleep(Duration::from_millis(100)).await;
            std::process::exit(9);
        }
        "exit" => panic!("{FAILURE}"),
        "raise" => return Err(FAILURE.into()),
        "reject" => return Err(Reject::new(FAILURE).into()),
        "retry" | "flaky" => return Err(Retry::after(Duration::from_millis(1), FAILURE).into()),
        "postpone" => return Err(Postpone::by(Duration::from_millis(argument.parse()?)).into()),
        _ => {}
    }
    Ok(())
}

/// `durable` is `None` within a step.
fn obey_all<'a>(
    mut durable: Option<&'a mut TaskJob<String>>,
    job: &'a JobContext,
    body: &'a str,
) -> Pin<Box<dyn Future<Output = Result<String, BoxError>> + Send + 'a>> {
    Box::pin(async move {
        let mut result = String::new();
        for part in body.split(" ; ") {
            result = obey(durable.as_deref_mut(), job, part).await?;
        }
        Ok(result)
    })
}

async fn obey(
    durable: Option<&mut TaskJob<String>>,
    job: &JobContext,
    body: &str,
) -> Result<String, BoxError> {
    let [verb, argument, rest] = split(body);
    let read = async |key: &str| {
        Ok::<_, BoxError>(String::from_utf8(
            job.client().get(key.to_owned()).await?.unwrap_or("0".into()).into(),
        )?)
    };
    match verb.as_str() {
        "flaky" if job.failures() > 0 => {}
        "write" => job.transaction(|tx| tx.incr(argument, 1)),
        "add" => {
            let sum = read(&argument).await?.parse::<u64>()? + 1;
            job.transaction(|tx| tx.set(argument, sum.to_string(), Set::default()));
        }
        "obey" => return obey_all(durable, job, &read(&argument).await?).await,
        "lock" => _ = job.lock(argument).await?,
        "hold" => {
            job.lock(argument).await?;
            return obey_all(durable, job, &rest).await;
        }
        "under" => {
            let lock = job.client().lock(argument, Lock::default().wait(HOUR)).await?.ok_or(FAILURE)?;
            let result = obey_all(durable, job, &rest).await;
            lock.unlock().await?;
            return result;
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
        "follow" => {
            job.transaction(|tx| tx.submit(&task_of(&argument), &rest, Submit::default().unique(&rest)))
        }
        "next" | "direct" => {
            let (name, body) = rest.split_once(' ').unwrap_or_default();
            let options = if name == "-" { Submit::default() } else { Submit::named(name) };
            if verb == "next" {
                job.transaction(|tx| tx.submit(&task_of(&argument), &body.into(), options));
            } else {
                job.client().task(&task_of(&argument)).submit(&body.into(), options).await?;
            }
        }
        "send" => {
            let id = rest.parse()?;
            job.transaction(|tx| tx.send(&task_of(&argument), id, &"hello".into()));
        }
        "twice" | "guarded" | "step" | "spawn" | "many" => {
            return obey_durably(durable.ok_or("a durable call within a step")?, body).await;
        }
        _ => obey_without_job(&verb, &argument).await?,
    }
    Ok(body.to_owned())
}

async fn obey_durably(job: &mut TaskJob<String>, body: &str) -> Result<String, BoxError> {
    let [verb, argument, rest] = split(body);
    match verb.as_str() {
        "twice" => {
            for _ in 0..2 {
                job.step("same", async |_| Ok(())).await?;
            }
        }
        "guarded" => {
            let stored = job.step("locked", async |step| Ok(step.lock(&argument).await?)).await;
            if stored.is_err() {
                return Err(Reject::new(FAILURE).into());
            }
        }
        "step" => {
            return Ok(job.step(argument, |step| async move { obey_all(None, &step, &rest).await }).await?);
        }
        "spawn" => {
            let child = job.spawn("child", &task_of(&argument), &rest).await?;
            return Ok(job.result(&child).await?);
        }
        _ => {
            let bodies: Vec<_> = rest.split(',').map(String::from).collect();
            let children = job.spawn_many("part", &task_of(&argument), &bodies).await?;
            job.join(&children).await?;
            let mut results = Vec::new();
            for child in &children {
                results.push(job.result(child).await?);
            }
            return Ok(results.join(","));
        }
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
    if plan.plain {
        let options = plan.group.iter().cloned().fold(options_of(&plan.options), HandlerOptions::group);
        return app.topic_handler_with(plan.topic.clone(), handle_plain, options);
    }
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
