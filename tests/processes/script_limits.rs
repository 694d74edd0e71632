//! Tests scripts that reach their limits of work. Each takes up to some seconds.

use std::thread;
use std::time::Duration;

use quorate_harness::resp::RespClient;
use quorate_harness::{Cluster, poll};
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

/// Runs `body` for each of the keys `{k}1` to `{k}count`, and returns the sum of its results.
fn sum_over_keys(client: &mut RespClient, count: usize, body: &str) -> String {
    let script = format!("local n = 0 for _, key in ipairs(KEYS) do n = n + {body} end return n");
    let keys = (1..=count).map(|n| format!("{{k}}{n}"));
    client.ask(["EVAL".to_owned(), script, count.to_string()].into_iter().chain(keys)).text()
}

#[test]
fn the_values_of_a_script_may_have_64_mib() {
    let cluster = Cluster::start(1);
    let client = &mut cluster.resp_client(1);
    for n in 1..=8 {
        assert_eq!(client.ask(["SETRANGE", &format!("{{k}}{n}"), "8388607", "x"]).text(), "8388608");
    }
    assert_eq!(sum_over_keys(client, 1024, "redis.call('strlen', key)"), "67108864");
    assert_eq!(sum_over_keys(client, 8, "redis.call('setnx', key, 1)"), "0");
    client.ask(["SET", "{k}9", "x"]);
    assert!(
        sum_over_keys(client, 9, "1").starts_with("-TOOBIG the keys of a script can have at most 67108864")
    );

    for (words, check, result) in [
        ("'getex', key, 'ex', 1000", "math.ceil(redis.call('ttl', key) / 1000)", "3"),
        ("'getex', key, 'exat', 9000000000", "redis.call('expiretime', key)", "27000000000"),
        ("'getex', key, 'persist'", "redis.call('ttl', key)", "-3"),
        ("'getset', key, 'ab'", "redis.call('strlen', key)", "6"),
    ] {
        assert_eq!(sum_over_keys(client, 3, &format!("#redis.call({words})")), "25165824", "{words}");
        assert_eq!(sum_over_keys(client, 3, check), result, "{words}");
    }
    assert_eq!(sum_over_keys(client, 6, "#redis.call('getdel', key)"), "25165830");
    assert_eq!(client.ask(["DBSIZE"]).text(), "3");
}

#[test]
fn a_script_that_reads_in_parts_sees_one_moment() {
    let cluster = Cluster::start(1);
    let (mut reader, mut writer) = (cluster.resp_client(1), cluster.resp_client(1));
    let mut write = move |digit: u32| {
        let writes = (1..=3).map(|n| format!("SETRANGE {{k}}{n} 6000000 {digit}"));
        let lines: Vec<_> =
            ["MULTI".to_owned()].into_iter().chain(writes).chain(["EXEC".to_owned()]).collect();
        assert_eq!(writer.pipeline(lines.iter().map(|line| line.split(' ')))[4].elements().len(), 3);
    };
    write(0);
    let writing = thread::spawn(move || (1..=9).for_each(write));
    poll("the last write", || {
        let sum = sum_over_keys(&mut reader, 3, "9 * n + redis.call('getrange', key, -1, -1)");
        assert!(sum.parse().is_ok_and(|digits: u32| digits.is_multiple_of(111)), "{sum}");
        (sum == "999").then_some(())
    });
    writing.join().unwrap();
}
