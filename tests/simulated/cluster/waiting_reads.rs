//! Tests many reads that wait for a change. The transcripts have the replies of single ones.

use quorate_harness::raw_connection::request;
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Setup, ThreadCluster};

fn await_waiting(cluster: &mut ThreadCluster, count: u64) {
    cluster.poll("the number of waiting reads", |cluster| {
        (cluster.metric_sum("quorate_waiting_reads") == count).then_some(())
    });
}

#[test]
fn ten_thousand_reads_wake_and_closed_clients_free_theirs() {
    let cluster = &mut ThreadCluster::start(Setup::new(3, 1));
    let mut readers: Vec<_> = (0..23).map(|n| cluster.connect_binary(1 + n % 3)).collect();
    for &reader in &readers {
        (1..=500).for_each(|id| cluster.send_frame(reader, request(id, "GETV k AFTER 0 WAIT 600000")));
    }
    await_waiting(cluster, 11_500);
    readers.drain(20..).for_each(|reader| cluster.close(reader));
    await_waiting(cluster, 10_000);
    let (writer, value) = (cluster.connect(1), "v".repeat(4000));
    assert_eq!(cluster.ask_last(writer, &format!("SET k {value}")), "OK");
    let value = Reply::text(value);
    for reader in readers {
        let mut frames = Vec::new();
        while frames.len() < 500 {
            frames.extend(cluster.read_frames(reader));
        }
        let has_value = |frame: &Frame| matches!(frame, Frame::Reply { reply: Reply::Array(fields), .. } if fields[0] == value);
        assert!(frames.len() == 500 && frames.iter().all(has_value));
    }
    await_waiting(cluster, 0);
}
