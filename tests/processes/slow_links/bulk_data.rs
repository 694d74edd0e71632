//! Large values and messages cross each link once, and harm no other client.

use quorate_harness::millis;
use quorate_harness::network_namespaces::Link;
use quorate_harness::resp::Value;

use super::bystanders::{Bystanders, SHORT_LEASE_MS};
use super::linked_cluster::Transport::{self, Plain, Tls};
use super::linked_cluster::{FOLLOWER, LEADER, LinkedCluster, NODES, REGIONS, ZONES, errors_in};

const MB: usize = 1_000_000;
/// Heartbeats, leases and the bystanders need less than this, however long a test takes.
const BACKGROUND_BYTES_PER_MS: u64 = 40;

/// Runs `work` beside bystanders. It moves `bytes` between the nodes, and returns its errors.
fn check(linked: &LinkedCluster, link: Link, bytes: usize, work: impl FnOnce() -> Vec<String>) {
    let bystanders = Bystanders::start(linked, SHORT_LEASE_MS + 10 * link.round_trip_ms);
    let (before, start) = (NODES.map(|node| linked.received_bytes(node)), millis());
    let errors = work();
    let work_ms = millis() - start;
    let has_caught_up = linked.catches_up();
    let harm = bystanders.finish(linked);
    let copies = NODES.map(|node| (linked.received_bytes(node) - before[node - 1]) as f64 / bytes as f64);
    let background = (BACKGROUND_BYTES_PER_MS * (millis() - start)) as f64 / bytes as f64;
    let percent = 0.8 * bytes as f64 / (work_ms * link.mbit_per_s) as f64;
    println!(
        "{} MB in {work_ms} ms ({percent:.0} % of the link), {} errors; the nodes received them {copies:.2?} times; {harm}",
        bytes / MB,
        errors.len()
    );
    assert_eq!(errors.first(), None);
    harm.assert_none();
    assert!(has_caught_up, "a node stays behind");
    assert!(copies.iter().all(|copies| *copies <= 1.1 + background), "too many bytes on the wire");
}

/// Many keys for SET, and one topic for PUB.
fn names(command: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| if command == "SET" { format!("large:{n}") } else { "large".to_owned() }).collect()
}

/// Sends commands in pipelines of 16, until one has errors.
fn write(linked: &LinkedCluster, node: usize, command: &str, count: usize, bytes: usize) -> Vec<String> {
    let (mut client, value) = (linked.client(node), "v".repeat(bytes));
    let send =
        |names: &[String]| errors_in(client.pipeline(names.iter().map(|name| [command, name, &value])));
    names(command, count).chunks(16).map(send).find(|errors| !errors.is_empty()).unwrap_or_default()
}

fn check_writes(link: Link, transport: Transport, node: usize, command: &str, count: usize, bytes: usize) {
    let Some(linked) = LinkedCluster::start(link, transport) else { return };
    check(&linked, link, count * bytes, || write(&linked, node, command, count, bytes));
}

/// Starts a cluster between regions that has got values or messages without a bottleneck.
fn filled(transport: Transport, command: &str, count: usize, bytes: usize) -> Option<LinkedCluster> {
    let linked = LinkedCluster::found(Link { mbit_per_s: 0, ..REGIONS }, transport)?;
    let (mut client, value) = (linked.client(LEADER), "v".repeat(bytes));
    for name in names(command, count) {
        assert_eq!(errors_in(vec![client.ask([command, &name, &value])]).first(), None);
    }
    assert!(linked.catches_up());
    linked.network.set_node_links(REGIONS);
    assert!(linked.becomes_steady());
    Some(linked)
}

/// Reads `count` replies or pushes. Returns an error for the first that lacks a value of `bytes`.
fn receive(mut read: impl FnMut() -> Option<Value>, count: usize, bytes: usize) -> Vec<String> {
    fn contains(reply: &Value, value: &Value) -> bool {
        reply == value || reply.elements().iter().any(|element| contains(element, value))
    }
    let value = Value::Bulk(vec![b'v'; bytes]);
    let error = (0..count).find_map(|n| match read() {
        Some(reply) if contains(&reply, &value) => None,
        Some(reply) => Some(format!("{:.200}", reply.text())),
        None => Some(format!("only {n} of {count} have arrived")),
    });
    error.into_iter().collect()
}

