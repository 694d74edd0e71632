//! Replaces two of three nodes while clients write: the cluster first grows to five nodes, and then
//! shrinks to three.
//!
//! Each client has its own counter and topic. It increments the counter and publishes messages,
//! through any node. At the end, no acknowledged write may be lost, and no write may have taken
//! effect twice:
//!
//! - The counter is at least the number of acknowledged increments. The difference is at most the
//!   number of increments with an unknown outcome.
//! - The topic contains each acknowledged message once, and each message with an unknown outcome at
//!   most once.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_harness::{Client, Cluster, poll};

/// The number of clients. Each of them has its own counter and topic.
const CLIENTS: usize = 4;

/// The writes of one client: those that were acknowledged, and those with an unknown outcome.
#[derive(Default)]
struct Writes {
    incremented: u64,
    increments_in_doubt: u64,
    published: Vec<String>,
    publish_in_doubt: Vec<String>,
}

/// The state that all clients share.
struct Load {
    /// The client addresses of the nodes that are members now.
    addresses: Mutex<Vec<std::net::SocketAddr>>,
    over: AtomicBool,
    /// The number of completed rounds of all clients together. In a completed round, the increment
    /// and the message were acknowledged.
    rounds: AtomicU64,
}

impl Load {
    fn address(&self, turn: usize) -> std::net::SocketAddr {
        let addresses = self.addresses.lock().expect("the lock is not poisoned");
        addresses[turn % addresses.len()]
    }

    /// Waits until the clients have completed `rounds` more rounds.
    fn wait_for_rounds(&self, rounds: u64) {
        let before = self.rounds.load(Ordering::Relaxed);
        poll("more rounds of the clients", || {
            (self.rounds.load(Ordering::Relaxed) > before + rounds).then_some(())
        });
    }

    fn client(&self, number: usize) -> Writes {
        let (mut writes, mut turn) = (Writes::default(), number);
        while !self.over.load(Ordering::Relaxed) {
            let Some(mut client) = Client::try_new(self.address(turn)) else {
                turn += 1;
                continue;
            };
            // After twenty rounds, the client connects to the next node.
            for _ in 0..20 {
                if !self.round(&mut client, number, &mut writes) {
                    break;
                }
                // The pause leaves time for the nodes: five nodes and their clients may share two
                // processor cores.
                std::thread::park_timeout(Duration::from_millis(3));
            }
            turn += 1;
        }
        writes
    }

    /// Increments the counter and publishes a message. Returns false if the client should connect
    /// to another node.
    fn round(&self, client: &mut Client, number: usize, writes: &mut Writes) -> bool {
        let reply = client.try_ask_line(&format!("INCR counter-{number}")).unwrap_or_default();
        let incremented = reply.parse::<u64>().is_ok();
        writes.incremented += u64::from(incremented);
        writes.increments_in_doubt += u64::from(!incremented && !is_rejection(&reply));
        if !incremented {
            return false;
        }
        let body = format!("{number}-{}", writes.published.len() + writes.publish_in_doubt.len() + 1);
        let reply = client.try_ask_line(&format!("PUB topic-{number} {body}")).unwrap_or_default();
        let published = reply.parse::<u64>().is_ok();
        if published {
            writes.published.push(body);
            self.rounds.fetch_add(1, Ordering::Relaxed);
        } else if !is_rejection(&reply) {
            writes.publish_in_doubt.push(body);
        }
        published
    }
}

/// Returns true if a reply guarantees that the command never takes effect.
fn is_rejection(reply: &str) -> bool {
    ["-TRYAGAIN", "-CLUSTERDOWN", "-LOADING", "-BUSY"].iter().any(|code| reply.starts_with(code))
}

