//! Checks that a client can send any command to any of three nodes, with the same result.

use std::collections::BTreeMap;

use quorate_tests::support::{Client, Cluster, millis, poll};
use rustix::process::Signal;

/// Returns true if a line equals `expected`. If `expected` ends with `…`, only the beginning must
/// be equal.
fn matches(line: &str, expected: &str) -> bool {
    expected.strip_suffix('…').map_or(line == expected, |start| line.starts_with(start))
}

/// Sends the commands of a script and checks the first line of each reply. `@` in a command stands
/// for the number of the node.
fn run_script(client: &mut Client, script: &[(&str, &str)], node: usize) {
    for (line, expected) in script {
        let line = line.replace('@', &node.to_string());
        let reply = client.ask_all(&line);
        let first = reply.lines().next().unwrap_or_default();
        assert!(matches(first, &expected.replace('@', &node.to_string())), "{line}: {reply}");
    }
}

const KEYS: &[(&str, &str)] = &[
    ("GET key-@", "(nil)"),
    ("SET key-@ one", "+OK"),
    ("GET key-@", "one"),
    ("SET key-@ two NX", "(nil)"),
    ("SET key-@ two XX GET", "one"),
    ("SET other-@ x XX", "(nil)"),
    ("SET other-@ x IFVER 0", "+OK"),
    ("SET other-@ y IFVER 0", "(nil)"),
    ("EXISTS key-@ other-@ nothing-@", "2"),
    ("TTL key-@", "-1"),
    ("TTL nothing-@", "-2"),
    ("EXPIRE nothing-@ 10", "0"),
    ("EXPIRE key-@ 1000", "1"),
    ("TTL key-@", "1000"),
    ("PEXPIRE key-@ 995000", "1"),
    ("SET key-@ three KEEPTTL", "+OK"),
    ("PTTL key-@", "99…"),
    ("PEXPIRE key-@ 2000000", "1"),
    ("TTL key-@", "2000"),
    ("SET key-@ four", "+OK"),
    ("TTL key-@", "-1"),
    ("SET gone-@ x PX 1", "+OK"),
    ("SET late-@ x EX 100", "+OK"),
    ("TTL late-@", "100"),
    ("INCR number-@", "1"),
    ("INCRBY number-@ 41", "42"),
    ("DECR number-@", "41"),
    ("DECRBY number-@ 40", "1"),
    ("INCR key-@", "-ERR value is not an integer or out of range"),
    ("GET key-@", "four"),
    ("DEL key-@ nothing-@ number-@", "2"),
    ("UNLINK other-@", "1"),
    ("EXISTS key-@ other-@", "0"),
];

const LOCKS: &[(&str, &str)] = &[
    ("LOCK lock-@ OWNER b WAIT 0", "(nil)"),
    ("RENEW lock-@ OWNER b", "(nil)"),
    ("UNLOCK lock-@ OWNER b", "-NOTOWNER…"),
    ("UNLOCK lock-@ OWNER a TOKEN 999999", "0"),
    ("RENEW lock-@ OWNER a TTL 60000", "60000"),
    ("LOCKINFO lock-@", "name: lock-@"),
    ("UNLOCK lock-@ OWNER a", "1"),
    ("UNLOCK lock-@ OWNER a", "0"),
    ("LOCKINFO nobody-@", "name: nobody-@"),
    ("RENEW lock-@", "(nil)"),
    ("LOCK pool-@ SLOTS 3 OWNER c TTL 60000", "…"),
    ("KEEPALIVE 70000 c", "1"),
    ("FENCE pool-@ 999999", "0"),
    ("LOCKS MATCH pool-@", "1)…"),
    ("LOCKWAITS", "(empty)"),
    ("LOCKFORCE pool-@", "1"),
    ("LOCKFORCE pool-@", "0"),
];

