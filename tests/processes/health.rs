//! Tests what `can-stop`, `/readyz`, MEMBERS and the log say about slow disks, stops, a lost
//! majority, a wrong address and a clone. `slow_services.c` slows the disks.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use quorate_harness::external_programs::compile_library;
use quorate_harness::releases::copy_directory;
use quorate_harness::{Client, Cluster, Scratch, free_ports, poll, quorate};
use rustix::process::Signal;

fn wait_for_line(cluster: &Cluster, id: usize, line: &str) {
    poll(line, || cluster.log(id).contains(line).then_some(()));
}

/// Waits until `can-stop` has this exit code, and its output has these words.
fn wait_for_can_stop(cluster: &Cluster, id: usize, code: i32, words: &str) {
    poll(&format!("can-stop: {code} {words}"), || {
        let output = quorate(cluster, id, &["can-stop"]);
        (output.code == Some(code) && output.err.contains(words)).then_some(())
    });
}

/// Starts three nodes, of which node 1 leads. While the returned file exists, each sync of the
/// nodes `slow` takes `sync_ms`.
fn start_with_slow_disks(scratch: &Scratch, slow: &[usize], sync_ms: &str) -> Option<(Cluster, PathBuf)> {
    let library = compile_library("slow_services.c", scratch)?;
    let (mut cluster, switch) = (Cluster::plan(3).with_default_timing(), scratch.path().join("slow"));
    for id in 1..=3 {
        let mut command = cluster.command(id);
        if slow.contains(&id) {
            command.env("LD_PRELOAD", &library).env("SYNC_MS", sync_ms).env("SYNC_WHILE", &switch);
        }
        cluster.spawn_with(id, command);
    }
    (1..=3).for_each(|id| cluster.wait_ready(id));
    poll("the preferred leader", || (cluster.leader(2) == 1).then_some(()));
    wait_for_can_stop(&cluster, 2, 0, "");
    fs::write(&switch, "").expect("the file can be written");
    Some((cluster, switch))
}

/// Returns the command of a node, with other values of some flags.
fn command_with(cluster: &Cluster, id: usize, changes: &[(&str, String)]) -> Command {
    let usual = cluster.command(id);
    let mut words: Vec<String> = usual.get_args().map(|word| word.to_string_lossy().into_owned()).collect();
    for (flag, value) in changes {
        let at = words.iter().position(|word| word == flag).expect("the command has the flag");
        words[at + 1].clone_from(value);
    }
    let mut command = Command::new(usual.get_program());
    command.args(words);
    command
}

#[test]
fn a_follower_with_a_stalled_disk_forbids_the_stop_of_the_other_one() {
    let scratch = Scratch::new();
    let Some((cluster, switch)) = start_with_slow_disks(&scratch, &[3], "5000") else { return };
    let mut client = cluster.client(1);
    (0..200).for_each(|n| assert_eq!(client.ask(&format!("SET k {n}")), "+OK"));
    wait_for_can_stop(&cluster, 2, 69, "node 3 has a slow disk");
    let status = cluster.client(3).ask_all("STATUS");
    let lag = status.lines().find_map(|line| line.trim().strip_prefix("lag: ")?.parse::<u64>().ok());
    assert!(lag.is_some_and(|lag| lag > 100), "{status}");
    wait_for_can_stop(&cluster, 3, 0, "");
    wait_for_line(&cluster, 1, "node 3 lags in shard 0");
    let impaired = || cluster.client(2).ask_all("MEMBERS").matches("impairment: has a slow disk").count();
    poll("the impairment", || (impaired() == 1).then_some(()));

    fs::remove_file(switch).expect("the file exists");
    wait_for_line(&cluster, 1, "node 3 has caught up");
    wait_for_can_stop(&cluster, 2, 0, "");
    poll("the end of the impairment", || (impaired() == 0).then_some(()));
    assert_eq!(cluster.log(1).matches("node 3 lags").count(), 1);
}

/// Such a follower never lacks an entry for a second, but would make each write as slow as it is.
#[test]
fn a_disk_that_is_slower_than_the_others_is_logged_and_forbids_a_stop() {
    let scratch = Scratch::new();
    let Some((cluster, _)) = start_with_slow_disks(&scratch, &[3], "400") else { return };
    wait_for_line(&cluster, 3, "slow disk: a write took");
    wait_for_can_stop(&cluster, 2, 69, "node 3 has a slow disk");
}

#[test]
fn equally_slow_disks_permit_a_stop() {
    let scratch = Scratch::new();
    let Some((cluster, _)) = start_with_slow_disks(&scratch, &[1, 2, 3], "260") else { return };
    (1..=3).for_each(|id| wait_for_line(&cluster, id, "slow disk: a write took"));
    (1..=3).for_each(|id| wait_for_can_stop(&cluster, id, 0, ""));
}

#[test]
fn a_node_that_the_others_cannot_reach_says_so() {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    cluster.stop(3);
    let [port] = free_ports();
    let command = command_with(&cluster, 3, &[("--peer-listen", format!("127.0.0.1:{port}"))]);
    cluster.spawn_with(3, command);
    wait_for_line(&cluster, 3, &format!("node 1 cannot reach this node at {}", cluster.peer_address(3)));
    for id in [1, 3] {
        poll("the fault", || {
            (cluster.client(id).ask_all("MEMBERS").matches("fault: unreachable").count() == 1).then_some(())
        });
    }
    wait_for_can_stop(&cluster, 2, 69, "node 3 does not answer");
}