/// Waits until exactly these nodes are members, and until every shard has moved its replicas to the
/// right nodes.
fn wait_until_settled(cluster: &Cluster, nodes: &[usize]) {
    let ask = |command: &str| Client::try_new(cluster.address(nodes[0]))?.try_ask_all(command);
    poll("the expected members", || {
        let members = ask("MEMBERS")?;
        let present: Vec<usize> = (1..=5).filter(|id| members.contains(&format!("node: {id}\n"))).collect();
        (present == nodes).then_some(())
    });
    poll("all replicas on their target nodes", || {
        let text = ask("SHARDS")?;
        let rows: Vec<&str> = text.split("shard: ").skip(1).collect();
        let moved = rows.iter().all(|row| {
            let of = |name: &str| list(row, name);
            of("replicas:") == of("target:") && of("replicas:").len() >= 3
        });
        (rows.len() == 16 && moved).then_some(())
    });
}

/// Returns the numbers that follow `name` in `row`. `row` is the description of one shard in the
/// reply to SHARDS.
fn list(row: &str, name: &str) -> Vec<u64> {
    let rest = row.split(name).nth(1).unwrap_or_default();
    let numbers = rest.split_whitespace().take_while(|word| !word.ends_with(':'));
    let mut found: Vec<u64> = numbers.filter_map(|word| word.trim_matches(',').parse().ok()).collect();
    found.sort_unstable();
    found
}

/// Fetches and acknowledges all messages of a topic. Returns how often each payload was there.
fn drain(client: &mut Client, number: usize) -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    loop {
        let reply = client.ask_all(&format!("FETCH topic-{number} COUNT 100"));
        let words: Vec<&str> = reply.split_whitespace().collect();
        let bodies = words.iter().filter(|word| word.starts_with(&format!("{number}-")));
        let ids: Vec<&str> =
            words.iter().filter(|word| word.len() > 4 && word.parse::<u64>().is_ok()).copied().collect();
        let before = found.values().sum::<usize>();
        bodies.for_each(|body| *found.entry((*body).to_owned()).or_default() += 1);
        if found.values().sum::<usize>() == before {
            return found;
        }
        assert_eq!(client.ask(&format!("ACK topic-{number} {}", ids.join(" "))), ids.len().to_string());
    }
}

#[test]
fn no_write_is_lost_or_repeated_while_two_of_three_nodes_are_replaced() {
    let mut cluster = Cluster::start_sharded(3);
    let addresses = (1..=3).map(|id| cluster.address(id)).collect();
    let load =
        Load { addresses: Mutex::new(addresses), over: AtomicBool::new(false), rounds: AtomicU64::new(0) };
    let results: Vec<Writes> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                let load = &load;
                scope.spawn(move || load.client(number))
            })
            .collect();
        let change =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| replace_nodes(&mut cluster, &load)));
        load.over.store(true, Ordering::Relaxed);
        let results =
            clients.into_iter().map(|client| client.join().expect("the client thread succeeds")).collect();
        change.expect("two nodes were replaced");
        results
    });
    let mut client = cluster.client(5);
    for (number, writes) in results.iter().enumerate() {
        let counter: u64 = client.ask(&format!("GET counter-{number}")).parse().expect("a number");
        let possible = writes.incremented..=writes.incremented + writes.increments_in_doubt;
        assert!(possible.contains(&counter), "counter {number} is {counter}, not in {possible:?}");
        let mut found = drain(&mut client, number);
        for body in &writes.published {
            assert_eq!(found.remove(body), Some(1), "{body} was acknowledged and must be there once");
        }
        for body in &writes.publish_in_doubt {
            assert!(
                found.remove(body).is_none_or(|times| times == 1),
                "{body} is in doubt and may be there at most once"
            );
        }
        assert!(found.is_empty(), "messages that no client has published: {found:?}");
        assert!(writes.incremented > 100, "client {number} made only {} increments", writes.incremented);
    }
}

