//! Tests scripts that reach their limits of work. Each takes up to some seconds.

use std::thread;
use std::time::Duration;

use quorate_tests::support::{Cluster, poll};
use rustix::process::Signal;

fn assert_all_fail(scripts: &[&str], error: &str) {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    for script in scripts {
        let reply = client.ask(&format!("EVAL \"redis.call('set', KEYS[1], 1) {script}\" 1 k"));
        assert!(reply.starts_with(error), "{script}: {reply}");
        assert_eq!(client.ask("EVAL \"return redis.call('exists', KEYS[1])\" 1 k"), "0", "{script}");
    }
}

#[test]
fn no_script_continues_after_its_last_step() {
    let scripts = [
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() while true do end end, function() while true do end end)",
        "return pcall(tostring, setmetatable({}, {__tostring = function() while true do end end}))",
        "return pcall(string.find, string.rep('a', 5000), '.-.-.-b')",
    ];
    assert_all_fail(&scripts, "-ERR the script takes too many steps");
}

#[test]
fn a_few_long_steps_reach_the_limit_of_processor_time() {
    // Without a loop or a call, so that Luau does not interrupt it.
    let sum = format!("local s = string.rep(' ', 3e7) .. 1 local n {}", "n=s+s+s+s ".repeat(3000));
    assert_all_fail(&[&sum], "-ERR the script needs too much processor time");
}

#[test]
fn a_pause_of_the_node_changes_no_result() {
    let mut cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    client.send("EVAL \"local n = 0 for i = 1, 1e6 do n = n + 1 end return n\" 0");
    let tasks = format!("/proc/{}/task", cluster.pid(1));
    poll("the thread of scripts", || {
        let mut tasks = std::fs::read_dir(&tasks).ok()?.flatten();
        let stat = tasks.find_map(|task| {
            std::fs::read_to_string(task.path().join("stat")).ok().filter(|stat| stat.contains("(scripts)"))
        })?;
        // Field 14 is the processor time, in ticks of 10 ms.
        stat.split(' ').nth(13)?.parse::<u64>().ok().filter(|&ticks| ticks >= 3)
    });
    cluster.signal(1, Signal::STOP);
    // The pause is longer than the limit of processor time.
    thread::sleep(Duration::from_millis(3500));
    cluster.signal(1, Signal::CONT);
    assert_eq!(client.line(), "1000000");
}
