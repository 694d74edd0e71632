//! Tests that clients which stop reading or sending give way before any stored data.

use quorate_harness::jobs_with_history::JobsWithHistory;
use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::resp::{self, RespClient, Value};
use quorate_harness::{Cluster, poll, quorate};

const MIB: usize = 1 << 20;
const DROPPED_EVENTS: &str = "quorate_dropped_total{cause=\"history_room\"}";
const CLOSED_CLIENTS: &str = "quorate_client_cut_total";
const SUBSCRIBED: &[u8] = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";

/// A node with events and evictable keys, and a healthy client that adds more of them.
struct FilledNode {
    cluster: Cluster,
    client: RespClient,
    events: usize,
    keys: usize,
}

impl FilledNode {
    /// The node has 128 MiB, of which about `free_bytes` stay free. New jobs need about 7 MiB.
    fn start(free_bytes: usize) -> Self {
        let mut cluster = Cluster::plan(1);
        cluster.shards = 1;
        cluster.flags = vec!["--max-memory", "128m", "--store-eviction", "lru"];
        cluster.spawn_all();
        let client = cluster.resp_client(1);
        let mut node = Self { cluster, client, events: 0, keys: 0 };
        assert_eq!(node.ask("QSET jobs HISTORY 10000000 3600000"), "OK");
        while node.metric("quorate_memory_usage_bytes{kind=\"events\"}") < 4 * MIB {
            node.finish_jobs(1000);
        }
        node.fill(free_bytes);
        node
    }

    /// SETRANGE fills the memory, but not the log, whose snapshots would take memory for a while.
    fn fill(&mut self, free_bytes: usize) {
        while self.resident_bytes() + free_bytes < 96 * MIB {
            self.keys += 1;
            assert_eq!(self.ask(&format!("SETRANGE key{} 499999 v", self.keys)), "500000");
        }
    }

    fn ask(&mut self, line: &str) -> String {
        self.client.ask(line.split(' ')).text()
    }

    fn metric(&self, name: &str) -> usize {
        usize::try_from(metric(&self.cluster, 1, name)).expect("a size")
    }

    /// The memory without mapped files. The metrics would lag behind.
    fn resident_bytes(&self) -> usize {
        self.cluster.memory_bytes(1, "RssAnon")
    }

    fn finish_jobs(&mut self, count: usize) {
        let ids: Vec<String> =
            self.client.pipeline(vec![["PUB", "jobs", "work"]; count]).iter().map(Value::text).collect();
        assert_eq!(ids.iter().find(|id| id.starts_with('-')), None);
        let jobs = self.client.ask(["FETCH", "jobs", "COUNT", &count.to_string()]);
        assert_eq!(jobs.elements().len(), count, "{}", jobs.text());
        let acks = ids.iter().map(|id| ["ACK", "jobs", id, "RESULT", "done", "HISTORY"]);
        assert_eq!(self.client.pipeline(acks), vec![Value::Int(1); count]);
        self.events += count;
    }

    fn write(&mut self) {
        self.finish_jobs(5);
        self.keys += 1;
        assert_eq!(self.ask(&format!("SET key{} v", self.keys)), "OK");
    }

    /// Connects clients that have the name `stalled`.
    fn connect(&self, count: usize) -> Vec<Socket> {
        let connect = |_| {
            let mut client = Socket::new(self.cluster.address(1));
            client.send(&resp::encode(["CLIENT", "SETNAME", "stalled"]));
            assert_eq!(client.line(), "+OK");
            client
        };
        (0..count).map(connect).collect()
    }

    /// Repeats `cause` between healthy writes, until the node has closed `count` clients.
    fn write_until_closed(&mut self, count: usize, mut cause: impl FnMut(&mut Self)) {
        poll("closed clients", || {
            cause(self);
            assert!(self.resident_bytes() < 128 * MIB, "the node has exceeded its limit");
            self.write();
            assert_eq!(self.metric(DROPPED_EVENTS), 0, "{}", self.cluster.log(1));
            // The last subscriber can first reach its own limit, which is not counted.
            let overflowed = self.cluster.log(1).matches("does not read its replies or messages\n").count();
            (self.metric(CLOSED_CLIENTS) + overflowed >= count).then_some(())
        });
        self.write();
        self.assert_nothing_is_lost();
    }

