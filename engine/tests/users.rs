//! Tests the copies of the users on all nodes, and the client sessions of users.

use bytes::Bytes;
use quorate_engine::effect::{Input, NodeCommand, Request, RequestKind, TICK};
use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::{ClientId, ClientSeq, NodeId, ShardId};
use quorate_protocol::limits::{CLIENT_LEASE, SESSION_LEASE, USER_CHANGES_MAX, USERS_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};

use crate::simulated_cluster::SimulatedCluster;

const LEASE_TICKS: u64 = CLIENT_LEASE * 1000 / TICK;

fn op(line: &str) -> Op {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for a shard") };
    op
}

/// The names of the users that a node serves. `None` if its copy is not valid.
fn served(cluster: &SimulatedCluster, node: u64) -> Option<Vec<&str>> {
    let (users, valid_until) = cluster.users.get(&NodeId(node))?;
    (cluster.now.mono < *valid_until).then(|| users.iter().map(|user| user.name.as_str()).collect())
}

fn all_serve(cluster: &SimulatedCluster, names: &[&str]) -> bool {
    cluster.nodes.keys().all(|node| served(cluster, node.0).as_deref() == Some(names))
}

fn started(nodes: u64) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(nodes);
    cluster.run_until("all nodes have an empty copy", |cluster| all_serve(cluster, &[]));
    // Leadership moves to the preferred nodes.
    cluster.run(200);
    cluster
}

fn leader(cluster: &SimulatedCluster) -> u64 {
    cluster.nodes.iter().find(|(_, engine)| engine.leads_first_shard()).expect("shard 0 has a leader").0.0
}

fn followers(cluster: &SimulatedCluster) -> Vec<u64> {
    let has_replica = |node: &u64| cluster.engine(*node).report().iter().any(|of| of.shard == ShardId::FIRST);
    cluster
        .nodes
        .keys()
        .map(|node| node.0)
        .filter(has_replica)
        .filter(|node| *node != leader(cluster))
        .collect()
}

/// A connection whose replies may come in any order.
struct Conn {
    node: u64,
    number: u64,
    requests: u64,
}

impl Conn {
    fn new(cluster: &mut SimulatedCluster, node: u64, number: u64, user: Option<&str>) -> Self {
        cluster.post(node, Input::Connected { conn: number, ordered: false, user: user.map(str::to_owned) });
        Self { node, number, requests: 0 }
    }

    fn send(&mut self, cluster: &mut SimulatedCluster, kind: RequestKind, client: Option<ClientSeq>) {
        self.requests += 1;
        let requests = vec![Request { id: self.requests, kind, client, after: None }];
        cluster.post(self.node, Input::Requests { conn: self.number, requests });
    }

    /// The reply to the last request.
    fn reply(&self, cluster: &SimulatedCluster) -> Option<Reply> {
        let request = (NodeId(self.node), self.number, self.requests);
        cluster
            .replies
            .iter()
            .rfind(|reply| (reply.0, reply.1, reply.2) == request)
            .map(|reply| reply.3.clone())
    }

    fn wait(&self, cluster: &mut SimulatedCluster) -> Reply {
        cluster.run_until("a reply", |cluster| self.reply(cluster).is_some());
        self.reply(cluster).expect("the reply has come")
    }

    fn call(
        &mut self,
        cluster: &mut SimulatedCluster,
        kind: RequestKind,
        client: Option<ClientSeq>,
    ) -> Reply {
        self.send(cluster, kind, client);
        self.wait(cluster)
    }

    fn run(&mut self, cluster: &mut SimulatedCluster, line: &str) -> Reply {
        self.call(cluster, RequestKind::from(op(line)), None)
    }

    /// Opens a client session in shard 0, and returns the number of its first request.
    fn open_session(&mut self, cluster: &mut SimulatedCluster) -> ClientSeq {
        self.open_session_in(cluster, ShardId::FIRST)
    }

