//! Runs a node with default settings under a memory limit, and fills it in many ways.
//!
//! Each way must end with `-OOM` or with a limit of its own, and never with the end of the node.
//! Afterwards the node must delete the data and accept writes again.

mod limit;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::resp::{self, RespClient};
use quorate_harness::{Cluster, millis, poll};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::reply::Reply;

use limit::{Kind, Limit};

/// The command line.
#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    /// What limits the memory; `data` is used if no cgroup can be created
    #[arg(long, value_enum, default_value_t = Kind::Cgroup)]
    limit: Kind,
    /// The limit in MiB
    #[arg(long, default_value_t = 400)]
    mib: usize,
    /// The ways to fill the node [default: all]
    ways: Vec<String>,
}

/// Fills a node, and returns what it has accepted.
type Way = fn(&Limit) -> String;

const WAYS: [(&str, Way); 16] = [
    ("small-keys", |limit| keys(limit, 100, 1)),
    ("keys", |limit| keys(limit, 100_000, 8)),
    ("large-keys", |limit| keys(limit, 8 << 20, 3)),
    ("short-commands", short_commands),
    ("locks", locks),
    ("messages", messages),
    ("groups", groups),
    ("consumers", consumers),
    ("topics", topics),
    ("scripts", scripts),
    ("stored-replies", stored_replies),
    ("cache", cache),
    ("clients", clients),
    ("snapshots", snapshots),
    ("follower", follower),
    ("eviction", eviction),
];

pub(crate) fn run(flags: &Flags) -> ExitCode {
    if let Some(unknown) = flags.ways.iter().find(|name| WAYS.iter().all(|(way, _)| way != name)) {
        println!("{unknown} is none of {}", WAYS.map(|(name, _)| name).join(", "));
        return ExitCode::FAILURE;
    }
    // The clients of one way need thousands of sockets.
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let _ = rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: files.maximum, ..files },
    );
    let limit = Limit::new(flags.limit, flags.mib);
    println!("limit: {:?}, {} MiB", limit.kind, limit.mib);
    let mut code = ExitCode::SUCCESS;
    for (name, way) in WAYS {
        if flags.ways.is_empty() || flags.ways.iter().any(|wanted| wanted == name) {
            let start = millis();
            let result = catch_unwind(AssertUnwindSafe(|| way(&limit)));
            code = if result.is_ok() { code } else { ExitCode::FAILURE };
            println!("{name}: {} ({} s)", result.as_deref().unwrap_or("FAILED"), (millis() - start) / 1000);
        }
    }
    code
}

fn start(limit: &Limit, flags: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::plan(1);
    cluster.flags = flags.to_vec();
    limit.spawn(&mut cluster, 1);
    cluster.wait_ready(1);
    cluster
}

/// Sends the commands as one pipeline, and returns how many are not refused with `-OOM`.
fn send_all(client: &mut RespClient, commands: impl Iterator<Item = String>) -> usize {
    let commands: Vec<String> = commands.collect();
    let is_accepted = |reply: &&resp::Value| {
        let resp::Value::Error(error) = reply else { return true };
        assert!(error.starts_with("OOM "), "{reply}");
        false
    };
    client.pipeline(commands.iter().map(|command| command.split(' '))).iter().filter(is_accepted).count()
}

/// Sends `command(n)` for rising n, `window` at a time, until all were refused for a second.
/// Returns the number of accepted commands.
fn fill(address: SocketAddr, window: usize, command: impl Fn(usize) -> String) -> usize {
    let mut client = RespClient::new(address);
    let (mut accepted, mut accepted_at) = (0, millis());
    while millis() < accepted_at + 1000 {
        let more = send_all(&mut client, (accepted..accepted + window).map(&command));
        if more > 0 {
            (accepted, accepted_at) = (accepted + more, millis());
        }
    }
    accepted
}

fn fill_with_keys(cluster: &Cluster, prefix: &str, bytes: usize) -> usize {
    let value = "v".repeat(bytes);
    fill(cluster.address(1), ((4 << 20) / bytes).clamp(1, 1000), |n| format!("SET {prefix}{n} {value}"))
}

