//! Tests the order of live messages and writes. The transcripts have the replies of the commands.

use quorate_thread_cluster::{Setup, ThreadCluster};

#[test]
fn a_message_follows_the_earlier_writes_of_its_publisher() {
    for (subscriber_node, publisher_node) in [(1, 2), (2, 1), (2, 2), (2, 3)] {
        let mut cluster = ThreadCluster::start(Setup::new(3, 1));
        let [subscriber, reader, publisher] =
            [subscriber_node, subscriber_node, publisher_node].map(|node| cluster.connect(node));
        assert_eq!(cluster.ask_last(subscriber, "SUBSCRIBE changed"), "subscribe changed 1");
        for n in 0..50 {
            cluster.send(publisher, &format!("SET key {n}; PUBLISH changed {n}; SET key later"));
            assert_eq!(cluster.read(subscriber).text(), format!("message changed {n}"));
            let value = cluster.ask_last(reader, "GET key");
            assert!(value == n.to_string() || value == "later", "{value} after message {n}");
            assert_eq!([(); 3].map(|()| cluster.read(publisher).text()), ["OK", "1", "OK"]);
        }
    }
}