    fn open_session_in(&mut self, cluster: &mut SimulatedCluster, shard: ShardId) -> ClientSeq {
        let reply = self.call(cluster, RequestKind::OpenClient(shard), None);
        let Reply::Array(values) = &reply else { panic!("{reply:?}") };
        let Reply::Int(id) = values[0] else { panic!("{reply:?}") };
        ClientSeq { client: ClientId(id.unsigned_abs()), seq: 1, lowest: 1 }
    }

    fn resume(&mut self, cluster: &mut SimulatedCluster, client: ClientId) -> Reply {
        self.call(cluster, RequestKind::ResumeClient(client), None)
    }
}

#[test]
fn a_change_reaches_all_nodes_without_a_timer() {
    // Two of seven nodes have no replica of shard 0.
    for nodes in [1, 7] {
        let mut cluster = started(nodes);
        for node in 1..=nodes {
            let mut conn = Conn::new(&mut cluster, node, 2, None);
            for (line, reply, names) in
                [("ACL SETUSER a on", Reply::OK, &["a"][..]), ("ACL DELUSER a a b", Reply::Int(1), &[])]
            {
                conn.send(&mut cluster, RequestKind::from(op(line)), None);
                cluster.run_some(usize::MAX);
                assert_eq!(conn.reply(&cluster), Some(reply));
                assert!(all_serve(&cluster, names));
            }
        }
    }
}

#[test]
fn a_rule_that_fails_leaves_the_user_unchanged() {
    let mut cluster = started(1);
    let mut conn = Conn::new(&mut cluster, 1, 2, None);
    let failing = "ACL SETUSER a on <0123456789abcdef";
    assert!(conn.run(&mut cluster, failing).failure().is_some());
    assert!(all_serve(&cluster, &[]));
    assert_eq!(conn.run(&mut cluster, "ACL SETUSER a ~a:*"), Reply::OK);
    assert!(conn.run(&mut cluster, failing).failure().is_some());
    assert_eq!(conn.run(&mut cluster, "ACL SETUSER a ~b"), Reply::OK);
    assert_eq!(cluster.users[&NodeId(1)].0[0].line(), "user a off ~a:* ~b resetchannels -@all");
}

#[test]
fn a_change_and_its_repetition_wait_until_a_node_that_is_cut_off_serves_no_users() {
    let mut cluster = started(3);
    let [near, far] = followers(&cluster)[..] else { panic!("two followers") };
    let [mut first, mut second] = [2, 3].map(|number| Conn::new(&mut cluster, near, number, None));
    assert_eq!(first.run(&mut cluster, "ACL SETUSER a on"), Reply::OK);
    cluster.cut_off.insert(NodeId(far));
    first.send(&mut cluster, RequestKind::from(op("ACL DELUSER a")), None);
    second.send(&mut cluster, RequestKind::from(op("ACL DELUSER a")), None);
    cluster.run(1);
    assert_eq!((served(&cluster, near), served(&cluster, far)), (Some(vec![]), Some(vec!["a"])));
    cluster.run_until("the copy has expired", |cluster| served(cluster, far).is_none());
    assert_eq!((first.reply(&cluster), second.reply(&cluster)), (None, None));
    assert_eq!((first.wait(&mut cluster), second.wait(&mut cluster)), (Reply::Int(1), Reply::Int(0)));

    cluster.cut_off.clear();
    cluster.run_until("the node serves users again", |cluster| served(cluster, far).is_some());
    assert!(all_serve(&cluster, &[]));
}

#[test]
fn a_waiting_change_survives_snapshots_restarts_and_a_retry_on_another_node() {
    let mut cluster = started(3);
    let (leader, followers) = (leader(&cluster), followers(&cluster));
    let mut conn = Conn::new(&mut cluster, leader, 2, None);
    assert_eq!(conn.run(&mut cluster, "ACL SETUSER a on"), Reply::OK);
    let seq = conn.open_session(&mut cluster);
    cluster.cut_off.insert(NodeId(followers[1]));
    conn.send(&mut cluster, RequestKind::from(op("ACL DELUSER a")), Some(seq));
    for node in [leader, followers[0]] {
        let id = cluster.submit_to_node(node, NodeCommand::Snapshot);
        cluster
            .run_until("a snapshot", |cluster| cluster.replies.contains(&(NodeId(node), 1, id, Reply::OK)));
    }
    [leader, followers[0]].into_iter().for_each(|node| cluster.start(node));
    cluster.run_until("the node has restarted", |cluster| served(cluster, followers[0]).is_some());
    let mut retry = Conn::new(&mut cluster, followers[0], 2, None);
    assert_eq!(retry.resume(&mut cluster, seq.client), Reply::int(seq.client.0));
    retry.send(&mut cluster, RequestKind::from(op("ACL DELUSER a")), Some(seq));
    cluster.run(5);
    assert_eq!((retry.reply(&cluster), served(&cluster, followers[1])), (None, Some(vec!["a"])));
    assert_eq!(retry.wait(&mut cluster), Reply::Int(1));
    assert_eq!(served(&cluster, followers[1]), None);
}

