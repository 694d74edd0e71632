//! Tests the limit for the memory that a node uses for its clients: incomplete requests, pending
//! requests, and replies that the client has not read.
//!
//! All clients together use at most `client-max-memory`. When the limit is reached, the node
//! disconnects clients that hold memory without need. If there are none, it rejects further
//! requests with `-BUSY`.

mod stalled;

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::{Socket, encoded, request};
use quorate_harness::{Cluster, poll, resp};
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::limits::{CLIENT_ALLOWANCE, VALUE_MAX};
use quorate_protocol::reply::{Code, Reply};
use quorate_server::os::clock;

/// The limit for the memory that the node uses for all its clients, in bytes.
const LIMIT: usize = 64 << 20;

struct Node(Cluster);

impl Node {
    fn start() -> Self {
        let mut cluster = Cluster::plan(1);
        cluster.flags = vec!["--client-max-memory", "64m"];
        cluster.spawn_all();
        Self(cluster)
    }

    fn connect(&self) -> Socket {
        Socket::new(self.0.address(1))
    }

    fn metric(&self, name: &str) -> usize {
        usize::try_from(metric(&self.0, 1, name)).expect("a size")
    }

    fn held(&self) -> usize {
        self.metric("quorate_client_bytes")
    }

    /// Checks that clients with small requests are served even when the memory limit for clients is
    /// reached.
    fn serves_small(&self) {
        let mut operator = self.connect();
        operator.send(b"PING\r\nSET small v\r\nGET small\r\nSTATUS\r\n");
        assert_eq!([operator.line(), operator.line(), operator.line()], ["+PONG", "+OK", "v"]);
        assert!(operator.line().starts_with("node:"), "STATUS");
        let mut binary = self.connect();
        assert_eq!(binary.ask(request(1, "SET small v")), Reply::OK);
    }
}

/// Returns a SET request of the largest size without its last 8 KiB. The node must store it until
/// the rest arrives. The long key makes up for the missing bytes.
fn unfinished_set() -> Vec<u8> {
    let mut request = resp::encode([&b"SET"[..], &[b'k'; 16 << 10], &vec![b'v'; VALUE_MAX]]);
    request.truncate(request.len() - (8 << 10));
    request
}

/// Returns the request `line` with an additional argument of `size` bytes.
fn large_request(correlation: u64, line: &str, size: usize) -> RequestFrame {
    let mut frame = request(correlation, line);
    frame.args.push(vec![b'v'; size].into());
    frame
}

/// Returns the text that a client has received, without removing it from the socket.
fn received(socket: &Socket) -> String {
    let mut words = [0; 512];
    socket.stream.set_nonblocking(true).expect("the mode can be set");
    let count = socket.stream.peek(&mut words).unwrap_or(0);
    socket.stream.set_nonblocking(false).expect("the mode can be set");
    String::from_utf8_lossy(&words[..count]).into_owned()
}