/// Checks that a removed node rejects all clients, also after a restart. It must do so even if it
/// has not received the log entry that removes it.
fn check_removed(cluster: &mut Cluster, id: usize) {
    for restart in [false, true] {
        if restart {
            cluster.kill(id);
            cluster.spawn(id);
        }
        let word = "this node has been removed from its cluster";
        poll("a removed node that is not ready", || {
            let reply = cluster.http(id, "GET /readyz")?;
            (reply.starts_with("HTTP/1.1 503 ") && reply.contains(word)).then_some(())
        });
        let reply = cluster.client(id).ask("SET a b");
        let expected = format!("-CLUSTERDOWN node {id} was removed from the cluster");
        assert!(reply.starts_with(&expected) && reply.contains("use another node"), "{reply}");
    }
    let line = "this node has been removed from its cluster and does not serve clients any more";
    assert_eq!(cluster.log(id).matches(line).count(), 2, "the node logs this once for each start");
    // The removed node tries several times a second to open a new session, and is always rejected.
    // It must not log each of these rejections.
    let refusals = cluster.log(id).matches("this node could not open a session").count();
    assert!(refusals <= 4, "the node must log a repeated reason only once: {refusals}");
    assert!(cluster.http(5, "GET /readyz").is_some_and(|reply| reply.starts_with("HTTP/1.1 200 ")));
}

/// Adds two nodes, then removes two of the first three.
fn replace_nodes(cluster: &mut Cluster, load: &Load) {
    load.wait_for_rounds(50);
    for id in [4, 5] {
        assert_eq!(cluster.plan_node(), id);
        cluster.spawn(id);
        cluster.wait_ready(id);
        load.addresses.lock().expect("the lock is not poisoned").push(cluster.address(id));
    }
    wait_until_settled(cluster, &[1, 2, 3, 4, 5]);
    load.wait_for_rounds(50);
    for (removed, remaining) in [(1, &[2, 3, 4, 5][..]), (2, &[3, 4, 5])] {
        let address = cluster.address(removed);
        load.addresses.lock().expect("the lock is not poisoned").retain(|other| *other != address);
        assert_eq!(cluster.client(remaining[0]).ask(&format!("MEMBER REMOVE {removed}")), "+OK");
        wait_until_settled(cluster, remaining);
        check_removed(cluster, removed);
        cluster.stop(removed);
        load.wait_for_rounds(50);
    }
}

/// The cluster has seven nodes, but only one shard with five replicas. So nodes 6 and 7 hold no
/// replica.
#[test]
fn a_node_without_replicas_serves_clients_and_knows_the_members() {
    let mut cluster = Cluster::start(7);
    let replicas = |cluster: &Cluster| {
        let shards = Client::try_new(cluster.address(7))?.try_ask_all("SHARDS")?;
        Some(list(&shards, "replicas:"))
    };
    poll("five replicas", || (replicas(&cluster)? == [1, 2, 3, 4, 5]).then_some(()));
    let mut client = cluster.client(7);
    assert_eq!(client.ask("SET a b"), "+OK");
    assert_eq!(client.ask("GET a"), "b");
    assert!(client.ask("LOCK db").parse::<u64>().is_ok(), "a fencing token");
    assert!(client.ask("PUB jobs hello").parse::<u64>().is_ok(), "the ID of the message");

    let knows = |cluster: &Cluster, id: u64, is_member: bool| {
        poll("a new member list on node 7", || {
            let members = Client::try_new(cluster.address(7))?.try_ask_all("MEMBERS")?;
            (members.contains(&format!("node: {id}\n")) == is_member).then_some(())
        });
    };
    assert_eq!(cluster.plan_node(), 8);
    cluster.spawn(8);
    cluster.wait_ready(8);
    knows(&cluster, 8, true);
    assert_eq!(client.ask("MEMBER REMOVE 1"), "+OK");
    poll("node 6 replaces node 1", || (replicas(&cluster)? == [2, 3, 4, 5, 6]).then_some(()));
    knows(&cluster, 1, false);
    cluster.stop(1);

    let file = cluster.data_dir(7).join("members");
    for is_damaged in [false, true] {
        cluster.kill(7);
        if is_damaged {
            std::fs::write(&file, [7; 1000]).expect("the file can be written");
        }
        cluster.spawn(7);
        cluster.wait_ready(7);
        knows(&cluster, 8, true);
        assert_eq!(cluster.client(7).ask("GET a"), "b");
    }
}
