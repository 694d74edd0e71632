//! Tests SLOWLOG and its settings.

use quorate_harness::external_programs::RedisServer;
use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::users::{PASSWORD, add_user, log_in};
use quorate_harness::{Cluster, millis, poll};
use rustix::process::Signal;

const LOG_ALL: &str = "CONFIG SET slowlog-log-slower-than 0";

fn ask(client: &mut RespClient, line: &str) -> String {
    client.ask(line.split(' ')).text()
}

/// Returns the commands in the slow log, the oldest first.
fn commands(client: &mut RespClient) -> Vec<String> {
    let entries = client.ask(["SLOWLOG", "GET", "-1"]);
    entries.elements().iter().rev().map(|entry| entry.elements()[3].text()).collect()
}

#[test]
fn slowlog_answers_as_redis_does() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1);
    let replies = [redis.address, cluster.address(1)].map(|address| {
        let mut client = RespClient::new(address);
        let many = |keys: usize| format!("DEL{}", " k".repeat(keys));
        let long = |bytes: usize| format!("SET k {}", "v".repeat(bytes));
        let mut lines = ["CLIENT SETNAME me", LOG_ALL, "SLOWLOG RESET", "GET", "NONSENSE"].map(String::from).to_vec();
        lines.extend([many(31), many(32), many(100), long(128), long(129)]);
        lines.extend(vec!["GET k".to_owned(); 20]);
        lines.iter().for_each(|line| drop(ask(&mut client, line)));
        let mut seen = commands(&mut client);
        let newest = client.ask(["SLOWLOG", "GET", "1"]);
        let [Value::Int(_), Value::Int(_), Value::Int(_), _, address, name] = newest.elements()[0].elements() else {
            panic!("{newest}")
        };
        assert!(address.text().starts_with("127.0.0.1:") && name.text() == "me", "{newest}");
        assert_eq!(client.ask(["SLOWLOG", "GET"]).elements().len(), 10);
        let lines = "SLOWLOG LEN,SLOWLOG GET 0,SLOWLOG GET -2,SLOWLOG GET x,CONFIG GET slowlog-max-len,\
            CONFIG SET slowlog-max-len 3 slowlog-log-slower-than -1,CONFIG GET slowlog-log-*,SLOWLOG RESET,SLOWLOG LEN";
        seen.extend(lines.split(',').map(|line| ask(&mut client, line)));
        seen
    });
    assert_eq!(replies[1], replies[0]);
}

#[test]
fn scripts_transactions_and_frames_appear() {
    let cluster = Cluster::start(1);
    let (mut client, mut frames) = (cluster.resp_client(1), Socket::new(cluster.address(1)));
    let lines = [
        LOG_ALL,
        "SLOWLOG RESET",
        "EVAL return(redis.call('INCR','n')) 0",
        "MULTI",
        "INCR n",
        "PUB t x",
        "EXEC",
    ];
    lines.into_iter().chain(["FETCH empty BLOCK 1ms"]).for_each(|line| drop(ask(&mut client, line)));
    frames.ask(request(1, "INCR m"));
    frames.ask(request(1, "EXEC 0 2 INCR m"));
    let expected = [lines[1], lines[2], "MULTI", "EXEC INCR PUB", "INCR m", "EXEC 0 2 INCR m"];
    assert_eq!(commands(&mut client), expected);
    for wrong in
        ["slowlog-max-len 10001", "slowlog-max-len 2 slowlog-log-slower-than 1s", "slowlog-max-len 2 x y"]
    {
        assert!(ask(&mut client, &format!("CONFIG SET {wrong}")).starts_with("-ERR"), "{wrong}");
    }
    assert_eq!(ask(&mut client, "CONFIG GET slowlog-max-len"), "slowlog-max-len 128");
    assert_eq!(ask(&mut client, "CONFIG SET slowlog-max-len 2"), "OK");
    assert_eq!(ask(&mut client, "SLOWLOG LEN"), "2");
}

#[test]
fn only_an_administrator_sees_the_entries_and_none_has_a_password() {
    let cluster = Cluster::start_secured(1);
    let mut root = cluster.resp_client(1);
    ask(&mut root, &format!("AUTH root {}", cluster.secret_file().password()));
    ask(&mut root, LOG_ALL);
    add_user(&cluster, "ann", "+@all ~ann:* &*");
    let mut ann = log_in(&cluster, 1, "ann");
    for line in ["SLOWLOG GET", "SLOWLOG LEN", "SLOWLOG RESET", LOG_ALL] {
        assert!(ask(&mut ann, line).starts_with("-NOPERM"), "{line}");
    }
    assert!(ask(&mut ann, "SLOWLOG HELP").contains("SLOWLOG GET [count]"));
    ask(&mut ann, &format!("HELLO 3 AUTH ann {PASSWORD}"));
    for line in
        ["ACL GETUSER $", "ACL $", "ACL SETUSER ann $", "CONFIG SET requirepass $", "AUHT ann $", "AUTH $"]
    {
        ask(&mut root, &line.replace('$', PASSWORD));
    }
    let shown = commands(&mut root).join("\n");
    assert!(!shown.contains(PASSWORD) && !shown.contains(&cluster.secret_file().password()), "{shown}");
    for start in ["\nAUTH", "HELLO 3", "ACL GETUSER", "CONFIG SET requirepass"] {
        assert!(shown.contains(&format!("{start} (redacted)")), "{shown}");
    }
    assert_eq!(metric(&cluster, 1, "quorate_errors_total{code=\"WRONGPASS\"}"), 1);
}

#[test]
fn a_slow_commit_is_logged_and_not_displaced_by_its_pipeline() {
    let mut cluster = Cluster::start(2);
    let leader = cluster.leader(1);
    let mut client = cluster.resp_client(leader);
    cluster.signal(3 - leader, Signal::STOP);
    client.send(["SET", "private", "1"]);
    (0..200).for_each(|_| client.send(["PING"]));
    poll("the PINGs", || {
        cluster.client(leader).ask_all("INFO commandstats").contains("cmdstat_ping:calls=200,").then_some(())
    });
    let sent_at_ms = millis();
    poll("half a second", || (millis() > sent_at_ms + 500).then_some(()));
    cluster.signal(3 - leader, Signal::CONT);
    (0..201).for_each(|_| drop(client.read()));
    assert!(commands(&mut client).contains(&"SET private 1".to_owned()));
    assert!(metric(&cluster, leader, "quorate_slow_commands_total") >= 201);
    let log =
        poll("the log line", || Some(cluster.log(leader)).filter(|log| log.contains("a slow command: ")));
    assert!(log.contains("SLOWLOG GET") && !log.contains("private"), "{log}");
    assert!(log.matches("a slow command: ").count() < 10, "{log}");
}
