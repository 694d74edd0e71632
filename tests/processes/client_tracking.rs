//! Tests CLIENT TRACKING on real nodes, with a client that reads nothing.
//!
//! The tests also compare the replies with those of a real redis-server, and use the client-side
//! cache of redis-py. If one of these programs is not installed, its test is skipped, or fails if
//! `CI` is set.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_harness::external_programs::{RedisServer, is_installed};
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Client, Cluster, poll, run};

/// A message that a client receives.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Message {
    /// A reply, as text.
    Reply(String),
    /// An invalidation of these keys.
    Invalidate(Vec<String>),
    /// An invalidation of all keys.
    InvalidateAll,
}

/// A RESP3 connection whose client caches values.
struct CachingClient(RespClient);

impl CachingClient {
    /// Connects with RESP3, but does not enable tracking.
    fn to(address: SocketAddr) -> Self {
        let mut this = Self(RespClient::new(address));
        assert!(this.ask("HELLO 3").contains("proto 3"));
        this
    }

    /// Connects and enables tracking with these options.
    fn tracking(address: SocketAddr, options: &str) -> Self {
        let mut this = Self::to(address);
        assert_eq!(this.ask(format!("CLIENT TRACKING ON {options}").trim_end()), "OK");
        this
    }

    fn read_message(&mut self) -> Message {
        match self.0.read() {
            Value::Push(push) => {
                let [kind, keys] = &push[..] else { panic!("{push:?} is no invalidation") };
                assert_eq!(kind.text(), "invalidate");
                match keys {
                    Value::Nil(line) if line == "_" => Message::InvalidateAll,
                    Value::Array(keys) => Message::Invalidate(keys.iter().map(Value::text).collect()),
                    _ => panic!("{push:?} names no keys"),
                }
            }
            reply => Message::Reply(reply.text()),
        }
    }

    /// Sends a command. Returns its reply, and the invalidations that arrived before the reply.
    fn ask_with_pushes(&mut self, line: &str) -> (String, Vec<Message>) {
        self.0.send(line.split(' '));
        let mut pushes = Vec::new();
        loop {
            match self.read_message() {
                Message::Reply(reply) => return (reply, pushes),
                push => pushes.push(push),
            }
        }
    }

    fn ask(&mut self, line: &str) -> String {
        self.ask_with_pushes(line).0
    }

    /// Returns all invalidations that have arrived. The reply to a PING shows that there are no
    /// more.
    fn pushes(&mut self) -> Vec<Message> {
        self.ask_with_pushes("PING").1
    }

    /// Reads a key until the client may cache the value. This is possible only when the node has
    /// cached the key itself. Before that, the node sends an invalidation after each reply.
    fn read_cacheable(&mut self, key: &str) -> String {
        poll("a value that the client may cache", || {
            let value = self.ask(&format!("GET {key}"));
            self.pushes().is_empty().then_some(value)
        })
    }
}

fn invalidation(keys: &[&str]) -> Message {
    Message::Invalidate(keys.iter().map(|&key| key.to_owned()).collect())
}

/// Writes a key until the client gets an invalidation. A client with BCAST gets invalidations for
/// all writes. But its node must first ask the leader of the shard to report them, and the writes
/// before that are not reported.
fn wait_for_broadcasts(client: &mut CachingClient, writer: &mut Client, key: &str) {
    poll("the first invalidation", || {
        writer.ask(&format!("SET {key} x"));
        (0..20).find_map(|_| {
            std::thread::park_timeout(Duration::from_millis(5));
            client.pushes().contains(&invalidation(&[key])).then_some(())
        })
    });
}

#[test]
fn a_client_that_does_not_read_its_invalidations_is_disconnected() {
    let cluster = Cluster::start(1);
    let mut writer = CachingClient::to(cluster.address(1));
    let mut slow_reader = CachingClient::tracking(cluster.address(1), "BCAST");
    wait_for_broadcasts(&mut slow_reader, &mut cluster.client(1), "{t}");
    // The client does not read its messages. The kernel buffers some MiB of them, and then the node
    // stores up to `PUSHES_MAX` bytes. After that, the node must disconnect the client.
    let tail = "x".repeat(980);
    let many: Vec<String> = (0..1000).map(|n| format!("{{t}}{n:04}{tail} v")).collect();
    let line = format!("MSET {}", many.join(" "));
    poll("the disconnection of the slow reader", || {
        assert_eq!(writer.ask(&line), "OK");
        cluster.log(1).contains(": its client does not read its replies").then_some(())
    });
    assert_eq!(writer.ask("GET {t}"), "x");
}