const NODE: &[(&str, &str)] = &[
    ("PING", "+PONG"),
    ("ping hello", "hello"),
    ("ECHO \"a b\"", "a b"),
    ("SELECT 0", "+OK"),
    ("STATUS", "node: @"),
    ("CLIENT SETNAME node-@", "+OK"),
    ("CLIENT GETNAME", "node-@"),
    ("CONFIG GET appendonly", "appendonly: yes"),
    ("INFO server", "# Server"),
    ("COMMAND INFO get", "1)…"),
    ("HELP LOCK", "1) LOCK name [SHARED | SLOTS n]…"),
    ("nonsense a b", "-ERR unknown command 'nonsense', with args beginning with: 'a' 'b' "),
    ("GET", "-ERR wrong number of arguments for 'get' command; usage: GET key"),
    ("SET a b SOON", "-ERR syntax error: unknown option 'SOON'…"),
    ("SET a b NX XX", "-ERR syntax error: NX, XX and IFVER exclude each other…"),
    ("SET a b EX 0", "-ERR invalid expire time in 'set' command"),
    ("SET a b EX soon", "-ERR value is not an integer or out of range; the unit is seconds"),
    ("QSET t BACKOFF soon", "-ERR…"),
    ("LOCK a TTL -1", "-ERR…"),
    ("CLUSTER INFO", "-ERR CLUSTER is not implemented yet…"),
    ("FETCH jobs GROUP g", "-NOGROUP…"),
    ("AUTH secret", "-ERR AUTH called without any password configured…"),
    ("CLIENT MAINT_NOTIFICATIONS ON", "-ERR unknown subcommand…"),
];

#[test]
fn every_node_serves_every_command() {
    let cluster = Cluster::start(3);
    let mut tokens = Vec::new();
    for node in 1..=3 {
        let mut client = cluster.client(node);
        run_script(&mut client, KEYS, node);
        let first: u64 =
            client.ask(&format!("LOCK lock-{node} OWNER a TTL 50000")).parse().expect("a fencing token");
        let again: u64 = client.ask(&format!("LOCK lock-{node} OWNER a")).parse().expect("a fencing token");
        assert_eq!(first, again, "the same owner gets the same token");
        tokens.push(first);
        run_script(&mut client, LOCKS, node);
        let shared = |client: &mut Client, owner: &str| {
            client.ask(&format!("LOCK shared-{node} SHARED OWNER {owner}")).parse::<u64>().is_ok()
        };
        assert!(shared(&mut client, "a") && shared(&mut client, "b"), "two owners can share a lock");
        assert_eq!(client.ask(&format!("LOCK shared-{node} OWNER c")), "(nil)");
        run_script(&mut client, NODE, node);
        poll("the expiry of a key", || (client.ask(&format!("GET gone-{node}")) == "(nil)").then_some(()));
        assert_eq!(client.ask_all("MEMBERS").matches("node: ").count(), 3);
        assert_eq!(client.ask_all("SHARDS").matches("replicas:").count(), 1);
        assert_eq!(client.ask("QUIT"), "+OK");
        let mut other = cluster.client(node);
        assert!(other.ask("SELECT 1").starts_with("-ERR DB index is out of range"));
        assert!(other.is_closed(), "otherwise the client would write to database 0");
        assert!(client.is_closed());
    }
    assert!(
        tokens.is_sorted_by(|a, b| a < b),
        "fencing tokens must increase, through whichever node: {tokens:?}"
    );
}

#[test]
fn every_node_serves_queues() {
    let cluster = Cluster::start(3);
    for node in 1..=3 {
        let mut producer = cluster.client(node);
        let mut consumer = cluster.client(node % 3 + 1);
        let topic = format!("topic-{node}");
        assert_eq!(producer.ask(&format!("QSET {topic} MAXDELIVER 2")), "+OK");
        let id = producer.ask(&format!("PUB {topic} hello ID once"));
        assert!(id.parse::<u64>().is_ok(), "{id}");
        assert_eq!(
            producer.ask(&format!("PUB {topic} hello ID once")),
            id,
            "a duplicate gets the id of the first message"
        );
        let second = producer.ask(&format!("PUB {topic} world"));
        let fetched = consumer.ask_all(&format!("FETCH {topic}"));
        assert!(fetched.contains(&id) && fetched.contains("hello"), "{fetched}");
        assert_eq!(consumer.ask(&format!("NACK {topic} {id}")), "1");
        let again = consumer.ask_all(&format!("FETCH {topic}"));
        assert!(again.contains("hello"), "a returned message comes first: {again}");
        assert_eq!(consumer.ask(&format!("ACK {topic} {id}@1")), "0", "the first delivery is stale");
        assert_eq!(consumer.ask(&format!("NACK {topic} {id}@2")), "1", "the last allowed delivery");
        let dead = consumer.ask_all(&format!("FETCH {topic}.dlq BLOCK 5000"));
        assert!(dead.contains("hello"), "{dead}");
        assert!(consumer.ask_all(&format!("FETCH {topic}")).contains("world"));
        assert_eq!(producer.ask(&format!("ACK {topic} {second} {second}")), "1");
        assert_eq!(consumer.ask(&format!("FETCH {topic}")), "(nil)");
        assert!(consumer.ask_all(&format!("QINFO {topic}")).contains("topic"), "QINFO describes the topic");
        assert_eq!(consumer.ask(&format!("SUB {topic}")), "+OK");
        producer.ask(&format!("PUB {topic} pushed"));
        let push = poll("a pushed message", || consumer.try_line());
        assert!(push.contains("message") && push.contains(&topic) && push.contains("pushed"), "{push}");
    }
}

