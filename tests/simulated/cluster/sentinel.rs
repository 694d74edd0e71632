//! Tests the replies, the events and the rights of Sentinels, and which connections they close.

use quorate_engine::engine::Config;
use quorate_engine::sentinel::SentinelConfig;
use quorate_harness::raw_connection::request;
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::sentinel::AnnouncedNode;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

const ADDRESS: &str = "SENTINEL get-master-addr-by-name shop";

fn make_sentinel(config: &mut Config) {
    let node =
        NodeId(config.client_address.trim_start_matches("client").parse().expect("the number of a node"));
    let announced = AnnouncedNode { node, host: format!("db{}", node.0), port: 7411 };
    config.sentinel = Some(SentinelConfig { master_name: "shop".into(), announced });
}

/// Returns the cluster, and its nodes with the master first.
fn start(has_secret: bool) -> (ThreadCluster, [u64; 3]) {
    let mut cluster = ThreadCluster::start_with(Setup { has_secret, ..Setup::new(3, 1) }, make_sentinel);
    cluster.wait_for_preferred_leaders();
    cluster.run_for(1_000_000);
    let client = if has_secret { cluster.log_in(1, "root") } else { cluster.connect(1) };
    let master = named(&mut cluster, client);
    (cluster, [master, master % 3 + 1, (master + 1) % 3 + 1])
}

fn named(cluster: &mut ThreadCluster, client: Client) -> u64 {
    cluster.ask_last(client, ADDRESS)[2..3].parse().expect("the number of a node")
}

fn connect_and_ask(cluster: &mut ThreadCluster, node: u64, commands: &str) -> Client {
    let client = cluster.connect(node);
    assert!(!cluster.ask_last(client, commands).starts_with('-'), "{commands}");
    client
}

#[test]
fn the_queries_have_the_replies_of_redis() {
    let (mut cluster, [master, node, third]) = start(false);
    let client = cluster.connect(node);
    let mut ask = |line: &str| cluster.ask_last(client, line);
    assert_eq!(ask(ADDRESS), format!("db{master} 7411"));
    let state = ask("SENTINEL MASTER shop");
    assert!(state.starts_with(&format!("name shop ip db{master} port 7411 runid ")), "{state}");
    assert!(state.contains("flags master") && state.ends_with("num-other-sentinels 2 quorum 2"), "{state}");
    assert_eq!(ask("SENTINEL MASTERS"), state);
    let others = ask("SENTINEL SENTINELS shop");
    assert_eq!([master, node, third].map(|it| others.contains(&format!("ip db{it} "))), [true, false, true]);
    assert_eq!(
        ["REPLICAS", "SLAVES", "CKQUORUM"].map(|it| ask(&format!("SENTINEL {it} shop"))),
        ["", "", "OK"]
    );
    assert_eq!(ask("SENTINEL MYID").len(), 40);
    assert!(ask("ROLE").starts_with("master 0"));
    assert!(ask("SENTINEL MASTER other").starts_with("-ERR No such master with that name"));
    assert!(ask("SENTINEL FAILOVER shop").contains("MEMBER LEAD"));
    assert!(ask("SENTINEL MONITOR other db9 6379 2").contains("--sentinel-master"));
    cluster.send(client, &format!("{ADDRESS}s; SET k v; {ADDRESS}s"));
    cluster.run_for(100_000);
    assert_eq!(cluster.buffers(client).output, b"*-1\r\n+OK\r\n*-1\r\n");
}

#[test]
fn without_the_setting_a_cut_off_node_closes_only_its_subscribers() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let subscriber = connect_and_ask(&mut cluster, 3, "SUBSCRIBE +switch-master");
    let client = cluster.connect(1);
    let error = cluster.ask_last(client, ADDRESS);
    assert!(
        error.starts_with("-ERR unknown command 'sentinel'") && error.contains("--sentinel-master"),
        "{error}"
    );
    assert_eq!(cluster.ask_last(client, "PUBLISH +switch-master text"), "1");
    let [plain, elsewhere] =
        [(3, "PING"), (2, "SUBSCRIBE news")].map(|(node, line)| connect_and_ask(&mut cluster, node, line));
    cluster.isolate(3, true);
    cluster.run_for(5_000_000);
    assert!(!cluster.is_open(subscriber) && cluster.is_open(plain) && cluster.is_open(elsewhere));

    // One that returns stays until it is known to have missed a message.
    let returned = connect_and_ask(&mut cluster, 3, "SUBSCRIBE news");
    assert_eq!(cluster.ask_last(client, "PUBLISH news text"), "1");
    cluster.run_for(5_000_000);
    assert!(cluster.is_open(returned));
    cluster.repair();
    cluster.run_for(5_000_000);
    assert!(!cluster.is_open(returned) && cluster.is_open(elsewhere));
}