#[test]
fn the_tracking_commands_reply_as_redis_does() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1);
    CachingClient::tracking(cluster.address(1), "").read_cacheable("{t}a");
    let (mut ours, mut theirs) = (CachingClient::to(cluster.address(1)), CachingClient::to(redis.address));
    let script = "\
        CLIENT TRACKING|CLIENT TRACKING MAYBE|CLIENT TRACKING ON WHAT|CLIENT TRACKING ON PREFIX|CLIENT CACHING|\
        CLIENT CACHING YES|CLIENT TRACKINGINFO|CLIENT GETREDIR|CLIENT TRACKING ON PREFIX a|\
        CLIENT TRACKING ON BCAST OPTIN|CLIENT TRACKING ON OPTIN OPTOUT|\
        CLIENT TRACKING ON BCAST PREFIX a PREFIX ab|CLIENT TRACKING ON BCAST PREFIX a PREFIX b|\
        CLIENT TRACKING ON BCAST PREFIX bc|CLIENT TRACKING ON BCAST PREFIX a|CLIENT TRACKING ON|\
        CLIENT TRACKING ON BCAST PREFIX c NOLOOP|CLIENT TRACKINGINFO|CLIENT TRACKING ON BCAST|\
        CLIENT TRACKINGINFO|CLIENT CACHING YES|CLIENT TRACKING OFF BCAST|CLIENT TRACKING ON BCAST|\
        CLIENT TRACKING ON BCAST PREFIX a|CLIENT TRACKING OFF|\
        CLIENT TRACKING ON OPTIN|CLIENT TRACKING ON OPTOUT|CLIENT CACHING NO|CLIENT CACHING MAYBE|\
        CLIENT CACHING YES|CLIENT TRACKINGINFO|GET {t}a|CLIENT TRACKINGINFO|CLIENT TRACKING ON BCAST|\
        GET {t}a|SET {t}a 1|CLIENT CACHING YES|CLIENT GETREDIR|GET {t}a|SET {t}a 2|SET {t}a 3|\
        CLIENT CACHING YES|MULTI|INCR {t}b|EXEC|CLIENT TRACKINGINFO|\
        CLIENT TRACKING OFF|CLIENT TRACKING ON OPTOUT|CLIENT CACHING NO|CLIENT TRACKINGINFO|\
        GET {t}a|SET {t}a 1|GET {t}a|SET {t}a 2|GET {t}a|DEL {t}a|GET {t}a|SETNX {t}a 1|\
        CLIENT TRACKING OFF|CLIENT TRACKING ON NOLOOP|GET {t}a|SET {t}a 1|CLIENT TRACKINGINFO|\
        RESET|HELLO 3|CLIENT TRACKINGINFO|CLIENT TRACKING ON|GET {t}a|FLUSHALL";
    for line in script.split('|').filter(|line| *line != "HELLO 3") {
        let both = [&mut ours, &mut theirs].map(|client| {
            let (reply, mut pushes) = client.ask_with_pushes(line);
            // If a client changes a key that it caches, Redis sends the invalidation after the
            // reply, and Quorate sends it before the reply. So the test sends a PING to read late
            // invalidations. This is not possible after CLIENT CACHING, which a PING would reset,
            // and after MULTI, which would queue the PING.
            if !line.starts_with("CLIENT") && line != "MULTI" && line != "INCR {t}b" {
                pushes.extend(client.pushes());
            }
            if line != "FLUSHALL" {
                // When a node of Quorate begins to receive notices of writes, it may have missed
                // earlier ones. So it sends an invalidation of all keys, which Redis does not do.
                pushes.retain(|push| *push != Message::InvalidateAll);
            }
            if line == "RESET" {
                client.ask("HELLO 3");
            }
            (reply, pushes)
        });
        let [(ours, our_pushes), (theirs, their_pushes)] = &both;
        let equal =
            if theirs.starts_with('-') { ours.starts_with(theirs.trim_end()) } else { ours == theirs };
        assert!(equal, "{line}\nours: {ours}\nredis: {theirs}");
        assert_eq!(our_pushes, their_pushes, "{line}");
    }
}

#[test]
fn the_client_side_cache_of_redis_py_works_with_every_node() {
    let mut probe = Command::new("python3");
    if !is_installed("redis-py with client-side caching", probe.args(["-c", "import redis.cache"])) {
        return;
    }
    let cluster = Cluster::start(3);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("redis_py_cache.py");
    let ports = (1..=3).map(|node| cluster.port(node).to_string());
    let output = run(Command::new("python3").args(["-W", "error"]).arg(script).args(ports), "");
    assert_eq!((output.code, output.out.as_str(), output.err.as_str()), (Some(0), "all checks passed\n", ""));
}
