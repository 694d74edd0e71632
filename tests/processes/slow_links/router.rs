//! Checks that the links have the properties on which the other tests rely. A busy machine cannot
//! break these lower bounds of times.

use std::net::TcpStream;
use std::time::Duration;

use quorate_harness::network_namespaces::{CLIENTS, Link};
use quorate_harness::{Cluster, millis};

use super::linked_cluster::network;

#[test]
fn a_link_delays_limits_counts_and_loses_packets() {
    let namespace = || std::fs::read_link("/proc/thread-self/ns/net").unwrap();
    let outside = namespace();
    let Some(network) = network(1) else { return };
    let mut cluster = Cluster::plan_at(network.places()).with_default_timing();
    cluster.spawn_all();
    let mut client = cluster.resp_client(1);
    let mut time_of_set_ms = |link, bytes| {
        network.set_link(CLIENTS, 1, link);
        let start = millis();
        assert_eq!(client.ask(["SET", "key", &"v".repeat(bytes)]).text(), "OK");
        millis() - start
    };
    assert!(time_of_set_ms(Link::new(100, 0), 1) >= 100);
    let before = network.bytes(CLIENTS, 1);
    assert!(time_of_set_ms(Link::new(0, 80), 4_000_000) >= 400);
    let bytes = network.bytes(CLIENTS, 1) - before;
    assert!((4_000_000..4_400_000).contains(&bytes), "{bytes}");

    network.set_link(CLIENTS, 1, Link { loss: 1.0, ..Link::FAST });
    assert!(TcpStream::connect_timeout(&cluster.address(1), Duration::from_millis(200)).is_err());
    drop(network);
    assert_eq!(namespace(), outside);
}
