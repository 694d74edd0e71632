//! Saves backups, and restores the cluster from one.

use std::path::Path;
use std::process::{Command, Stdio};

use quorate_harness::{Scratch, cpu_ms, memory_bytes, millis};

use crate::soak::aged::operator::Operator;
use crate::soak::aged::plan::FOUNDERS;
use crate::soak::aged::rules::{Cost, Rule};
use crate::soak::faults::wait;
use crate::soak::final_audit::stop_load;

/// Runs a program, and returns what it has taken. Its errors go to those of this program.
fn measure(name: &str, mut command: Command, patience_ms: u64) -> Result<Cost, String> {
    let start_ms = millis();
    let mut child = command.stdout(Stdio::null()).spawn().map_err(|error| format!("{name}: {error}"))?;
    let mut peak_bytes = 0;
    // A process that has ended has no memory, but still has its processor time.
    while let Some(bytes) = memory_bytes(child.id(), "RssAnon") {
        peak_bytes = peak_bytes.max(bytes as u64);
        if millis() > start_ms + patience_ms {
            let _ = child.kill();
        }
        wait(5);
    }
    let cpu_ms = cpu_ms(child.id()).unwrap_or(0);
    match child.wait().map_err(|error| error.to_string())? {
        status if status.success() => {
            Ok(Cost { name: name.to_owned(), time_ms: millis() - start_ms, cpu_ms, peak_bytes })
        }
        status => Err(format!("{name} has ended with {status}")),
    }
}

fn save_to(operator: &Operator<'_>, file: &Path) -> Result<Cost, String> {
    let mut save = Command::new(&operator.plan.cli);
    save.env_remove("QUORATE_SERVER").args(["--server", &operator.soak.cluster.address(1).to_string()]);
    save.args(["snapshot", "save"]).arg(file);
    measure("backup, the command", save, operator.plan.patience_ms())
}

pub(super) fn save(operator: &mut Operator<'_>) -> Result<(), String> {
    let pids = FOUNDERS.map(|node| operator.soak.cluster.pid(node));
    let cpu_of_nodes = || pids.iter().filter_map(|pid| cpu_ms(*pid)).sum::<u64>();
    FOUNDERS.iter().for_each(|node| operator.watch.node(*node).recent_peak_bytes = 0);
    let before_ms = cpu_of_nodes();
    let command = save_to(operator, &Scratch::new().path().join("backup"))?;
    let peaks = FOUNDERS.map(|node| operator.watch.node(node).recent_peak_bytes);
    let nodes = Cost {
        name: "backup, all nodes".to_owned(),
        time_ms: command.time_ms,
        cpu_ms: cpu_of_nodes().saturating_sub(before_ms),
        peak_bytes: peaks.into_iter().max().unwrap_or(0),
    };
    operator.costs.extend([command, nodes]);
    Ok(())
}

/// The load ends before the backup. So the restored cluster has all that the load has recorded, and
/// the load can continue with these records.
pub(super) fn restore(operator: &mut Operator<'_>) -> Result<(), String> {
    operator.soak.handle.block_on(stop_load(&operator.soak, &mut operator.load, &mut Vec::new()));
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    if let Err(why) = save_to(operator, &file) {
        operator.resume_load();
        return Err(why);
    }
    operator.settle()?;
    operator.forget_terms();
    FOUNDERS.iter().for_each(|node| operator.watch.node(*node).has_bystander = false);
    FOUNDERS.iter().for_each(|node| operator.terminate(*node));
    FOUNDERS.iter().for_each(|node| operator.soak.cluster.wipe_founder(*node));
    // For a benchmark, the commands must not share the processors.
    for nodes in FOUNDERS.chunks(if operator.plan.has_load { FOUNDERS.len() } else { 1 }) {
        let costs = restore_nodes(operator, nodes, &file);
        let costs = costs.inspect_err(|why| operator.findings.add(Rule::Load, why))?;
        operator.costs.extend(costs.into_iter().take(usize::from(nodes[0] == 1)));
    }
    let start_ms = millis();
    FOUNDERS.iter().for_each(|node| operator.spawn(*node));
    operator.wait_for_replicas()?;
    operator.note_cost("restore, the first start", start_ms, 1);
    operator.settle()?;
    operator.resume_load();
    Ok(())
}

fn restore_nodes(operator: &Operator<'_>, nodes: &[usize], file: &Path) -> Result<Vec<Cost>, String> {
    let (cluster, patience_ms) = (&operator.soak.cluster, operator.plan.patience_ms());
    let start = |node: &usize| {
        let mut restore = Command::new(cluster.program(*node));
        restore.arg("restore").arg(file).arg("--data-dir").arg(cluster.data_dir(*node));
        restore.args(["--node-id", &node.to_string(), "--initial-cluster", &cluster.founders()]);
        let restore = operator.machines.of(*node).cgroup.enclose(&restore);
        std::thread::spawn(move || measure("restore, the command", restore, patience_ms))
    };
    let threads = Vec::from_iter(nodes.iter().map(start));
    let results = Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("no panic")));
    results.into_iter().collect()
}