#[test]
fn a_cut_off_node_sends_only_redis_clients_away() {
    for is_reported in [false, true] {
        let (mut cluster, [master, other, _]) = start(false);
        let redis = ["PING", "HELLO 3", "SET k v", "SUBSCRIBE news"]
            .map(|it| connect_and_ask(&mut cluster, master, it));
        let (inline, binary) = (cluster.connect(master), cluster.connect_binary(master));
        assert_eq!(cluster.ask_inline(inline, "PING"), "+PONG");
        let elsewhere = connect_and_ask(&mut cluster, other, "SUBSCRIBE news");
        cluster.isolate(master, is_reported);
        cluster.run_for(2_500_000);
        assert!(redis.iter().all(|it| !cluster.is_open(*it) && cluster.buffers(*it).output.is_empty()));
        assert!([inline, binary, elsewhere].iter().all(|it| cluster.is_open(*it)));

        let [late, lettuce, redisson] = [(); 3].map(|()| cluster.connect(master));
        cluster.send(redisson, "PING");
        cluster.send(late, &format!("{ADDRESS}; SENTINEL MASTERS; SENTINEL SENTINELS shop"));
        cluster.send(lettuce, "CLIENT SETINFO lib-name Lettuce");
        cluster.run_for(100_000);
        assert_eq!(std::mem::take(&mut cluster.buffers(late).output), b"*-1\r\n*0\r\n*0\r\n");
        assert!(!cluster.is_open(lettuce) && !cluster.is_open(redisson));
        assert_eq!(cluster.ask_inline(inline, "PING"), "+PONG");
        assert!(cluster.ask_last(late, "ROLE").starts_with("sentinel"));
        assert!(cluster.ask_last(late, "SET k w").starts_with("-CLUSTERDOWN"));
        assert!(!cluster.is_open(late));
    }
}

#[test]
fn with_fail_fast_a_node_without_a_master_closes_the_redis_clients_that_ask() {
    for has_restarted in [false, true] {
        let setup = Setup { sentinel_fails_fast: true, ..Setup::new(3, 1) };
        let mut cluster = ThreadCluster::start_with(setup, make_sentinel);
        cluster.isolate(3, false);
        if has_restarted {
            cluster.kill(3);
            cluster.start_node(3);
        }
        cluster.run_for(3_000_000);
        for query in
            ["GET-MASTER-ADDR-BY-NAME shop", "MASTER shop", "MASTERS", "SENTINELS shop", "SLAVES shop"]
        {
            for hello in ["HELLO 2", "HELLO 3"] {
                let client = connect_and_ask(&mut cluster, 3, hello);
                cluster.send(client, &format!("ECHO before; SENTINEL {query}; ECHO after"));
                cluster.run_for(100_000);
                assert!(!cluster.is_open(client), "{query}");
                assert_eq!(cluster.buffers(client).output, b"$6\r\nbefore\r\n");
            }
        }

        let [monitor, inline] = [(); 2].map(|()| cluster.connect(3));
        assert!(cluster.ask_last(monitor, "ROLE").starts_with("sentinel"));
        assert!(cluster.ask_last(monitor, "SENTINEL MASTER other").contains("--sentinel-master is 'shop'"));
        assert!(cluster.ask_last(monitor, "SENTINEL CKQUORUM shop").starts_with("-CLUSTERDOWN"));
        assert!(cluster.ask_inline(inline, "SENTINEL MASTER shop").contains("ask another node"));
        let binary = cluster.connect_binary(3);
        assert_eq!(cluster.ask_frame(binary, request(1, ADDRESS)), Reply::Nil);

        cluster.repair();
        cluster.wait_ready();
        cluster.run_for(1_000_000);
        let [returned, other] = [3, 1].map(|node| cluster.connect(node));
        assert_eq!(named(&mut cluster, returned), named(&mut cluster, other));
    }
}

#[test]
fn a_node_announces_its_first_master() {
    let (mut cluster, [old_master, first, second]) = start(false);
    for node in [old_master, first, second] {
        cluster.kill(node);
    }
    cluster.start_node(first);
    let subscriber = connect_and_ask(&mut cluster, first, "SUBSCRIBE +switch-master");
    let down = connect_and_ask(&mut cluster, first, "SUBSCRIBE +sdown");
    cluster.start_node(second);
    let event = cluster.read(subscriber).text();
    cluster.run_for(3_000_000);
    let client = cluster.connect(second);
    let master = named(&mut cluster, client);
    assert_ne!(master, old_master);
    assert_eq!(event, format!("message +switch-master shop db{master} 7411 db{master} 7411"));
    assert!([subscriber, down].iter().all(|it| cluster.buffers(*it).output.is_empty()));
}