/// Connects as many clients as are needed to reach the node's memory limit for clients. Each of
/// them sends a large incomplete request, which the node must store. They go on sending single
/// bytes until the returned sender is dropped.
fn reach_limit(node: &Node) -> (Vec<Socket>, Sender<std::net::TcpStream>) {
    let (sender, new_streams) = channel::<std::net::TcpStream>();
    std::thread::spawn(move || {
        let mut streams = Vec::new();
        loop {
            match new_streams.recv_timeout(Duration::from_millis(20)) {
                Ok(stream) => streams.push(stream),
                Err(RecvTimeoutError::Timeout) => streams.retain_mut(|stream| stream.write(b"v").is_ok()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    });
    let bytes = unfinished_set();
    let clients = (1..=LIMIT / VALUE_MAX).map(|n| {
        let mut client = node.connect();
        client.send(&bytes);
        sender.send(client.stream.try_clone().expect("the socket can be cloned")).expect("the thread runs");
        poll("the memory of the request", || (node.held() == n * VALUE_MAX).then_some(()));
        client
    });
    (clients.collect(), sender)
}

#[test]
fn the_memory_of_all_clients_is_bounded_and_rejected_clients_get_an_error() {
    let node = Node::start();
    let mut client = node.connect();
    assert_eq!(client.ask(large_request(1, "SET big", VALUE_MAX)), Reply::OK);
    assert!(matches!(client.ask(large_request(2, "PUB jobs", VALUE_MAX / 2)), Reply::Int(_)));
    let before = node.0.memory_bytes(1, "VmRSS");
    let clients = reach_limit(&node);
    node.serves_small();
    let mut replies = 0;
    for n in 0..16 {
        let mut late = node.connect();
        if n % 2 == 0 {
            late.try_send(&[b"INCR n\r\n", &unfinished_set()[..]].concat());
            replies += 1;
            assert_eq!(late.line(), replies.to_string(), "the earlier request is executed");
            let rest = late.rest();
            assert!(
                rest.starts_with("-BUSY client connections of this node use all 67108864 bytes"),
                "{rest}"
            );
            assert!(rest.ends_with("or raise client-max-memory\r\n"), "{rest}");
        } else {
            late.try_send(&encoded(large_request(1, "SET k", VALUE_MAX)));
            let Some(Frame::Goodbye { reply }) = late.frame() else { panic!("no goodbye") };
            assert!(reply.failure().is_some_and(|failure| failure.code == Code::Busy), "{reply:?}");
            assert!(late.frame().is_none(), "a goodbye is the last frame");
        }
    }
    // The client sends a FETCH, which waits for a message, and then a large request for which there
    // is no memory. So the node closes the connection, and the outcome of the FETCH is unknown.
    let mut late = node.connect();
    late.try_send(&[b"FETCH nothing BLOCK 600000\r\n", &unfinished_set()[..]].concat());
    assert!(late.rest().starts_with("-INDOUBT client connections of this node use"));
    // If there is no memory for the reply to a GET, the client gets an error instead, and can
    // continue to use the connection.
    let mut text = node.connect();
    text.send(&["GET big", "PING", "FETCH jobs"].map(|line| resp::encode(line.split(' '))).concat());
    let lines = [text.line(), text.line(), text.rest()];
    assert!(lines[0].starts_with("-BUSY no memory for the reply of 8388608 bytes"), "{lines:?}");
    assert_eq!(lines[1], "+PONG");
    // If there is no memory for the messages that a FETCH returns, the node disconnects the client.
    // The messages then return to the queue.
    assert!(lines[2].starts_with("-INDOUBT no memory for the reply of 4194"), "{lines:?}");
    // This client sends thousands of small requests and does not read the replies. The node must
    // keep the replies, and the client gets them later.
    let mut slow_reader = node.connect();
    slow_reader.send(&[&b"PING\r\n".repeat(5000)[..], b"ECHO end\r\n"].concat());
    let rejected = client.ask(request(3, "GET big"));
    assert!(rejected.failure().is_some_and(|failure| failure.code == Code::Busy), "{rejected:?}");
    assert_eq!(client.ask(request(4, "GET n")), Reply::text(replies.to_string()));
    let grown = node.0.memory_bytes(1, "VmHWM").saturating_sub(before);
    assert!(grown < LIMIT + LIMIT / 2, "the node's memory has grown by {} MiB", grown >> 20);
    assert!(node.metric("quorate_client_refused_total") >= 20);
    assert_eq!(node.metric("quorate_client_max_bytes"), LIMIT);
    node.serves_small();
    (0..5000).for_each(|_| assert_eq!(slow_reader.line(), "+PONG"));
    assert_eq!(slow_reader.line(), "end");
    drop(clients);
    poll("the release of all client memory", || (node.held() == 0).then_some(()));
    poll("the return of the memory to the system", || {
        // The allocator returns free memory to the system only when the node does some work. So the
        // test sends a few requests.
        node.serves_small();
        (node.0.memory_bytes(1, "VmRSS").saturating_sub(before) < LIMIT / 2).then_some(())
    });
    let Reply::Bulk(big) = client.ask(request(5, "GET big")) else {
        panic!("GET is rejected though memory is free")
    };
    assert_eq!(big.len(), VALUE_MAX);
}

#[test]
fn a_script_behind_a_waiting_command_gets_a_true_error_when_the_memory_is_full() {
    let node = Node::start();
    let mut holder = node.0.client(1);
    assert_eq!(holder.ask("LOCK l"), "1");
    let _clients = reach_limit(&node);
    let script = ["EVAL", "return redis.call('incr', KEYS[1])", "1", "n"].into_iter().chain(["x"; 5000]);
    let mut late = node.connect();
    late.try_send(&[&b"LOCK l WAIT 300ms\r\n"[..], &resp::encode(script)].concat());
    let rest = late.rest();
    let has_run = holder.ask("EXISTS n") != "0";
    assert!(rest.contains("-INDOUBT") || (rest.contains("-BUSY") && !has_run), "{rest}");
    assert_eq!(holder.ask("UNLOCK l"), "1", "the node is still there");
}

#[test]
fn clients_that_do_not_complete_their_requests_are_disconnected_for_others() {
    let node = Node::start();
    let (clients, _) = reach_limit(&node);
    let mut late = node.connect();
    let set = encoded(large_request(1, "SET k", 4 * CLIENT_ALLOWANCE));
    poll("free memory for another client", || {
        late.try_send(&set);
        match late.frame() {
            Some(Frame::Reply { reply: Reply::OK, .. }) => Some(()),
            Some(Frame::Goodbye { reply }) => {
                assert!(reply.failure().is_some_and(|failure| failure.code == Code::Busy), "{reply:?}");
                late = node.connect();
                None
            }
            other => panic!("{other:?}"),
        }
    });
    let errors = poll("the error of a holder", || {
        let errors: Vec<String> = clients.iter().map(received).filter(|text| !text.is_empty()).collect();
        (!errors.is_empty()).then_some(errors)
    });
    assert!(errors.len() == 1 && errors[0].starts_with("-BUSY this connection has held 839"), "{errors:?}");
    assert_eq!(node.metric("quorate_client_cut_total"), 1);
    poll("the log line", || node.0.log(1).contains(": it has held 839").then_some(()));
    node.serves_small();
}

/// Publishes pipelines of 8 messages of 64 KiB, until the node has disconnected another client. A
/// subscriber reads all of them.
fn publish_until_a_client_is_disconnected(node: &Node) {
    let [mut publisher, mut reader] = [(); 2].map(|()| node.connect());
    reader.send(b"SUBSCRIBE news\r\n");
    assert_eq!(reader.line(), "subscribe news 1");
    let body = "v".repeat(64 << 10);
    let pipeline = resp::encode(["PUBLISH", "news", &body]).repeat(8);
    poll("a disconnected client", || {
        for _ in 0..8 {
            publisher.send(&pipeline);
            for _ in 0..8 {
                let reply = publisher.line();
                assert!(reply.starts_with(':'), "{reply}");
                reader.expect(format!("message news {body}\r\n").as_bytes());
            }
        }
        (node.metric("quorate_client_cut_total") > 0).then_some(())
    });
}

#[test]
fn subscribers_that_read_nothing_are_disconnected_and_not_their_publisher() {
    let node = Node::start();
    let mut subscribers: Vec<Socket> = (0..20).map(|_| node.connect()).collect();
    for subscriber in &mut subscribers {
        subscriber.send(b"SUBSCRIBE news\r\n");
        assert_eq!(subscriber.line(), "subscribe news 1");
    }
    publish_until_a_client_is_disconnected(&node);
}

#[test]
fn clients_that_read_no_replies_are_disconnected_and_not_the_next_client() {
    let node = Node::start();
    assert_eq!(node.connect().ask(large_request(1, "SET big", 128 << 10)), Reply::OK);
    assert_eq!(node.connect().ask(large_request(1, "SET huge", VALUE_MAX)), Reply::OK);
    let mut holders = Vec::new();
    poll("full memory", || {
        holders.push(node.connect());
        holders.last_mut()?.send(&b"GET big\r\n".repeat(200));
        let is_full =
            node.metric("quorate_client_cut_total") + node.metric("quorate_client_refused_total") > 0;
        is_full.then_some(())
    });
    let mut reader = node.connect();
    poll("a large reply", || matches!(reader.ask(request(1, "GET huge")), Reply::Bulk(_)).then_some(()));
    poll("a closed holder", || (node.metric("quorate_client_cut_total") > 0).then_some(()));
}

/// All memory that a node uses for a client counts towards the limit. The node releases this memory
/// when the connection ends.
#[test]
fn all_memory_that_a_node_holds_for_a_client_counts() {
    let node = Node::start();
    assert_eq!(node.connect().ask(large_request(1, "SET big", VALUE_MAX)), Reply::OK);
    let mut holder = node.connect();
    assert!(matches!(holder.ask(request(1, "LOCK held OWNER holder TTL 600000")), Reply::Int(_)));
    let half = VALUE_MAX / 2;
    let set = resp::encode(["SET", "k", &"v".repeat(half)]);
    let waits = encoded(request(1, "LOCK held WAIT 600000"));
    let after = encoded(RequestFrame { after: Some(1), ..large_request(2, "SET k", half) });
    let cases: [(&str, Vec<u8>); 6] = [
        ("a part of a request", set[..set.len() - 1].to_vec()),
        ("elements of an array", [b"*4", &set[2..]].concat()),
        ("a transaction", [b"MULTI\r\n", &set[..]].concat()),
        ("requests after a waiting one", [b"LOCK held WAIT 600000\r\n", &set[..]].concat()),
        ("frames after a waiting one", [waits, after].concat()),
        ("replies that are not read", b"GET big\r\n".repeat(2)),
    ];
    for (what, bytes) in cases {
        let mut clients: Vec<Socket> = (0..4).map(|_| node.connect()).collect();
        clients.iter_mut().for_each(|client| client.send(&bytes));
        poll(what, || (node.held() >= 4 * (half - CLIENT_ALLOWANCE)).then_some(()));
        drop(clients);
        poll(what, || (node.held() == 0).then_some(()));
    }
}

/// If a small request arrives together with a large one, both are in the same buffer. The node must
/// not keep the whole buffer in memory while only the small request waits.
#[test]
fn a_small_request_keeps_no_large_buffer() {
    let node = Node::start();
    let mut holder = node.connect();
    assert!(matches!(holder.ask(request(1, "LOCK held OWNER holder TTL 600000")), Reply::Int(_)));
    let before = node.0.memory_bytes(1, "VmRSS");
    // The node rejects the request because the name of its key is too long. Only the bytes after
    // this request must stay in memory.
    let large = resp::encode(["GET", &"v".repeat(VALUE_MAX)]);
    let mut clients = Vec::new();
    for n in 0..6 {
        let mut text = node.connect();
        text.send(&[&large[..], b"*2\r\n$4\r\nECHO\r\n$"].concat());
        assert!(text.line().starts_with('-'), "a name that is too long is rejected");
        let mut binary = node.connect();
        let lock = encoded(request(2, &format!("LOCK held OWNER waiter{n} WAIT 600000")));
        binary.send(&[&encoded(large_request(1, "GET", VALUE_MAX)), &lock, &lock[..20]].concat());
        let (_, refusal) = binary.reply();
        assert!(refusal.failure().is_some(), "{refusal:?}");
        clients.extend([text, binary]);
    }
    poll("no memory that counts", || (node.held() == 0).then_some(()));
    poll("free memory of the process", || {
        (node.0.memory_bytes(1, "VmRSS").saturating_sub(before) < 4 * VALUE_MAX).then_some(())
    });
    drop(clients);
    node.serves_small();
}

/// The node releases the memory of each reply as soon as the client has read it, even if the node
/// always has more replies to send.
#[test]
fn replies_are_released_as_soon_as_the_client_has_read_them() {
    const MIB: usize = 1 << 20;
    let node = Node::start();
    assert_eq!(node.connect().ask(large_request(1, "SET big", MIB)), Reply::OK);
    let mut reader = node.connect();
    let mut writer = reader.stream.try_clone().expect("the socket can be cloned");
    let requests = std::thread::spawn(move || writer.write_all(&resp::encode(["GET", "big"]).repeat(600)));
    let reply = [&b"$1048576\r\n"[..], &[b'v'; MIB], b"\r\n"].concat();
    for n in 0..600 {
        reader.expect(&reply);
        assert!(node.held() < LIMIT / 2, "{} bytes after {n} replies", node.held());
    }
    requests.join().expect("the thread did not panic").expect("the node read all requests");
}

/// The node can answer COMMAND DOCS at once. But here each reply must wait until an earlier FETCH
/// is answered, which may take a long time. So the memory of the waiting replies must count towards
/// the limit for clients.
#[test]
fn replies_that_wait_for_an_earlier_one_count() {
    let node = Node::start();
    let mut text = node.connect();
    text.send(&[&b"FETCH nothing BLOCK 600000\r\n"[..], &b"COMMAND DOCS\r\n".repeat(100)].concat());
    poll("the memory of the text replies", || (node.held() > 2 << 20).then_some(()));
    let mut binary = node.connect();
    binary.send(&encoded(request(1, "FETCH nothing BLOCK 600000")));
    let before = node.held();
    for correlation in 2..100 {
        binary.send(&encoded(RequestFrame { after: Some(1), ..request(correlation, "COMMAND DOCS") }));
    }
    poll("the memory of the binary replies", || (node.held() > before + (2 << 20)).then_some(()));
    drop((text, binary));
    poll("the release of all client memory", || (node.held() == 0).then_some(()));
}

/// Redis clients write a whole pipeline before they read the first reply. The kernel buffers a part
/// of the requests and replies. The node must store the others.
#[test]
fn a_client_may_send_a_whole_pipeline_before_it_reads_replies() {
    const MIB: usize = 1 << 20;
    let node = Node::start();
    let big = vec![b'v'; 4 * MIB];
    let mut client = node.connect();
    assert_eq!(client.ask(large_request(1, "SET big", big.len())), Reply::OK);
    let small = [b'v'; 64];
    assert_eq!(client.ask(large_request(2, "SET small", small.len())), Reply::OK);

    let mut text = node.connect();
    let (get, set) = (resp::encode(["GET", "big"]), resp::encode([&b"SET"[..], b"other", &big]));
    text.send(&[get.repeat(3), set.clone(), get.repeat(4), set.repeat(4)].concat());
    let value = [format!("${}\r\n", big.len()).as_bytes(), &big, b"\r\n"].concat();
    text.expect(&[value.repeat(3), b"+OK\r\n".to_vec(), value.repeat(4), b"+OK\r\n".repeat(4)].concat());

    text.send(&resp::encode(["GET", "small"]).repeat(500_000));
    let replies = [&b"$64\r\n"[..], &small, b"\r\n"].concat().repeat(1000);
    (0..500).for_each(|_| text.expect(&replies));

    let mut frames = Vec::new();
    for n in (0..16).step_by(2) {
        frames.extend(encoded(request(n, "GET big")));
        frames.extend(encoded(large_request(n + 1, "SET other", big.len())));
    }
    client.send(&frames);
    let mut replied: Vec<u64> = (0..16)
        .map(|_| client.reply())
        .map(|(correlation, reply)| {
            assert!(reply.failure().is_none(), "{reply:?}");
            correlation
        })
        .collect();
    replied.sort_unstable();
    assert_eq!(replied, (0..16).collect::<Vec<u64>>());
}

/// The node cannot know the size of a reply in advance. So large replies may follow many small ones
/// unexpectedly. The client must get all of them nevertheless.
#[test]
fn large_replies_after_small_ones_are_sent() {
    const MIB: usize = 1 << 20;
    let node = Node::start();
    let mut client = node.connect();
    assert_eq!(client.ask(large_request(1, "SET big", MIB)), Reply::OK);
    let mut text = node.connect();
    let (small, large) = (resp::encode(["MGET", "nothing"]), resp::encode(["MGET", "big"]));
    text.send(&[small.repeat(40), large.repeat(48)].concat());
    text.expect(&b"*1\r\n$-1\r\n".repeat(40));
    let reply = [format!("*1\r\n${MIB}\r\n").as_bytes(), &[b'v'; MIB], b"\r\n"].concat();
    (0..48).for_each(|_| text.expect(&reply));
}

/// If there is no memory for the pipeline of a client that does not read, the client gets the
/// replies to its first requests and then an error.
#[test]
fn a_client_that_sends_too_much_before_it_reads_gets_an_error() {
    let node = Node::start();
    let mut client = node.connect();
    assert_eq!(client.ask(large_request(1, "SET big", VALUE_MAX)), Reply::OK);
    let set = resp::encode([&b"SET"[..], b"other", &vec![b'v'; VALUE_MAX]]);
    let mut text = node.connect();
    text.send(&[resp::encode(["GET", "big"]).repeat(3), set.repeat(2 * LIMIT / VALUE_MAX)].concat());
    let replies = text.rest();
    assert!(replies.starts_with(&format!("${VALUE_MAX}\r\nvvv")));
    let end = replies.rsplit_once("v\r\n").expect("a value").1;
    assert!(end.contains("-BUSY client connections of this node use all 67108864 bytes"), "{end}");
    assert!(end.contains("read replies while you send requests"), "{end}");

    let gets = (2..5).map(|n| encoded(request(n, "GET big")));
    let sets = (5..20).map(|n| encoded(large_request(n, "SET other", VALUE_MAX)));
    client.send(&gets.chain(sets).collect::<Vec<_>>().concat());
    let reason = client.goodbye();
    assert!(reason.contains("read replies while you send requests"), "{reason}");

    // The node also reads the requests after an invalid one, but ignores them. If it closed the
    // connection with unread input, the client could lose the error message.
    let requests = [resp::encode(["GET", "big"]), b"*1\r\nx\r\n".to_vec(), set.repeat(16)].concat();
    poll("an exchange within the 3 s that follow a protocol error", || {
        let (mut text, limit_us) = (node.connect(), clock::after(Duration::from_secs(3)));
        text.send(&requests);
        let is_whole = text.rest().ends_with("v\r\n-ERR Protocol error: expected '$', got 'x'\r\n");
        assert!(is_whole || clock::mono() >= limit_us, "the node has closed the connection early");
        is_whole.then_some(())
    });
    node.serves_small();
}