/// Deletes the data with `commands`, and waits until a write succeeds.
fn free(cluster: &Cluster, commands: impl Iterator<Item = String>) {
    let (mut client, commands) = (cluster.resp_client(1), commands.collect::<Vec<_>>());
    for window in commands.chunks(1000) {
        assert_eq!(send_all(&mut client, window.iter().cloned()), window.len(), "{} is refused", window[0]);
    }
    let write = || (0..8).map(|_| format!("SETRANGE again-{} 1000000 v", millis()));
    poll("an accepted write", || (send_all(&mut client, write()) == 8).then_some(()));
}

fn flush(cluster: &Cluster) {
    free(cluster, ["FLUSHALL".to_owned()].into_iter());
}

fn keys(limit: &Limit, bytes: usize, connections: usize) -> String {
    let cluster = &start(limit, &[]);
    let count: usize = std::thread::scope(|scope| {
        let writer = |n| scope.spawn(move || fill_with_keys(cluster, &format!("{n}:"), bytes));
        let writers: Vec<_> = (0..connections).map(writer).collect();
        writers.into_iter().map(|writer| writer.join().expect("the writer succeeds")).sum()
    });
    let used = metric(cluster, 1, "quorate_store_bytes") >> 20;
    assert!(used > limit.mib as u64 * 2 / 5, "the node accepts only {used} MiB");
    assert!(cluster.client(1).ask_all("STATUS").contains("shard: 0"));
    // Scattered deletions return little memory to the system.
    free(
        cluster,
        (0..connections)
            .flat_map(|c| (0..count / connections).step_by(2).map(move |n| format!("DEL {c}:{n}"))),
    );
    fill_with_keys(cluster, "other", 300_000);
    flush(cluster);
    format!("{count} keys with {used} MiB")
}

/// Each command is short, and creates a long value.
fn short_commands(limit: &Limit) -> String {
    let cluster = start(limit, &[]);
    let mut client = cluster.client(1);
    assert_eq!(client.ask("MULTI"), "+OK");
    (0..1000).for_each(|n| assert_eq!(client.ask(&format!("SETRANGE t{n} 8000000 v")), "+QUEUED"));
    assert!(client.ask("EXEC").starts_with("-OOM"));
    let count = fill(cluster.address(1), 1000, |n| format!("SETRANGE k{n} 8000000 v"));
    flush(&cluster);
    format!("{count} values of 8 MB")
}

fn locks(limit: &Limit) -> String {
    let cluster = start(limit, &[]);
    let count = fill(cluster.address(1), 1000, |n| format!("LOCK {n:0100} OWNER {n} TTL 3600000"));
    assert_eq!(cluster.client(1).ask(&format!("RENEW {:0100} OWNER 0", 0)), "3600000");
    free(&cluster, (0..count / 2).map(|n| format!("UNLOCK {n:0100} OWNER {n}")));
    format!("{count} locks")
}

/// The bodies move to files, but each message keeps a little memory.
fn messages(limit: &Limit) -> String {
    let cluster = start(limit, &[]);
    let count = fill(cluster.address(1), 1000, |_| "PUB jobs m".into());
    assert!(!cluster.client(1).ask("FETCH jobs").starts_with(['-', '(']));
    free(&cluster, ["PURGE jobs".to_owned()].into_iter());
    format!("{count} messages")
}

/// Each message needs memory in each group, and many pipelines arrive at once.
fn groups(limit: &Limit) -> String {
    let cluster = &start(limit, &[]);
    assert_eq!(send_all(&mut cluster.resp_client(1), (0..63).map(|n| format!("GROUPADD jobs g{n}"))), 63);
    let count: usize = std::thread::scope(|scope| {
        let publisher =
            |c| scope.spawn(move || fill(cluster.address(1), 1000, |n| format!("PUB jobs m KEY {c}-{n}")));
        let publishers: Vec<_> = (0..12).map(publisher).collect();
        publishers.into_iter().map(|publisher| publisher.join().expect("the publisher succeeds")).sum()
    });
    assert!(!cluster.client(1).ask("FETCH jobs").starts_with(['-', '(']));
    free(cluster, ["QDEL jobs".to_owned()].into_iter());
    format!("{count} messages in 64 groups")
}