#[test]
fn a_clone_is_refused_and_named() {
    let (mut cluster, scratch) = (Cluster::plan(3).with_default_timing().spawned(), Scratch::new());
    let (copy, log) = (scratch.path().join("copy"), scratch.path().join("log"));
    cluster.stop(3);
    copy_directory(&cluster.data_dir(3), &copy);
    cluster.spawn(3);
    cluster.wait_ready(3);
    let [client, peer, admin] = free_ports().map(|port| format!("127.0.0.1:{port}"));
    let changes = [
        ("--data-dir", copy.display().to_string()),
        ("--listen", client.clone()),
        ("--peer-listen", peer),
        ("--admin-listen", admin),
    ];
    // The process ends with its standard input, also if the test fails.
    let mut command = command_with(&cluster, 3, &changes);
    command.arg("--end-with-stdin").stdin(Stdio::piped()).stderr(fs::File::create(&log).expect("a new file"));
    let mut clone = command.spawn().expect("the server starts");

    let cause = "node 3 runs twice: one process has answered at its address";
    poll("the log of the clone", || fs::read_to_string(&log).ok().filter(|log| log.contains(cause)));
    wait_for_line(&cluster, 1, cause);
    for address in [cluster.address(1), client.parse().expect("an address")] {
        poll("the fault", || {
            Client::try_new(address)?.try_ask_all("MEMBERS").filter(|rows| rows.contains("fault: cloned"))
        });
    }
    let mut original = cluster.client(3);
    (1..=200).for_each(|n| assert_eq!(original.ask("INCR n"), n.to_string()));

    cluster.signal(3, rustix::process::Signal::STOP);
    wait_for_line(&cluster, 1, "node 3 is silent: its connections are open");
    cluster.signal(3, rustix::process::Signal::CONT);

    clone.kill().expect("the clone runs");
    clone.wait().expect("a child process");
    poll("the end of the fault", || (!cluster.client(1).ask_all("MEMBERS").contains("cloned")).then_some(()));
    cluster.crash(3);
    assert!(!cluster.log(3).contains("runs twice"), "a restart is no clone");
}

#[test]
fn a_node_that_stops_is_not_ready() {
    let mut cluster = Cluster::start(1);
    poll("a ready node", || {
        cluster.http(1, "GET /readyz").filter(|reply| reply.ends_with("\r\n\r\nready\n"))
    });
    let head = cluster.http(1, "HEAD /readyz").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");

    // The node waits some seconds for a client that does not read its replies.
    let mut reader = cluster.resp_client(1);
    reader.ask(["SET", "large", &"v".repeat(8 << 20)]);
    (0..4).for_each(|_| reader.send(["GET", "large"]));
    reader.read();
    cluster.signal(1, Signal::TERM);
    let reply = poll("the refusal", || {
        cluster.http(1, "GET /readyz").filter(|reply| reply.starts_with("HTTP/1.1 503 "))
    });
    assert!(reply.ends_with("this node stops\n"), "{reply}");
}

fn wait_for_readiness(cluster: &Cluster, id: usize, status: &str) -> String {
    let start = format!("HTTP/1.1 {status} ");
    poll(&start, || cluster.http(id, "GET /readyz").filter(|reply| reply.starts_with(&start)))
}

/// Frozen nodes keep their connections open. The session of the remaining node lasts for some more
/// seconds, so it cannot be the reason.
#[test]
fn a_node_without_a_majority_is_not_ready_and_logs_why() {
    std::thread::scope(|scope| {
        for is_leader in [true, false] {
            scope.spawn(move || {
                let mut cluster = Cluster::plan(3).with_default_timing().spawned();
                let left = if is_leader { cluster.leader(1) } else { 1 + cluster.leader(1) % 3 };
                let frozen: Vec<usize> = (1..=3).filter(|id| *id != left).collect();
                wait_for_readiness(&cluster, left, "200");
                frozen.iter().for_each(|id| cluster.signal(*id, Signal::STOP));
                assert!(wait_for_readiness(&cluster, left, "503").contains("needs a majority"));
                assert!(cluster.client(left).ask("READY").starts_with("-LOADING"));
                assert!(cluster.client(left).ask_all("STATUS").contains("session: open"));
                assert_eq!(cluster.client(left).ask_all("MEMBERS").matches("contact: none").count(), 2);

                let cause = format!("does not hear from nodes {}, {}", frozen[0], frozen[1]);
                poll(&cause, || cluster.log(left).contains(&cause).then_some(()));
                frozen.iter().for_each(|id| cluster.signal(*id, Signal::CONT));
                wait_for_readiness(&cluster, left, "200");
                let lines = [
                    format!("node {} is silent: its connections are open", frozen[0]),
                    format!("node {} is back", frozen[0]),
                    "no leader in shard 0".to_owned(),
                    "all shards have a leader again".to_owned(),
                ];
                for line in lines {
                    poll(&line, || cluster.log(left).contains(&line).then_some(()));
                    assert_eq!(cluster.log(left).matches(&line).count(), 1, "{line}");
                }
                let blame = format!("node {left} is silent");
                assert!(
                    !cluster.log(frozen[0]).contains(&blame),
                    "a node must not blame others for its pause"
                );
            });
        }
    });
}

#[test]
fn no_node_may_stop_just_after_another_one() {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    let leader = cluster.leader(1);
    let (stopped, asked) = (1 + leader % 3, 1 + (leader + 1) % 3);
    let mut client = cluster.client(asked);
    poll("the permissions", || (client.ask_all("MEMBERS").matches("stop: ok").count() == 3).then_some(()));
    cluster.stop(stopped);
    let refusal = quorate(&cluster, asked, &["can-stop"]);
    assert_eq!(refusal.code, Some(69), "{}", refusal.err);
    let cause = format!("up-to-date replicas: node {stopped} does not answer");
    poll(&cause, || (client.ask_all("MEMBERS").matches(&cause).count() == 2).then_some(()));
}