    fn assert_nothing_is_lost(&mut self) {
        let topic = self.ask("QINFO jobs");
        assert!(topic.contains(&format!(" events {} ", self.events)), "not {} events: {topic}", self.events);
        assert_eq!(self.ask("DBSIZE"), self.keys.to_string());
    }

    fn assert_operator_learns_of(&self, clients: &[Socket]) {
        let addresses = clients.iter().map(|client| client.stream.local_addr().expect("an address"));
        let names: Vec<String> =
            addresses.map(|address| format!("(addr={address} name=stalled bytes=")).collect();
        poll("a closed client in the log", || {
            let log = self.cluster.log(1);
            names.iter().any(|name| log.contains(name)).then_some(())
        });
        poll("the closed clients as the first problem", || {
            let list = quorate(&self.cluster, 1, &["show", "problems"]).out;
            let first = list.lines().next()?;
            (first.contains(" has closed ") && first.contains(" 127.")).then_some(())
        });
    }
}

#[test]
fn subscribers_give_way_to_stored_data_and_to_a_subscriber_that_reads() {
    for (message_bytes, messages) in [(200, 250), (MIB, 1)] {
        let mut node = FilledNode::start(20 * MIB);
        let mut stalled = node.connect(20);
        for client in &mut stalled {
            client.send(&resp::encode(["SUBSCRIBE", "news"]));
            client.expect(SUBSCRIBED);
        }
        let mut binary: Vec<Socket> = (0..10).map(|_| Socket::new(node.cluster.address(1))).collect();
        for client in &mut binary {
            assert!(client.ask(request(1, "SUBSCRIBE news")).failure().is_none());
        }
        let mut reader = Socket::new(node.cluster.address(1));
        reader.send(b"SUBSCRIBE news\r\n");
        assert_eq!(reader.line(), "subscribe news 1");
        let body = "m".repeat(message_bytes);
        node.write_until_closed(30, |node| {
            let replies = node.client.pipeline(vec![["PUBLISH", "news", &body]; messages]);
            assert!(replies.iter().all(|reply| matches!(reply, Value::Int(_))), "{replies:?}");
            reader.expect(format!("message news {body}\r\n").repeat(messages).as_bytes());
        });
        node.assert_operator_learns_of(&stalled);
    }
}

#[test]
fn tracking_clients_give_way_to_stored_data() {
    let mut node = FilledNode::start(20 * MIB);
    let mut stalled = node.connect(30);
    for client in &mut stalled {
        client.send(
            &["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX t"]
                .map(|line| resp::encode(line.split(' ')))
                .concat(),
        );
        while client.line() != "+OK" {}
    }
    let key = "t".repeat(16_000);
    node.write_until_closed(20, |node| {
        for _ in 0..4 {
            assert_eq!(node.client.ask(["SET", &key, "v"]).text(), "OK");
            assert_eq!(node.client.ask(["DEL", &key]).text(), "1");
        }
    });
    node.assert_operator_learns_of(&stalled);
}

#[test]
fn consumers_give_way_to_stored_data() {
    let mut node = FilledNode::start(80 * MIB);
    // One failure would make a dead letter.
    assert_eq!(node.ask("QSET mails MAXDELIVER 1"), "OK");
    let body = "m".repeat(100_000);
    for _ in 0..960 {
        assert!(matches!(node.client.ask(["PUB", "mails", &body]), Value::Int(_)));
    }
    node.fill(20 * MIB);
    let mut stalled = node.connect(12);
    for client in &mut stalled {
        client.send(&["HELLO 3", "SUB mails PREFETCH 80"].map(|line| resp::encode(line.split(' '))).concat());
        while client.line() != "+OK" {}
    }
    node.write_until_closed(1, |_| {});
    node.assert_operator_learns_of(&stalled);
    let topic = poll("the end of a subscription", || {
        Some(node.ask("QINFO mails")).filter(|topic| !topic.contains(" subscriptions 12 "))
    });
    assert!(topic.contains(" messages 960 "), "{topic}");
}

#[test]
fn pipelines_give_way_to_stored_data() {
    let mut node = FilledNode::start(20 * MIB);
    let mut stalled = node.connect(60);
    let gets = resp::encode(["GET", "key1"]).repeat(40);
    stalled.iter_mut().for_each(|client| client.send(&gets));
    node.write_until_closed(1, |_| {});
    node.assert_operator_learns_of(&stalled);
}

