//! Tests crowds of clients on real nodes. A turn serves only a part of a crowd, so these tests
//! check that every client gets all its output, in order.

use quorate_engine::turn_budget::{SOCKET_WORK, TURN_WORK};
use quorate_harness::raw_connection::Socket;
use quorate_harness::{Cluster, poll};

/// More clients than one turn wakes or closes.
const CROWD: usize = TURN_WORK / SOCKET_WORK + 50;

fn crowd(cluster: &Cluster, request: &str, reply: &str) -> Vec<Socket> {
    let mut crowd: Vec<Socket> = (0..CROWD).map(|_| Socket::new(cluster.address(1))).collect();
    crowd.iter_mut().for_each(|client| client.send(request.as_bytes()));
    crowd.iter_mut().for_each(|client| client.expect(reply.as_bytes()));
    crowd
}

#[test]
fn a_crowd_gets_a_burst_of_messages_in_order_and_before_later_replies() {
    const MESSAGES: usize = 100;
    let cluster = Cluster::start(1);
    let mut crowd = crowd(&cluster, "SUBSCRIBE ch\r\n", "subscribe ch 1\r\n");
    let mut publisher = Socket::new(cluster.address(1));
    let lines = |prefix: &str| (0..MESSAGES).map(|n| format!("{prefix} ch {n}\r\n")).collect::<String>();
    publisher.send(lines("PUBLISH").as_bytes());
    publisher.expect(format!("{CROWD}\r\n").repeat(MESSAGES).as_bytes());
    // The node wakes the last subscriber last. The others send nothing that could wake them.
    let mut last = crowd.pop().expect("a subscriber");
    last.send(b"ECHO end\r\n");
    last.expect((lines("message") + "end\r\n").as_bytes());
    crowd.iter_mut().for_each(|subscriber| subscriber.expect(lines("message").as_bytes()));

    drop(crowd);
    let mut observer = cluster.client(1);
    poll("the end of the connections", || {
        (observer.ask_all("CLIENT LIST").matches("id=").count() == 3).then_some(())
    });
    poll("the end of the subscriptions", || (observer.ask("PUBLISH ch last") == "1").then_some(()));
}

#[test]
fn a_crowd_of_waiting_reads_gets_the_new_value() {
    let cluster = Cluster::start(1);
    let mut crowd = crowd(&cluster, "EXISTS k\r\nGETV k AFTER 0 WAIT 60000\r\n", "0\r\n");
    assert_eq!(cluster.client(1).ask("SET k new"), "+OK");
    crowd.iter_mut().for_each(|reader| reader.expect(b"1) new\r\n"));
}
