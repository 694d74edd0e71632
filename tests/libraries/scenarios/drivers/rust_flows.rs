//! The handlers of tasks for the tables in `outcomes.py` and `step_outcomes.py`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::tasks::{
    BoxError, Child, JobContext, Postpone, Reject, Retry, Submit, Task, TaskError, TaskJob,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::PAUSE;
use crate::rust_tables::{HOUR, PLANNED};

/// What a handler or a step returns. Unlike a `Value`, it can be NaN, which is no JSON.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Returned {
    Json(Value),
    Float(f64),
}

/// Each call has a verb, a name and an argument.
type Script = Vec<(String, String, Value)>;

pub(crate) fn task<B, R>(topic: String) -> Task<B, R> {
    Task::with_topic(topic, HOUR)
}

pub(crate) async fn obey(job: TaskJob, steps: String) -> Result<Option<Returned>, BoxError> {
    println!("obeys {}", job.topic());
    take_steps(&job, &steps).await
}

async fn take_steps(job: &JobContext, steps: &str) -> Result<Option<Returned>, BoxError> {
    let topic = job.topic();
    let next: Task<String> = task(format!("{topic}:next"));
    let forward = |options| job.transaction(|tx| tx.submit(&next, &String::new(), options));
    for step in steps.split('+') {
        let (step, days) = step.split_once('-').unwrap_or((step, ""));
        let delay = days.parse().map_or(HOUR, |days: u32| HOUR * 24 * days);
        match step {
            "write" => job.transaction(|tx| tx.incr(format!("{topic}:done"), 1)),
            "forward" => forward(Submit::default()),
            "share" => forward(Submit::default().tenant("acme")),
            "headers" => forward((0..33).fold(Submit::default(), |all, at| all.header(format!("h{at}"), ""))),
            "watch" => job.transaction(|tx| tx.watch(format!("{topic}:watched"), 0)),
            "fence" => {
                job.transaction(|tx| tx.command(["FENCE".into(), format!("{topic}:lock"), "1".into()]))
            }
            "lock" => {
                let token = job.lock(format!("{topic}:lock")).await?;
                println!("locked {topic} {token}");
            }
            "gate" => {
                while job.client().exists([format!("{topic}:gate")]).await? == 0 {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            "hang" => job.over().await,
            "raise" => return Err(PLANNED.into()),
            "reject" => return Err(Reject::new(PLANNED).into()),
            "retry" => return Err(Retry::after(delay, PLANNED).into()),
            "postpone" => return Err(Postpone::by(delay).into()),
            "medium" => return Ok(Some(Returned::Json("x".repeat(600 << 10).into()))),
            "large" => return Ok(Some(Returned::Json("x".repeat(9 << 20).into()))),
            "function" => return Ok(Some(Returned::Float(f64::NAN))),
            _ => {}
        }
    }
    Ok(None)
}

pub(crate) async fn flow(job: TaskJob, script: Script) -> Result<Vec<Returned>, BoxError> {
    let mut flow = Flow { job, children: BTreeMap::new() };
    let mut values = Vec::new();
    for (verb, name, argument) in script {
        match flow.call(verb.trim_end_matches('?'), &name, &argument).await {
            Ok(value) => values.extend(value),
            Err(error) if verb.ends_with('?') => {
                let is_timeout = matches!(error.downcast_ref(), Some(TaskError::WaitTimeout { .. }));
                values.push(Returned::Json(if is_timeout { "timeout" } else { "failed" }.into()));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(values)
}

struct Flow {
    job: TaskJob,
    children: BTreeMap<String, Child<Returned>>,
}

impl Flow {
    async fn call(&mut self, verb: &str, name: &str, argument: &Value) -> Result<Option<Returned>, BoxError> {
        let Self { job, children } = self;
        let time = argument.as_u64().filter(|&ms| ms > 0).map(Duration::from_millis);
        match verb {
            "step" => return Ok(Some(job.step(name, |step| run_step(step, name, argument)).await?)),
            "wait" => return Ok(Some(job.wait_for(name, time).await?)),
            "result" => return Ok(Some(job.result(&children[name]).await?)),
            "key" => return Ok(Some(Returned::Json(job.idempotency_key(name).into()))),
            "sleep" => job.sleep(name, time.unwrap_or_default()).await?,
            "spawn" => {
                let task = task(format!("{}:child", job.topic()));
                children.insert(name.into(), job.spawn(name, &task, argument).await?);
            }
            "join" => job.join(&Vec::from_iter(children.values().cloned())).await?,
            "do" => _ = take_steps(job, argument.as_str().expect("steps")).await?,
            _ => panic!("unknown verb: {verb}"),
        }
        Ok(None)
    }
}

async fn run_step(step: JobContext, name: &str, argument: &Value) -> Result<Returned, BoxError> {
    println!("ran {} {name}", step.topic());
    if let Some(steps) = argument.as_str() {
        return Ok(take_steps(&step, steps).await?.unwrap_or_else(|| Returned::Json(name.into())));
    }
    let keys = Script::deserialize(argument)?.into_iter().map(|(verb, label, _)| {
        assert_eq!(verb, "key", "the compiler refuses a durable call inside a step");
        step.idempotency_key(&label)
    });
    Ok(Returned::Json(keys.collect()))
}
