//! Tests `/readyz`, on which load balancers rely.

use quorate_tests::support::{Cluster, poll};
use rustix::process::Signal;

#[test]
fn a_node_that_stops_is_not_ready() {
    let mut cluster = Cluster::start(1);
    poll("a ready node", || {
        cluster.http(1, "GET /readyz").filter(|reply| reply.ends_with("\r\n\r\nready\n"))
    });
    let head = cluster.http(1, "HEAD /readyz").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");

    // The node waits some seconds for a client that does not read its replies.
    let mut reader = cluster.resp_client(1);
    reader.ask(["SET", "large", &"v".repeat(8 << 20)]);
    (0..4).for_each(|_| reader.send(["GET", "large"]));
    reader.read();
    cluster.signal(1, Signal::TERM);
    let reply = poll("the refusal", || {
        cluster.http(1, "GET /readyz").filter(|reply| reply.starts_with("HTTP/1.1 503 "))
    });
    assert!(reply.ends_with("this node stops\n"), "{reply}");
}