/// After a SET has returned OK, a GET through any node returns the new value.
#[test]
fn a_read_on_any_node_sees_every_acknowledged_write() {
    let cluster = Cluster::start(3);
    let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
    for round in 0..60 {
        let key = round % 5;
        assert_eq!(clients[round % 3].ask(&format!("SET seen-{key} {round}")), "+OK");
        for client in &mut clients {
            assert_eq!(client.ask(&format!("GET seen-{key}")), round.to_string());
        }
    }
}

#[test]
fn locks_of_a_connection_are_released_when_it_ends() {
    let mut cluster = Cluster::start(3);
    let mut holder = cluster.client(1);
    let mut other = cluster.client(2);
    assert!(holder.ask("LOCK mine").parse::<u64>().is_ok());
    assert_eq!(other.ask("LOCK mine"), "(nil)");
    other.send("LOCK mine WAIT 30000");
    poll("the second client waits for the lock", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("conn:2").then_some(())
    });
    let start = millis();
    drop(holder);
    assert!(
        other.line().parse::<u64>().is_ok(),
        "the waiter is granted the lock when the holder disconnects"
    );
    assert!(millis() - start < 5000, "the lock is released at once, not when its lease ends");

    // When a client that waits for a lock disconnects, its request is removed from the queue.
    let mut waiter = cluster.client(3);
    waiter.send("LOCK mine WAIT 30000");
    poll("the waiter is in the queue", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("conn:3").then_some(())
    });
    drop(waiter);
    poll("the waiter has left the queue", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("waiters: (empty)").then_some(())
    });

    // When a node is killed, its session with the cluster ends after a while. Then the cluster
    // releases the locks of the node's clients.
    let mut victim = cluster.client(3);
    assert!(victim.ask("LOCK theirs").parse::<u64>().is_ok());
    let mut third = cluster.client(1);
    assert_eq!(third.ask("LOCK theirs"), "(nil)");
    cluster.kill(3);
    assert!(
        third.ask("LOCK theirs WAIT 30000").parse::<u64>().is_ok(),
        "the lock is released when the session's lease ends"
    );
}

#[test]
fn messages_of_a_connection_return_to_the_queue_when_it_ends() {
    let cluster = Cluster::start(3);
    let mut consumer = cluster.client(1);
    let id = consumer.ask("PUB work something");
    assert!(consumer.ask_all("FETCH work").contains(&id));
    let mut other = cluster.client(2);
    assert_eq!(other.ask("FETCH work"), "(nil)");
    let start = millis();
    drop(consumer);
    let again = other.ask_all("FETCH work BLOCK 20000");
    assert!(again.contains(&id) && again.contains("something"), "{again}");
    assert!(millis() - start < 5000, "the message returns at once, not when its lease ends");
    assert_eq!(other.ask(&format!("ACK work {id}@2")), "1");
}

#[test]
fn a_minority_rejects_requests_within_a_second_and_recovers() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client(3);
    assert_eq!(client.ask("SET before 1"), "+OK");
    for id in [1, 2] {
        cluster.signal(id, Signal::STOP);
    }
    // Nodes 1 and 2 are frozen. If node 3 was the leader, it may need an election timeout to notice
    // that it has no majority. Until then, its clients get `-INDOUBT`.
    poll("node 3 knows that it has no majority", || {
        client.ask("SET probe 1").starts_with("-CLUSTERDOWN").then_some(())
    });
    for line in ["SET after 1", "INCR n", "LOCK l", "PUB topic x", "FETCH topic", "DEL before"] {
        let start = millis();
        let reply = client.ask(line);
        let elapsed = millis() - start;
        assert!(reply.starts_with("-CLUSTERDOWN") && reply.contains("retry later"), "{line}: {reply}");
        assert!(elapsed < 1500, "{line} was rejected after {elapsed} ms");
    }
    let read = client.ask("GET before");
    assert!(read.starts_with("-CLUSTERDOWN"), "a node without a majority must not serve reads: {read}");
    assert_eq!(client.ask("LEADER"), "(nil)");
    assert_eq!(client.ask("PING"), "+PONG", "the node itself replies");
    for id in [1, 2] {
        cluster.signal(id, Signal::CONT);
    }
    poll("the node serves writes again", || (client.ask("SET probe 2") == "+OK").then_some(()));
    assert_eq!(client.ask("GET before"), "1", "a rejected DEL has no effect");
    assert_eq!(client.ask("GET after"), "(nil)");
    poll("writes to many keys", || {
        (0..40).all(|n| client.ask(&format!("SET k{n} x")) == "+OK").then_some(())
    });
}

