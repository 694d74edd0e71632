//! The final audit of the soak test: faults and load end, the data is compared with what the
//! clients have recorded, and every node stops.
//!
//! Invariant: each step has a time limit. A time-out is a violation. The remaining steps still run,
//! because their results help to find the cause.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Client;
use quorate_harness::file_corruption::{files, segments};
use quorate_harness::{memory_bytes, millis, run};

use super::faults::Soak;
use super::health::{Nodes, difference};
use super::load::Load;
use super::results::Ledger;

/// Each step of the audit must be complete within this time, in milliseconds. It usually takes much
/// less time.
const STEP_TIMEOUT_MS: u64 = 90_000;
/// While a step waits for a condition, it checks the condition at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Ends the load, and checks that no acknowledged operation was lost. Returns statistics, with one
/// line of text for each.
pub(super) fn finish(soak: &mut Soak, load: &mut Load) -> Vec<String> {
    let (ledger, handle) = (Arc::clone(&soak.ledger), soak.handle.clone());
    let mut lines = Vec::new();
    let start = millis();
    handle.block_on(stop_load(soak, load, &mut lines));
    lines.push(format!("audit complete {} ms after the end of the load", millis() - start));
    let start = millis();
    let nodes = soak.nodes();
    match handle.block_on(wait_for_equal_replicas(&nodes, &ledger)) {
        None => lines.push(format!("all replicas are equal, after {} ms", millis() - start)),
        Some(why) => ledger.violation(&format!("replicas differ after {STEP_TIMEOUT_MS} ms: {why}")),
    }
    for id in soak.members.clone() {
        let data = soak.cluster.data_dir(id);
        let (segments, snapshots) = (segments(&data).len(), files(&data.join("snapshots"), ".snap").len());
        let memory = memory(soak.cluster.pid(id));
        lines.push(format!("node {id}: {memory}, {segments} segments, {snapshots} snapshots"));
    }
    stop(soak, &mut lines);
    lines
}

/// Stops all clients of the test, and compares the data of the cluster with what they have
/// recorded. The consumers stop last, when all topics are empty.
pub(super) async fn stop_load(soak: &Soak, load: &mut Load, lines: &mut Vec<String>) {
    let ledger = &soak.ledger;
    let nodes: Nodes = soak.nodes();
    ledger.drain();
    let client = match Client::connect(nodes.values().cloned()).await {
        Ok(client) => client,
        Err(error) => {
            ledger.violation(&format!("no node serves in the final audit: {error}"));
            ledger.end();
            return;
        }
    };
    if let Some(remaining) = wait_for_none(async || load.queues.remaining(&client).await).await {
        ledger.violation(&format!("topics are not empty after {STEP_TIMEOUT_MS} ms: {remaining}"));
    }
    ledger.end();
    if let Some(remaining) = wait_for_none(async || still_running(load)).await {
        ledger.violation(&remaining);
    }
    check_for_panics(load, ledger).await;
    if let Some(remaining) = wait_for_none(async || load.queues.remaining(&client).await).await {
        ledger.violation(&format!("topics are not empty after the load has ended: {remaining}"));
    }
    if let Some(remaining) = wait_for_none(async || load.locks.held(&client).await).await {
        ledger.violation(&format!("locks are held after the load has ended: {remaining}"));
    }
    load.record_false_ack();
    load.registers.audit(&client, ledger).await;
    load.counters.audit(&client, ledger).await;
    load.queues.audit(ledger);
    lines.push(format!("{} registers, {} topics audited", load.registers.len(), load.queues.len()));
}

/// Waits until `look` returns `None`, which means that nothing remains to wait for. After a
/// time-out, returns the text of `look` that says what remains.
async fn wait_for_none(look: impl AsyncFn() -> Option<String>) -> Option<String> {
    let start = millis();
    loop {
        let remaining = look().await?;
        if millis() > start + STEP_TIMEOUT_MS {
            return Some(remaining);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn still_running(load: &Load) -> Option<String> {
    let tasks = load.tasks.iter().filter(|task| !task.is_finished()).count();
    let threads = load.threads.iter().filter(|thread| !thread.is_finished()).count();
    (tasks + threads > 0).then(|| format!("{tasks} tasks and {threads} plain clients still wait for a reply"))
}

/// Checks that no task or thread of the test's clients has panicked.
async fn check_for_panics(load: &mut Load, ledger: &Ledger) {
    for task in load.tasks.extract_if(.., |task| task.is_finished()) {
        if let Err(error) = task.await {
            ledger.violation(&format!("a client task panicked: {error}"));
        }
    }
    for thread in load.threads.extract_if(.., |thread| thread.is_finished()) {
        if thread.join().is_err() {
            ledger.violation("a plain client panicked");
        }
    }
}

async fn wait_for_equal_replicas(nodes: &Nodes, ledger: &Ledger) -> Option<String> {
    wait_for_none(async || difference(nodes, ledger).await).await
}

/// Returns the memory that a process uses, as text.
fn memory(pid: u32) -> String {
    let resident = memory_bytes(pid, "VmRSS").map_or("?".to_owned(), |bytes| format!("{} kB", bytes >> 10));
    format!("{resident} resident")
}

/// Stops all nodes. Each node must exit with code 0, must not have stopped by itself before, and
/// must leave an intact data directory.
fn stop(soak: &mut Soak, lines: &mut Vec<String>) {
    let ledger = Arc::clone(&soak.ledger);
    for id in soak.members.clone() {
        let code = soak.cluster.stop(id);
        if code != Some(0) {
            ledger.violation(&format!("node {id} was stopped after the test and exited with {code:?}"));
        }
    }
    for id in 1..=soak.cluster.size() {
        let log = soak.cluster.log(id);
        if let Some(line) = log.lines().find(|line| line.contains("this node stops")) {
            ledger.violation(&format!("node {id} had stopped by itself: {line}"));
        }
    }
    for id in soak.members.clone() {
        let data = soak.cluster.data_dir(id);
        let checked = run(Command::new(soak.cluster.program(id)).arg("check").arg(&data), "");
        if checked.code != Some(0) {
            let (out, err) = (checked.out, checked.err);
            ledger.violation(&format!("the directory of node {id} is damaged: {out} {err}"));
        }
    }
    lines.push("every node exited with code 0 and left an intact directory".to_owned());
}
