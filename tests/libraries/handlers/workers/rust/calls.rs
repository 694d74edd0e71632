//! The statements that contain no others: calls of the library, errors and slow work.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_client::tasks::{JobContext, Postpone, Reject, Retry, Task, TaskJob};

use crate::events::report;
use crate::program::{ErrorKind, Reads};

/// As in source.py.
const SLEEP: Duration = Duration::from_millis(2);
const STALL: Duration = Duration::from_millis(500);

pub(crate) type Job = TaskJob<String>;

pub(crate) fn task_of(topic: &str) -> Task<String, String, String> {
    Task::with_topic(topic, Duration::from_secs(3600))
}

/// Removes the numbers of rounds from a name.
fn bare(name: &str) -> &str {
    name.split_once('.').map_or(name, |(bare, _)| bare)
}

fn result_of(child: &str) -> String {
    let name = bare(child);
    let digit = name.bytes().last().expect("a name ends with a digit") - b'0';
    let size = [1017, 10, 2000, 1018, 70_000][usize::from(digit % 5)];
    format!("{name}{}", "_".repeat(size - name.len()))
}

pub(crate) fn expect(job: &JobContext, value: &str, expected: &str) {
    if value != expected {
        report("wrong", job, &format!("{value:.100} instead of {expected:.100}"));
    }
}

pub(crate) async fn sleep(job: &mut Job, name: &str) -> Result<()> {
    if !name.contains("inbox") {
        job.sleep(name, SLEEP).await?;
    } else if let Some(message) = job.receive(name, SLEEP).await? {
        expect(job, &message, "a timeout");
    }
    Ok(())
}

pub(crate) async fn wait(job: &mut Job, name: &str) -> Result<()> {
    let value = if name.contains("inbox") {
        job.receive(name, None).await?.unwrap_or("a timeout".into())
    } else {
        job.wait_for(name, name.starts_with("timed").then_some(SLEEP)).await.context("no signal")?
    };
    expect(job, &value, bare(name));
    Ok(())
}

pub(crate) async fn children(job: &mut Job, names: Vec<String>, joins: bool, reads: Reads) -> Result<()> {
    let task = task_of(&format!("{}:children", job.topic()));
    let mut children = Vec::new();
    for name in &names {
        children.push(job.spawn(name, &task, name).await?);
    }
    if joins {
        job.join(&children).await?;
    }
    if reads == Reads::Each {
        for (name, child) in names.iter().zip(&children) {
            let result = job.result(child).await?;
            expect(job, &result, &result_of(name));
        }
    }
    Ok(())
}

pub(crate) fn first_time(job: &JobContext, name: &str) -> bool {
    static SEEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    SEEN.lock().expect("an insertion does not panic").insert(format!("{} {name}", job.topic()))
}

/// Errors with an odd number get a context of anyhow, which must not change the outcome.
pub(crate) fn raise(name: &str, kind: ErrorKind) -> Result<()> {
    let error: anyhow::Error = match kind {
        ErrorKind::Error => std::io::Error::other(name).into(),
        ErrorKind::Reject => Reject::new(name).into(),
        ErrorKind::Postpone => Postpone::by(SLEEP).into(),
        ErrorKind::Retry => Retry::after(SLEEP, name).into(),
        // Unlike `panic!`, this skips the hook, which ends the process after any other panic.
        ErrorKind::Panic => std::panic::resume_unwind(Box::new(name.to_owned())),
    };
    Err(if name.ends_with(['1', '3', '5', '7', '9']) { error.context("a context") } else { error })
}

pub(crate) async fn stall(job: &JobContext) {
    struct Stalling<'a>(&'a JobContext);

    impl Drop for Stalling<'_> {
        fn drop(&mut self) {
            report("stalled", self.0, "");
        }
    }

    report("stalls", job, "");
    let _stalling = Stalling(job);
    tokio::time::sleep(STALL).await;
    if !job.is_over() {
        report("outlasted", job, "");
    }
}

pub(crate) async fn hang(job: &JobContext) {
    report("hangs", job, "");
    std::future::pending().await
}