/// Many consumers fetch large messages at once, while keys have filled the node.
fn consumers(limit: &Limit) -> String {
    let cluster = &start(limit, &[]);
    let (mut client, body) = (cluster.resp_client(1), "m".repeat(500_000));
    (0..1200).for_each(|_| {
        poll("a message", || {
            (send_all(&mut client, [format!("PUB jobs {body}")].into_iter()) == 1).then_some(())
        })
    });
    fill_with_keys(cluster, "k", 100_000);
    // The node may refuse a consumer, or disconnect it.
    let fetch = || {
        cluster
            .resp_client(1)
            .try_ask(["FETCH", "jobs", "COUNT", "100"])
            .map_or(0, |reply| reply.elements().len())
    };
    let count: usize = std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..32).map(|_| scope.spawn(fetch)).collect();
        consumers.into_iter().map(|consumer| consumer.join().expect("the consumer succeeds")).sum()
    });
    assert!(count > 0, "no consumer gets a message");
    flush(cluster);
    format!("{count} messages of 500 KB")
}

fn topics(limit: &Limit) -> String {
    let cluster = start(limit, &[]);
    let count = fill(cluster.address(1), 1000, |n| format!("GROUPADD t{} {n:0900}", n / 32));
    free(&cluster, (0..count / 64).map(|n| format!("QDEL t{n}")));
    format!("{count} consumer groups")
}

/// Scripts take all the memory that they may, while the keys have filled the node.
fn scripts(limit: &Limit) -> String {
    let cluster = start(limit, &[]);
    let count = fill_with_keys(&cluster, "k", 100_000);
    let mut client = cluster.client(1);
    for n in 0..300 {
        assert!(!client.ask(&format!("SCRIPT LOAD \"return {n} --{:030000}\"", 0)).is_empty());
    }
    for _ in 0..5 {
        let reply = client.ask("EVAL \"local t={} for i=1,1e6 do t[i]=string.rep('v',1e5)..i end\" 0");
        assert!(reply.starts_with('-'), "{reply}");
    }
    flush(&cluster);
    format!("{count} keys beside them")
}

/// Client sessions never confirm their replies, which contain replaced values.
fn stored_replies(limit: &Limit) -> String {
    let cluster = start(limit, &[]);
    assert_eq!(cluster.client(1).ask("SETRANGE replaced 999999 v"), "1000000");
    fill_with_keys(&cluster, "k", 100_000);
    let (value, mut stored) = ("v".repeat(1_000_000), 0);
    for _ in 0..12 {
        let mut socket = Socket::new(cluster.address(1));
        let Reply::Array(session) = socket.ask(request(1, "SESSION OPEN")) else { panic!("no session") };
        let Reply::Int(id) = session[0] else { panic!("{session:?}") };
        for seq in 1..=25 {
            let mut frame = request(1 + seq, &format!("SET replaced {value} GET"));
            frame.client = Some(ClientSeq { client: ClientId(id.cast_unsigned()), seq, lowest: 1 });
            stored += usize::from(socket.ask(frame).failure().is_none());
        }
    }
    assert!(stored < 300, "no request was refused");
    flush(&cluster);
    format!("{stored} replies of 1 MB beside the keys")
}

/// Clients read missing keys, with a cache that may be larger than the node.
fn cache(limit: &Limit) -> String {
    let cluster = start(limit, &["--cache-max-memory", "4g"]);
    let mut socket = Socket::new(cluster.address(1));
    for round in 0..limit.mib {
        socket.send((0..1000).map(|n| format!("GET {round:0500}{n:0500}\n")).collect::<String>().as_bytes());
        (0..1000).for_each(|_| assert_eq!(socket.line(), "(nil)"));
    }
    let cached = metric(&cluster, 1, "quorate_cache_entries");
    flush(&cluster);
    format!("{cached} cached keys")
}