#[test]
fn a_command_on_several_shards_is_rejected() {
    let cluster = Cluster::start_sharded(1);
    let mut client = cluster.client(1);
    let error = client.ask("MSETNX a 1 b 2 c 3 d 4");
    assert!(error.starts_with("-CROSSSLOT") && error.contains("{tag}"), "{error}");
    assert_eq!(client.ask("EXISTS a b c d"), "0");
    assert_eq!(client.ask("MSETNX {t}a 1 {t}b 2"), "1");
}

/// Returns each shard with its last applied log index and its digest (a hash of the state), as the
/// node reports them in STATUS.
fn digests(client: &mut Client) -> Vec<(String, String, String)> {
    let status = client.ask_all("STATUS");
    let field = |name: &'static str| {
        status.lines().filter_map(move |line| Some(line.trim().strip_prefix(name)?.to_owned()))
    };
    field("shard: ").zip(field("applied: ")).zip(field("digest: ")).map(|((g, a), d)| (g, a, d)).collect()
}

#[test]
fn replicas_have_equal_digests_at_equal_indexes() {
    let cluster = Cluster::start(3);
    std::thread::scope(|scope| {
        for id in 1..=3 {
            let cluster = &cluster;
            scope.spawn(move || {
                let mut client = cluster.client(id);
                for n in 0..150 {
                    client.ask(&format!("SET key-{} {id}-{n} PX {}", n % 40, 1 + n * 20));
                    client.ask(&format!("INCR number-{}", n % 7));
                    client.ask(&format!("LOCK lock-{} OWNER o{id} TTL 500", n % 5));
                    client.ask(&format!("UNLOCK lock-{} OWNER o{id}", (n + 3) % 5));
                    client.ask(&format!("PUB topic-{} body-{n}", n % 4));
                    client.ask_all(&format!("FETCH topic-{} LEASE 200", n % 4));
                    client.ask(&format!("DEL key-{}", n % 11));
                }
            });
        }
    });
    let mut seen: BTreeMap<(String, String), (String, usize)> = BTreeMap::new();
    let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
    poll("all replicas at the same index", || {
        let views: Vec<_> = clients.iter_mut().map(digests).collect();
        for (node, view) in views.iter().enumerate() {
            assert_eq!(view.len(), 1, "STATUS must list every shard: {view:?}");
            for (shard, applied, digest) in view {
                let (first, by) =
                    seen.entry((shard.clone(), applied.clone())).or_insert((digest.clone(), node));
                assert_eq!(first, digest, "shard {shard} at {applied}: node {by} and node {node} differ");
            }
        }
        views.iter().all(|view| *view == views[0]).then_some(())
    });
}

/// A lock without OWNER and TTL belongs to the connection. It is held until the connection ends, so
/// the client never has to renew it.
#[test]
fn a_lock_of_a_connection_has_no_lease_to_renew() {
    let cluster = Cluster::start(1);
    let mut holder = cluster.client(1);
    assert_eq!(holder.ask("LOCK mine"), "1");
    let ttl = |client: &mut Client| {
        let info = client.ask_all("LOCKINFO mine");
        let left = info.split("ttl: ").nth(1).and_then(|rest| rest.lines().next()?.parse::<i64>().ok());
        left.expect("a holder has a ttl")
    };
    assert_eq!(ttl(&mut holder), -1);
    assert_eq!(holder.ask("RENEW mine TTL 5000"), "5000");
    assert!((0..=5000).contains(&ttl(&mut holder)));
    assert_eq!(holder.ask("RENEW mine"), "2592000000");
    assert_eq!(ttl(&mut holder), -1);
}
