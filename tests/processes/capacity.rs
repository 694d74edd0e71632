//! What a node that is short of room tells its operator, and which keys it keeps.

use quorate_harness::metrics::{metric, metrics};
use quorate_harness::resp::RespClient;
use quorate_harness::{Cluster, poll, quorate};

fn start(shards: u16, flags: &[&'static str]) -> (Cluster, RespClient) {
    let mut cluster = Cluster::plan(1);
    cluster.shards = shards;
    cluster.flags = flags.to_vec();
    cluster.spawn_all();
    let client = cluster.resp_client(1);
    (cluster, client)
}

fn ask(client: &mut RespClient, line: &str) -> String {
    client.ask(line.split(' ')).text()
}

fn warns(cluster: &Cluster, cause: &str) -> bool {
    metrics(cluster, 1).contains(&format!("quorate_capacity_warning{{cause=\"{cause}\"}} 1"))
}

fn wait_for_warning(cluster: &Cluster, cause: &str, words: &str) {
    poll(words, || {
        (warns(cluster, cause) && quorate(cluster, 1, &["status"]).out.contains(words)).then_some(())
    });
}

#[test]
fn the_status_names_a_full_shard_and_a_setting_that_helps() {
    let (cluster, mut client) = start(4, &["--store-max-memory", "8m"]);
    let mut replies = (0..).map(|n| ask(&mut client, &format!("SETRANGE {{app}}{n} 50000 x")));
    let refusal = replies.find(|reply| reply.starts_with("-OOM")).unwrap();
    let shard = refusal.split("shard ").nth(1).unwrap().split(' ').next().unwrap();
    wait_for_warning(&cluster, "key_limit", &format!("the keys of shard {shard} use 2 MiB"));
    wait_for_warning(&cluster, "key_limit", "to 4 MiB with --store-max-memory 16m");
    assert_eq!(ask(&mut client, "FLUSHALL"), "OK");
    poll("the end of the warning", || (!warns(&cluster, "key_limit")).then_some(()));
}

#[test]
fn only_a_cache_has_a_default_limit_for_its_keys() {
    for (flags, limit) in [(&[][..], 4 << 40), (&["--store-eviction", "lru"], 16 << 30)] {
        let (cluster, _) = start(4, flags);
        poll("the limit", || (metric(&cluster, 1, "quorate_store_max_bytes") == limit).then_some(()));
    }
}

#[test]
fn eviction_leaves_the_results_of_a_topic() {
    let (_cluster, mut client) = start(1, &["--store-max-memory", "1m", "--store-eviction", "lru"]);
    assert_eq!(ask(&mut client, "QSET mail MAXDELIVER 3"), "OK");
    let kept = Vec::from_iter((0..100).map(|id| format!("mail{{mail}}:result:{id}"))).join(" ");
    for key in kept.split(' ').chain(["gone{gone}:result:1"]) {
        assert_eq!(ask(&mut client, &format!("SETRANGE {key} 4999 v")), "5000");
    }
    for n in 0..1000 {
        assert_eq!(ask(&mut client, &format!("SETRANGE page{n} 19999 v")), "20000");
    }
    assert_eq!(ask(&mut client, &format!("EXISTS {kept}")), "100");
    assert_eq!(ask(&mut client, "EXISTS gone{gone}:result:1"), "0");
}

#[test]
fn the_status_warns_when_other_data_takes_the_room_of_a_history() {
    let (cluster, mut client) = start(1, &["--max-memory", "96m"]);
    assert_eq!(ask(&mut client, "QSET jobs HISTORY 1000 3600000"), "OK");
    let id = ask(&mut client, "PUB jobs m");
    ask(&mut client, &format!("QREMOVE jobs {id}"));
    assert!(!warns(&cluster, "history"));
    let value = "v".repeat(20_000);
    let mut names = 0..;
    poll("the warning", || {
        names.find(|n| ask(&mut client, &format!("SET k{n} {value}")) != "OK");
        warns(&cluster, "history").then_some(())
    });
    wait_for_warning(&cluster, "history", "the topic 'jobs' takes no new jobs");
}

#[test]
fn results_keep_a_quarter_of_a_full_cache_in_another_database() {
    let flags = ["--store-max-memory", "4m", "--store-eviction", "lru", "--store-evict-databases", "1"];
    let (cluster, mut jobs) = start(1, &flags);
    let mut cache = cluster.resp_client(1);
    assert_eq!(ask(&mut cache, "SELECT 1"), "OK");
    // About 100 of these values fit.
    let value = "v".repeat(40 << 10);
    let count = |client: &mut RespClient| ask(client, "DBSIZE").parse::<u32>().unwrap();
    for n in 0..100 {
        for part in 0..10 {
            assert_eq!(ask(&mut cache, &format!("SET page{n}:{part} {value}")), "OK");
        }
        if n == 20 {
            assert_eq!(count(&mut jobs), 20);
            assert!(!warns(&cluster, "job_keys"));
        }
        assert_eq!(ask(&mut jobs, &format!("SET result{n} {value} PX 3600000 JOB jobs 0")), "OK");
    }
    poll("a quarter for the results", || (20..=26).contains(&count(&mut jobs)).then_some(()));
    assert!(count(&mut cache) >= 70);
    assert_eq!(ask(&mut jobs, "EXISTS result99"), "1");
    wait_for_warning(&cluster, "job_keys", "deleted before their TTL");
}

fn write_waits(cluster: &Cluster, reason: &str) -> u64 {
    metric(cluster, 1, &format!("quorate_write_waits_total{{reason=\"{reason}\"}}"))
}

#[test]
fn a_write_that_waits_for_eviction_is_counted_once_and_causes_no_warning() {
    let (cluster, mut client) = start(1, &["--store-max-memory", "4m", "--store-eviction", "lru"]);
    // Four of these values fit.
    for n in 0..10 {
        assert_eq!(ask(&mut client, &format!("SETRANGE page{n} 999999 v")), "1000000");
    }
    poll("six waits", || (write_waits(&cluster, "eviction") == 6).then_some(()));
    assert!(!quorate(&cluster, 1, &["status"]).out.contains("writes wait"));
}

#[test]
fn the_status_and_the_log_say_why_a_write_waits_for_memory() {
    let (cluster, mut client) = start(1, &["--store-max-memory", "4m"]);
    assert_eq!(ask(&mut client, &format!("SET result {} PX 3600000 JOB jobs 0", "v".repeat(1 << 20))), "OK");
    assert_eq!(ask(&mut client, "SETRANGE large 3499999 v"), "3500000");
    poll("the wait", || (write_waits(&cluster, "job_keys") == 1).then_some(()));
    let words = "writes wait for memory until results of finished jobs are deleted";
    poll(words, || {
        (quorate(&cluster, 1, &["status"]).out.contains(words) && cluster.log(1).contains(words))
            .then_some(())
    });
}
