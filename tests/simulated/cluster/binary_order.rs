//! The order of a binary connection (docs/reference/order.md).

use bytes::{Bytes, BytesMut};
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::limits::WAITS_MAX;
use quorate_protocol::reply::{Code, Reply};
use quorate_thread_cluster::Client;

use crate::seeded::{Run, SHARDS, numbers, seeds};

fn add_request(bytes: &mut Vec<u8>, number: usize, after: Option<usize>, line: &str) {
    let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let (correlation, after) = (number as u64, after.map(|after| after as u64));
    Frame::Request(RequestFrame { correlation, opcode: 0, client: None, after, database: None, args })
        .encode(bytes);
}

/// Returns at least `count` replies with their numbers, in the order of their arrival.
fn read(run: &mut Run, client: Client, count: usize) -> Vec<(usize, Reply)> {
    let (mut input, mut replies, until_us) = (BytesMut::new(), Vec::new(), run.cluster.now_us() + 60_000_000);
    while replies.len() < count {
        assert!(run.cluster.now_us() < until_us, "only {} of {count} replies", replies.len());
        run.step();
        input.extend(run.cluster.buffers(client).output.drain(..));
        while let Some(frame) = frame::decode(&mut input).expect("a valid frame") {
            let Frame::Reply { correlation, reply } = frame else { panic!("{frame:?}") };
            replies.push((usize::try_from(correlation).expect("the number of a request"), reply));
        }
    }
    replies
}

#[test]
fn a_request_begins_after_any_reply_to_the_one_that_it_names() {
    for seed in seeds(15) {
        let mut run = Run::new(seed, true, None);
        let keys: Vec<_> = (0..SHARDS).map(|shard| run.cluster.tag(shard)).collect();
        let (node, mut bytes, mut requests) = (run.any_node(), Vec::new(), Vec::new());
        let client = run.cluster.connect_binary(node);
        for n in 0..100_usize {
            let shard = run.rng.index(keys.len());
            let after = n.checked_sub(1 + run.rng.index(2)).filter(|_| run.rng.chance(970));
            add_request(&mut bytes, n, after, &format!("APPEND {} {n},", keys[shard]));
            requests.push((shard, after));
        }
        run.send_all(client, bytes);
        let replies = read(&mut run, client, requests.len());
        let writes: Vec<_> = keys.iter().map(|key| numbers(&run.final_value(key))).collect();
        for (at, (n, reply)) in replies.iter().enumerate() {
            let (shard, after) = requests[*n];
            let effects = writes[shard].iter().filter(|write| *write == n).count();
            let is_in_doubt = reply.failure().is_some_and(|failure| failure.code == Code::InDoubt);
            assert!(
                effects == usize::from(!reply.never_proposed()) || is_in_doubt && effects == 0,
                "seed {seed}: {n}"
            );
            let Some(after) = after else { continue };
            assert!(
                replies[..at].iter().any(|(earlier, _)| *earlier == after),
                "seed {seed}: reply {n} is early"
            );
            let mut later_writes = writes[shard].iter().skip_while(|write| *write != n);
            assert!(!later_writes.any(|write| *write == after), "seed {seed}: write {n} is early");
        }
    }
}

#[test]
fn waiting_requests_leave_room_for_unlock() {
    for seed in seeds(3) {
        let mut run = Run::new(seed, false, None);
        let (node, mut bytes) = (run.any_node(), Vec::new());
        let (holder, client) = (run.cluster.connect(node), run.cluster.connect_binary(node));
        run.cluster.ask(holder, "LOCK l OWNER first TTL 600000");
        add_request(&mut bytes, 0, None, "LOCK l OWNER second WAIT 600000");
        (1..=WAITS_MAX).for_each(|n| add_request(&mut bytes, n, Some(0), "INCR count"));
        add_request(&mut bytes, WAITS_MAX + 1, Some(9999), "UNLOCK l OWNER first");
        run.send_all(client, bytes);
        let replies = read(&mut run, client, WAITS_MAX + 2);
        let errors: Vec<_> =
            replies.iter().filter_map(|(n, reply)| Some((*n, reply.failure()?.code))).collect();
        assert_eq!(errors, [(WAITS_MAX, Code::Busy)], "seed {seed}");
        assert_eq!(run.final_value("count"), (WAITS_MAX - 1).to_string());
    }
}