#[test]
fn no_change_waits_for_a_node_that_has_stopped_in_order() {
    let mut cluster = started(3);
    let [near, far] = followers(&cluster)[..] else { panic!("two followers") };
    let mut conn = Conn::new(&mut cluster, near, 2, None);
    assert_eq!(conn.run(&mut cluster, "ACL SETUSER a on"), Reply::OK);
    cluster.post(far, Input::Stopped);
    cluster.run_some(usize::MAX);
    assert!(cluster.engine(far).is_idle() && served(&cluster, far).is_none());
    cluster.nodes.remove(&NodeId(far));
    let before = cluster.now.mono;
    assert_eq!(conn.run(&mut cluster, "ACL SETUSER b on"), Reply::OK);
    assert!(cluster.now.mono <= before + TICK);

    // Its next session counts again.
    cluster.start(far);
    cluster.run_until("the node has restarted", |cluster| all_serve(cluster, &["a", "b"]));
    cluster.cut_off.insert(NodeId(far));
    assert_eq!(conn.run(&mut cluster, "ACL DELUSER a"), Reply::Int(1));
    assert_eq!(served(&cluster, far), None);
}

#[test]
fn a_restarted_node_serves_users_only_when_it_has_read_all_pages() {
    let mut cluster = started(3);
    let node = followers(&cluster)[0];
    let mut conn = Conn::new(&mut cluster, node, 2, None);
    let patterns: String = (0..12).map(|n| format!(" ~{n:0250}")).collect();
    cluster.gathers = true;
    for n in 0..USERS_MAX {
        conn.send(&mut cluster, RequestKind::from(op(&format!("ACL SETUSER u{n}{patterns}"))), None);
    }
    assert_eq!(conn.wait(&mut cluster), Reply::OK);
    let refusal = conn.run(&mut cluster, "ACL SETUSER more");
    assert_eq!(refusal.failure().map(|failure| failure.code), Some(Code::TooBig));
    assert_eq!(conn.run(&mut cluster, "ACL SETUSER u0 on"), Reply::OK);

    cluster.gathers = false;
    cluster.start(node);
    while served(&cluster, node).is_none() {
        assert!(!cluster.engine(node).metrics().session, "the node is not ready");
        cluster.run_one();
    }
    assert_eq!(served(&cluster, node).map(|names| names.len()), Some(USERS_MAX));
    assert!(cluster.users.values().all(|(users, _)| *users == cluster.users[&NodeId(node)].0));
}

#[test]
fn the_number_of_waiting_changes_is_limited() {
    let mut cluster = started(3);
    let [near, far] = followers(&cluster)[..] else { panic!("two followers") };
    let mut conn = Conn::new(&mut cluster, near, 2, None);
    cluster.cut_off.insert(NodeId(far));
    cluster.gathers = true;
    for _ in 0..USER_CHANGES_MAX {
        conn.send(&mut cluster, RequestKind::from(op("ACL SETUSER a on")), None);
    }
    let refusal = conn.run(&mut cluster, "ACL DELUSER a");
    assert!(refusal.failure().is_some_and(|failure| failure.text.contains("limit")), "{refusal:?}");
    cluster.run(SESSION_LEASE * 1000 / TICK + 5);
    assert_eq!(cluster.replies.iter().filter(|reply| reply.3 == Reply::OK).count(), USER_CHANGES_MAX);
    assert_eq!(served(&cluster, near), Some(vec!["a"]));
}