#[test]
fn only_the_subscribers_that_miss_a_message_are_closed() {
    let (mut cluster, _) = start(false);
    let missing = ["SUBSCRIBE news", "PSUBSCRIBE *"].map(|it| connect_and_ask(&mut cluster, 3, it));
    let others = [(2, "PING"), (1, "SUBSCRIBE news"), (3, "SUBSCRIBE +switch-master"), (3, "SET k v")]
        .map(|(node, line)| connect_and_ask(&mut cluster, node, line));
    cluster.cut(2, 3, false);
    cluster.run_for(3_000_000);
    assert!(missing.iter().all(|it| cluster.is_open(*it)));
    assert_eq!(cluster.ask_last(others[0], "PUBLISH news text"), "1");
    cluster.run_for(200_000);
    assert!(missing.iter().all(|it| !cluster.is_open(*it)) && others.iter().all(|it| cluster.is_open(*it)));
    assert!(cluster.log(3).contains("may have missed a live message"));
}

#[test]
fn a_user_without_rights_gets_the_events_and_nothing_else() {
    let (mut cluster, [master, node, _]) = start(true);
    cluster.add_user("ann", "-@all");
    let anonymous = cluster.connect(node);
    assert!([ADDRESS, "PING"].iter().all(|line| cluster.ask_last(anonymous, line).starts_with("-NOAUTH")));
    let [all, down, switch, asker] = [(); 4].map(|()| cluster.log_in(node, "ann"));
    assert_eq!(cluster.ask_last(all, "PSUBSCRIBE *"), "psubscribe * 1");
    assert_eq!(cluster.ask_last(down, "PSUBSCRIBE [-+]sdown"), "psubscribe [-+]sdown 1");
    assert_eq!(cluster.ask_last(switch, "SUBSCRIBE +switch-master"), "subscribe +switch-master 1");
    for refused in ["PSUBSCRIBE s*", "SUBSCRIBE +switch-master secret", "SUBSCRIBE *", "PUBSUB CHANNELS"] {
        assert!(cluster.ask_last(asker, refused).starts_with("-NOPERM"), "{refused}");
    }
    let root = cluster.log_in(master, "root");
    assert_eq!(cluster.ask(root, "PUBLISH secret text; PUBLISH +secret text"), ["0", "0"]);
    cluster.kill(master);
    let event = cluster.read(switch).text();
    let change = format!("+switch-master shop db{master} 7411 db{} 7411", named(&mut cluster, asker));
    assert_eq!(event, format!("message {change}"));
    assert_eq!(cluster.read(all).text(), format!("pmessage * {change}"));
    assert_eq!(cluster.read(down).text(), format!("pmessage [-+]sdown +sdown master shop db{master} 7411"));
    assert_eq!(cluster.ask_last(switch, "UNSUBSCRIBE"), "unsubscribe +switch-master 0");
}

#[test]
fn no_client_can_publish_an_event() {
    let (mut cluster, [master, plain, _]) = start(false);
    cluster.config(plain).sentinel = None;
    cluster.crash(plain);
    let subscriber = connect_and_ask(&mut cluster, master, "PSUBSCRIBE *");
    let (client, binary, elsewhere) =
        (cluster.connect(master), cluster.connect_binary(master), cluster.connect(plain));
    for channel in ["+switch-master", "+SDOWN", "__sentinel__:hello"] {
        let publish = format!("PUBLISH {channel} forged");
        assert!(cluster.ask_last(client, &publish).starts_with("-NOPERM"));
        assert!(cluster.ask_last(client, &format!("S{publish}")).starts_with("-NOPERM"));
        assert!(cluster.ask_last(client, &format!("MULTI; {publish}; EXEC")).starts_with("-EXECABORT"));
        let script = ["EVAL", "return redis.pcall('PUBLISH', ARGV[1], 'forged')", "0", channel];
        assert!(cluster.call(client, script).text().starts_with("-NOPERM"));
        for line in [publish.clone(), format!("EXEC 0 3 {publish}")] {
            assert_eq!(
                cluster.ask_frame(binary, request(1, &line)).failure().map(|it| it.code),
                Some(Code::NoPerm)
            );
        }
        assert_eq!(cluster.ask_last(elsewhere, &publish), "0");
    }
    assert_eq!(cluster.ask_last(elsewhere, "PUBLISH +4930123 ring"), "1");
    assert_eq!(cluster.read(subscriber).text(), "pmessage * +4930123 ring");
}

#[test]
fn a_drained_member_gives_its_clients_away() {
    let mut cluster = ThreadCluster::start_with(Setup::new(5, 4), make_sentinel);
    cluster.run_for(2_000_000);
    let client = cluster.connect(1);
    let master = named(&mut cluster, client);
    assert_eq!(cluster.ask_last(client, &format!("MEMBER DRAIN {master}")), "OK");
    cluster.poll("another master", |cluster| (named(cluster, client) != master).then_some(()));
}