#[test]
fn messages_of_100_kb_between_regions() {
    check_writes(REGIONS, Plain, LEADER, "PUB", 160, 100_000);
}

#[test]
fn messages_of_100_kb_between_regions_with_tls() {
    check_writes(REGIONS, Tls, LEADER, "PUB", 160, 100_000);
}

/// One pipeline of 16 may fit into the buffers of the kernel. Five of them do not.
#[test]
fn messages_of_100_kb_from_five_publishers() {
    let Some(linked) = LinkedCluster::start(REGIONS, Plain) else { return };
    check(&linked, REGIONS, 24 * MB, || {
        std::thread::scope(|scope| {
            let publishers = [(); 5].map(|()| scope.spawn(|| write(&linked, LEADER, "PUB", 48, 100_000)));
            publishers.map(|publisher| publisher.join().expect("the publisher does not panic")).concat()
        })
    });
}

#[test]
fn messages_of_100_kb_with_jitter_and_loss() {
    check_writes(Link { jitter_ms: 3, loss: 0.001, ..REGIONS }, Plain, LEADER, "PUB", 48, 100_000);
}

#[test]
fn messages_of_8_mb_between_zones() {
    check_writes(ZONES, Plain, LEADER, "PUB", 5, 8 * MB);
}

#[test]
fn messages_of_8_mb_between_zones_with_tls() {
    check_writes(ZONES, Tls, LEADER, "PUB", 5, 8 * MB);
}

#[test]
fn a_value_of_1_mb_between_continents() {
    check_writes(Link::new(150, 100), Plain, LEADER, "SET", 1, MB);
}

#[test]
fn a_value_of_1_mb_between_continents_with_tls() {
    check_writes(Link::new(150, 100), Tls, LEADER, "SET", 1, MB);
}

#[test]
fn values_written_through_a_follower() {
    check_writes(REGIONS, Plain, FOLLOWER, "SET", 32, MB);
}

#[test]
fn values_written_through_a_follower_with_tls() {
    check_writes(REGIONS, Tls, FOLLOWER, "SET", 4, 4 * MB);
}

#[test]
fn values_read_through_a_follower() {
    let Some(linked) = filled(Plain, "SET", 32, MB) else { return };
    check(&linked, REGIONS, 32 * MB, || {
        let mut reader = linked.client(FOLLOWER);
        (0..32).for_each(|n| reader.send(["GET", &format!("large:{n}")]));
        receive(|| reader.try_read(), 32, MB)
    });
}

#[test]
fn deliveries_to_consumers_on_a_follower_with_tls() {
    let Some(linked) = filled(Tls, "PUB", 32, MB) else { return };
    check(&linked, REGIONS, 32 * MB, || {
        // One subscription gets only 16 MiB without acknowledgements.
        let mut consumers = [(); 2].map(|()| {
            let mut consumer = linked.client(FOLLOWER);
            consumer.ask(["HELLO", "3"]);
            assert_eq!(consumer.ask(["SUB", "large", "PREFETCH", "16", "LEASE", "600000"]).text(), "OK");
            consumer
        });
        consumers.iter_mut().flat_map(|consumer| receive(|| consumer.try_read(), 16, MB)).collect()
    });
}

fn check_live_messages(transport: Transport, from: usize, to: usize, count: usize, bytes: usize) {
    let Some(linked) = LinkedCluster::start(REGIONS, transport) else { return };
    let mut subscriber = linked.client(to);
    assert_eq!(subscriber.ask(["SUBSCRIBE", "live"]).text(), "subscribe live 1");
    check(&linked, REGIONS, count * bytes, || {
        let receiving = std::thread::spawn(move || receive(|| subscriber.try_read(), count, bytes));
        let message = "v".repeat(bytes);
        let errors = errors_in(linked.client(from).pipeline(vec![["PUBLISH", "live", &message]; count]));
        [errors, receiving.join().expect("the subscriber does not panic")].concat()
    });
}

#[test]
fn a_flood_of_live_messages_from_the_leader() {
    check_live_messages(Plain, LEADER, FOLLOWER, 320, 100_000);
}

#[test]
fn a_flood_of_live_messages_to_the_leader_with_tls() {
    check_live_messages(Tls, FOLLOWER, LEADER, 3200, 10_000);
}