#[test]
fn pipelines_that_go_on_sending_give_way_to_stored_data() {
    let mut node = FilledNode::start(20 * MIB);
    let gets = resp::encode(["GET", "key1"]).repeat(300_000);
    let senders: Vec<_> = node
        .connect(12)
        .into_iter()
        .zip(std::iter::repeat(gets))
        .map(|(mut client, gets)| {
            std::thread::spawn(move || {
                client.try_send(&gets);
                client
            })
        })
        .collect();
    node.write_until_closed(8, |_| {});
    let stalled: Vec<Socket> = senders.into_iter().map(|sender| sender.join().expect("no panic")).collect();
    node.assert_nothing_is_lost();
    node.assert_operator_learns_of(&stalled);
}

#[test]
fn incomplete_requests_give_way_to_stored_data() {
    let mut node = FilledNode::start(20 * MIB);
    let mut stalled = node.connect(40);
    let set = resp::encode(["SET", "k", &"v".repeat(MIB)]);
    for client in &mut stalled {
        client.try_send(&set[..MIB - 100_000]);
        node.write();
    }
    node.write_until_closed(1, |_| {});
    node.assert_operator_learns_of(&stalled);
}

/// The allocator keeps the slices of a fast snapshot for a moment. That took the last room when
/// many clients had connected.
#[test]
fn snapshots_cost_no_event() {
    let mut node = FilledNode::start(15 * MIB);
    for _ in 0..5 {
        assert_eq!(node.ask("SNAPSHOT"), "OK");
        node.write();
    }
    node.assert_nothing_is_lost();
}

/// redis-py sends a whole pipeline before it reads the first reply.
#[test]
fn a_long_pipeline_works_on_a_node_that_is_full_of_events() {
    let mut node = FilledNode::start(12 * MIB);
    let value = "v".repeat(64);
    assert_eq!(node.ask(&format!("SET small {value}")), "OK");
    let mut jobs = JobsWithHistory::new(&mut node.client, "jobs", 4);
    while jobs.publish(&mut node.client, 1000).is_none() {
        jobs.finish(&mut node.client, 1000, "done");
    }
    let mut client = node.connect(1).remove(0);
    client.send(&resp::encode(["GET", "small"]).repeat(500_000));
    let replies = format!("$64\r\n{value}\r\n").repeat(1000);
    (0..500).for_each(|_| client.expect(replies.as_bytes()));
    assert_eq!(node.metric(CLOSED_CLIENTS), 0);
}

#[test]
fn stalled_subscribers_stay_while_the_node_has_room() {
    let mut node = FilledNode::start(60 * MIB);
    let mut stalled = node.connect(3);
    for client in &mut stalled {
        client.send(&resp::encode(["SUBSCRIBE", "news"]));
        client.expect(SUBSCRIBED);
    }
    let bodies: Vec<String> = (0..100).map(|n| format!("{n:03}").repeat(30_000 + n)).collect();
    node.client.pipeline(bodies.iter().map(|body| ["PUBLISH", "news", body]));
    // The lock shows that more than the time for a stall has passed.
    assert!(!node.ask("LOCK pause OWNER a TTL 1500").starts_with('-'));
    assert!(node.ask("LOCK pause OWNER b WAIT 60000").parse::<u64>().is_ok());
    assert!(node.metric("quorate_client_bytes") > 3 * MIB);
    for client in &mut stalled {
        bodies.iter().for_each(|body| client.expect(&resp::encode(["message", "news", body])));
    }
    node.assert_nothing_is_lost();
}

#[test]
fn stalled_subscribers_take_little_more_than_the_limit_for_clients() {
    let node = super::Node::start();
    let before = node.0.memory_bytes(1, "VmRSS");
    let mut stalled: Vec<Socket> = (0..20).map(|_| node.connect()).collect();
    for client in &mut stalled {
        client.send(b"SUBSCRIBE news\r\n");
        assert_eq!(client.line(), "subscribe news 1");
    }
    let (mut publisher, body) = (node.0.resp_client(1), "m".repeat(50_000));
    for _ in 0..500 {
        assert!(matches!(publisher.ask(["PUBLISH", "news", &body]), Value::Int(_)));
    }
    let grown = node.0.memory_bytes(1, "VmHWM") - before;
    assert!(grown < super::LIMIT + super::LIMIT / 2, "the node's memory has grown by {} MiB", grown / MIB);
}