/// Clients send incomplete requests, read no replies and subscribe, while the node is full.
fn clients(limit: &Limit) -> String {
    let cluster = start(limit, &[]);
    fill_with_keys(&cluster, "k", 100_000);
    let partial = |length: usize| {
        let mut set = resp::encode(["SET", "k", &"v".repeat(length)]);
        set.truncate(set.len() - 3);
        set
    };
    let channels = |c: usize| (0..2000).map(|n| format!("SUBSCRIBE {c:0500}{n:0500}\n")).collect::<String>();
    let mut sockets = Vec::new();
    let mut connect = |bytes: &[u8]| {
        sockets.push(Socket::new(cluster.address(1)));
        sockets.last_mut().expect("it was just added").try_send(bytes);
    };
    (0..60).for_each(|_| connect(&partial(8_000_000)));
    (0..60).for_each(|_| connect(&b"GET k1\n".repeat(1000)));
    (0..60).for_each(|c| connect(channels(c).as_bytes()));
    (0..6000).for_each(|_| connect(&partial(60_000)));
    poll("a reply to PING", || (cluster.client(1).try_ask_line("PING")? == "+PONG").then_some(()));
    let connected = metric(&cluster, 1, "quorate_connections");
    flush(&cluster);
    format!("{connected} of {} connections stay", sockets.len())
}

/// A snapshot in progress keeps the old values of the keys that are overwritten.
fn snapshots(limit: &Limit) -> String {
    let mut cluster = start(limit, &[]);
    let count = fill_with_keys(&cluster, "k", 100_000);
    let (mut client, value, mut replaced) = (cluster.resp_client(1), "w".repeat(100_000), 0);
    for first in (0..4 * count).step_by(100) {
        replaced +=
            send_all(&mut client, (first..first + 100).map(|n| format!("SET k{} {value}", n % count)));
    }
    assert!(replaced > 0, "only {replaced} writes that need no memory were accepted");
    // A starting node maps its files, which needs as much address space again.
    if limit.kind != Kind::AddressSpace {
        cluster.kill(1);
        limit.spawn(&mut cluster, 1);
        cluster.wait_ready(1);
        assert_eq!(cluster.client(1).ask("STRLEN k1"), "100000");
    }
    flush(&cluster);
    format!("{replaced} of {} overwrites", 4 * count)
}

/// Only one of three nodes has the limit. It is stopped for a while, and then needs a snapshot.
fn follower(limit: &Limit) -> String {
    let mut cluster = Cluster::plan(3).with_default_timing();
    (1..=2).for_each(|id| cluster.spawn(id));
    limit.spawn(&mut cluster, 3);
    (1..=3).for_each(|id| cluster.wait_ready(id));
    let count = fill_with_keys(&cluster, "k", 100_000);
    let refusal = cluster.client(2).ask("SETRANGE more 8000000 v");
    assert!(refusal.contains("the memory of node 3 is full"), "{refusal}");
    let holds_keys = |cluster: &Cluster| {
        let keys = |id| metric(cluster, id, "quorate_store_keys");
        poll("equal replicas", || {
            (keys(3) == keys(1) && cluster.client(3).ask("STRLEN k1") == "100000").then_some(())
        });
    };
    holds_keys(&cluster);
    if limit.kind != Kind::AddressSpace {
        assert_eq!(cluster.stop(3), Some(0));
        let mut client = cluster.client(1);
        poll("a deletion", || (!client.ask("DEL k0").starts_with('-')).then_some(()));
        let more = fill_with_keys(&cluster, "more", 100_000);
        assert!(more < count / 4, "{more} keys are accepted while node 3 is down");
        assert_eq!(client.ask("DEL k2 k3 k4"), "3");
        (1..=2).for_each(|id| assert_eq!(cluster.client(id).ask("SNAPSHOT"), "+OK"));
        limit.spawn(&mut cluster, 3);
        cluster.wait_ready(3);
        holds_keys(&cluster);
    }
    flush(&cluster);
    format!("{count} keys")
}

/// With `--store-eviction lru`, keys are evicted although `--store-max-memory` is far away.
fn eviction(limit: &Limit) -> String {
    let cluster = start(limit, &["--store-eviction", "lru"]);
    let (mut client, value) = (cluster.resp_client(1), "v".repeat(100_000));
    let write = |round: usize| send_all(&mut client, (0..10).map(|n| format!("SET {round}:{n} {value}")));
    let (accepted, all) = ((0..3 * limit.mib).map(write).sum::<usize>(), 30 * limit.mib);
    let used = metric(&cluster, 1, "quorate_store_bytes") >> 20;
    assert!(accepted > all * 3 / 4 && used > limit.mib as u64 / 4, "{accepted} writes, {used} MiB");
    format!("{accepted} of {all} writes, {used} MiB stay")
}