#[test]
fn a_client_session_looks_ended_to_everyone_but_its_user() {
    let mut cluster = started(3);
    let mut number = 1;
    let mut connect = |cluster: &mut SimulatedCluster, node, user| {
        number += 1;
        Conn::new(cluster, node, number, user)
    };
    let users = [Some("alice"), Some("bob"), None];
    let delete = || RequestKind::from(op("ACL DELUSER nobody"));
    for owner in users {
        let mut first = connect(&mut cluster, 1, owner);
        let seq = first.open_session(&mut cluster);
        assert_eq!(first.call(&mut cluster, delete(), Some(seq)), Reply::Int(0));
        let unknown = ClientSeq { client: ClientId::new(ShardId::FIRST, 999).unwrap(), ..seq };
        for other in users.into_iter().filter(|user| *user != owner) {
            let mut conn = connect(&mut cluster, 2, other);
            let [foreign, ended] = [seq, unknown].map(|seq| {
                let confirming = ClientSeq { seq: 2, lowest: 2, ..seq };
                let resumed = conn.resume(&mut cluster, seq.client);
                [
                    resumed,
                    conn.call(&mut cluster, delete(), Some(seq)),
                    conn.call(&mut cluster, delete(), Some(confirming)),
                ]
            });
            assert!(foreign == ended && ended.iter().all(|reply| reply.failure().is_some()), "{foreign:?}");
        }
        let mut second = connect(&mut cluster, 3, owner);
        assert_eq!(second.resume(&mut cluster, seq.client), Reply::int(seq.client.0));
        assert_eq!(
            second.call(&mut cluster, delete(), Some(seq)),
            Reply::Int(0),
            "the reply is still stored"
        );
    }
}

#[test]
fn another_user_cannot_keep_a_client_session_alive() {
    let mut cluster = started(1);
    let mut alice = Conn::new(&mut cluster, 1, 2, Some("alice"));
    let client = alice.open_session(&mut cluster).client;
    cluster.post(1, Input::Disconnected { conn: 2 });
    cluster.run(LEASE_TICKS / 2);
    let ended = Conn::new(&mut cluster, 1, 3, Some("bob")).resume(&mut cluster, client);
    cluster.run(LEASE_TICKS / 2 + 5);
    assert_eq!(Conn::new(&mut cluster, 1, 4, Some("alice")).resume(&mut cluster, client), ended);
}

#[test]
fn a_resume_renews_a_session_in_every_shard() {
    let mut cluster = started(1);
    let mut first = Conn::new(&mut cluster, 1, 2, Some("alice"));
    let clients = [0, 1].map(|shard| first.open_session_in(&mut cluster, ShardId(shard)).client);
    for (number, absent_ticks) in [(3, LEASE_TICKS - 20), (4, 200)] {
        cluster.post(1, Input::Disconnected { conn: number - 1 });
        cluster.run(absent_ticks);
        let mut conn = Conn::new(&mut cluster, 1, number, Some("alice"));
        for client in clients {
            assert_eq!(conn.resume(&mut cluster, client), Reply::int(client.0));
        }
    }
}

#[test]
fn a_resume_needs_no_timer_and_is_refused_if_it_loses_the_leader_halfway() {
    let mut cluster = started(3);
    let node = followers(&cluster)[0];
    let mut conn = Conn::new(&mut cluster, node, 2, None);
    let client = conn.open_session(&mut cluster).client;
    conn.send(&mut cluster, RequestKind::ResumeClient(client), None);
    let inputs = (1..1000).find(|_| {
        cluster.run_some(1);
        conn.reply(&cluster) == Some(Reply::int(client.0))
    });
    cluster.run_some(usize::MAX);
    conn.send(&mut cluster, RequestKind::ResumeClient(client), None);
    cluster.run_some(inputs.expect("a reply without a tick") / 2);
    cluster.cut_off.insert(NodeId(node));
    assert_eq!(conn.wait(&mut cluster).failure().map(|failure| failure.code), Some(Code::ClusterDown));
}
