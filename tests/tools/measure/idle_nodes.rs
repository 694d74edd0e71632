//! Measures three idle nodes: CPU time and wake-ups of their threads.

use std::fs;
use std::time::Duration;

use quorate_harness::Cluster;

/// Returns the CPU time that a process has used, user and system, in hundredths of a second.
fn cpu(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    fields[11..13].iter().map(|field| field.parse::<u64>().expect("the field is a number")).sum()
}

/// Returns the number of wake-ups of a process since its start: how often its threads have waited
/// for something and then continued.
fn wake_ups(pid: u32) -> u64 {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs");
    let of_thread = |status: String| {
        status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    tasks.filter_map(|task| of_thread(fs::read_to_string(task.ok()?.path().join("status")).ok()?)).sum()
}

pub(crate) fn measure(seconds: u64) {
    let cluster = Cluster::plan(3).with_default_timing().spawned();
    let pids: Vec<u32> = (1..=3).map(|id| cluster.pid(id)).collect();
    let before: Vec<_> = pids.iter().map(|pid| (cpu(*pid), wake_ups(*pid))).collect();
    std::thread::park_timeout(Duration::from_secs(seconds));
    let mut total = 0;
    for (pid, (cpu_before, wake_ups_before)) in pids.iter().zip(before) {
        let used = cpu(*pid) - cpu_before;
        total += used;
        let woken = (wake_ups(*pid) - wake_ups_before) / seconds;
        println!("process {pid}: {} ms of CPU and {woken} wake-ups per second", used * 10 / seconds);
    }
    println!("together: {} ms of CPU per second", total * 10 / seconds);
}
