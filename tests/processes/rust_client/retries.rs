//! Tests how the Rust client retries requests, numbers them, and reports unknown outcomes. The
//! client connects to a simulated node, which sends the replies that the test prescribes.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use bytes::BytesMut;
use quorate_client::{Client, Connector, Error, Lock, Options, Subscribe};
use quorate_protocol::command::find_number;
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::id::{ClientId, ClientSeq, ShardId};
use quorate_protocol::reply::{Code, Reply};

/// The simulated node's side of a connection with the client.
struct Peer {
    stream: TcpStream,
    buffer: BytesMut,
}

impl Peer {
    fn accept(listener: &TcpListener) -> Self {
        let (stream, _) = listener.accept().expect("the client connects");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        Self { stream, buffer: BytesMut::new() }
    }

    /// Returns the next request of the client. PING and the check of the level are answered at
    /// once, and not returned.
    fn receive(&mut self) -> (String, RequestFrame) {
        loop {
            let request = self.receive_any();
            let verb = find_number(request.opcode).expect("a command").name;
            if verb == "PING" {
                self.reply(&request, Reply::Status("PONG"));
                continue;
            }
            let args = request.args.iter().map(|arg| arg.escape_ascii().to_string());
            let words: Vec<String> = std::iter::once(verb.to_owned()).chain(args).collect();
            if words == ["CLIENT", "LEVEL", "9"] {
                self.reply(&request, Reply::OK);
                continue;
            }
            return (words.join(" "), request);
        }
    }

    fn receive_any(&mut self) -> RequestFrame {
        loop {
            match frame::decode(&mut self.buffer).expect("the client sends valid frames") {
                Some(Frame::Request(request)) => return request,
                Some(other) => panic!("{other:?} from a client"),
                None => {}
            }
            let mut piece = [0; 4096];
            let count = self.stream.read(&mut piece).expect("the client sends data");
            assert!(count > 0, "the client closed the connection");
            self.buffer.extend_from_slice(&piece[..count]);
        }
    }

    fn expect(&mut self, line: &str) -> RequestFrame {
        let (words, request) = self.receive();
        assert_eq!(words, line);
        request
    }

    fn send(&mut self, frame: &Frame) {
        let mut out = Vec::new();
        frame.encode(&mut out);
        self.stream.write_all(&out).expect("the client reads");
    }

    fn reply(&mut self, request: &RequestFrame, reply: Reply) {
        self.send(&Frame::Reply { correlation: request.correlation, reply });
    }

    /// Receives a request, which must be `line`, and sends the reply.
    fn serve(&mut self, line: &str, reply: Reply) -> RequestFrame {
        let request = self.expect(line);
        self.reply(&request, reply);
        request
    }
}

fn seq(seq: u64, lowest: u64) -> Option<ClientSeq> {
    Some(ClientSeq { client: ClientId(640), seq, lowest })
}

/// Returns the reply to SESSION OPEN: the ID of the new session, and the number of shards of the
/// cluster.
fn opened(id: u64, shards: u64) -> Reply {
    Reply::Array(vec![Reply::int(id), Reply::int(shards)])
}

fn down() -> Reply {
    Reply::error(Code::ClusterDown, "no leader")
}

/// Connects a client to a simulated cluster with one shard. Returns the client, the listener for
/// its next connections, and its first connection, on which the client session is open.
async fn begin(options: Options) -> (Client, TcpListener, Peer) {
    begin_with(options, 1).await
}

async fn begin_with(options: Options, shards: u64) -> (Client, TcpListener, Peer) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    let connecting = tokio::spawn(Client::connect_with([address], options));
    let mut peer = Peer::accept(&listener);
    peer.serve("SESSION OPEN 0", opened(640, shards));
    (connecting.await.expect("the task completes").expect("the session is open"), listener, peer)
}

/// A scripted node would take a search for the leader for the client's connection.
async fn connect_in_order(addresses: [String; 2]) -> Result<Client, Error> {
    Connector::new(addresses).prefer_leader(false).connect().await
}

fn incr(client: &Client) -> tokio::task::JoinHandle<Result<i64, Error>> {
    let client = client.clone();
    tokio::spawn(async move { client.incr("n", 1).await })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_passes_a_node_that_is_too_old_or_does_not_know_the_level_yet() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let addresses = listeners.each_ref().map(|it| it.local_addr().expect("it is bound").to_string());
    let connecting = tokio::spawn(connect_in_order(addresses));
    for (listener, code) in listeners.iter().zip([Code::Err, Code::Loading]) {
        let mut peer = Peer::accept(listener);
        let request = peer.receive_any();
        assert_eq!(request.args, ["LEVEL", "9"]);
        peer.reply(&request, Reply::error(code, "no"));
    }
    let mut peer = Peer::accept(&listeners[0]);
    peer.serve("SESSION OPEN 0", opened(640, 1));
    connecting.await.expect("the task completes").expect("the session is open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_write_is_retried_with_the_same_sequence_number() {
    let (client, _listener, mut peer) = begin(Options::default()).await;
    let call = incr(&client);
    assert_eq!(peer.serve("INCRBY n 1", down()).client, seq(1, 1));
    assert_eq!(peer.serve("INCRBY n 1", Reply::error(Code::Busy, "full")).client, seq(1, 1));
    assert_eq!(peer.serve("INCRBY n 1", Reply::Int(1)).client, seq(1, 1));
    assert_eq!(call.await.expect("the task completes"), Ok(1));
    let call = incr(&client);
    assert_eq!(peer.serve("INCRBY n 1", Reply::Int(2)).client, seq(2, 2));
    assert_eq!(call.await.expect("the task completes"), Ok(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejection_is_final_only_if_all_attempts_were_answered() {
    let options = Options { retry: Duration::from_millis(300), ..Options::default() };
    let (client, listener, mut peer) = begin(options).await;
    let fresh = incr(&client);
    peer.serve("INCRBY n 1", down());
    // The client repeats the rejected request for 300 ms. Each attempt gets the same reply.
    let answering = std::thread::spawn(move || {
        while !fresh.is_finished() {
            let mut head = [0; 1];
            peer.stream.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout");
            if peer.stream.peek(&mut head).is_ok() {
                peer.stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
                peer.serve("INCRBY n 1", down());
            }
        }
        (peer, fresh)
    });
    let (mut peer, fresh) = answering.join().expect("the task completes");
    let refused = fresh.await.expect("the task completes").expect_err("all attempts are rejected");
    assert!(refused.is_retryable(), "the command had no effect: {refused}");

    let call = incr(&client);
    let sent = peer.expect("INCRBY n 1");
    drop(peer);
    let mut peer = Peer::accept(&listener);
    peer.serve("SESSION RESUME 640", Reply::Int(640));
    let again = peer.serve("INCRBY n 1", down());
    assert_eq!(again.client, sent.client, "the same sequence number");
    assert_ne!(again.correlation, 0);
    assert_eq!(
        peer.serve("INCRBY n 1", Reply::Int(7)).client,
        sent.client,
        "the client retries until there is a result"
    );
    assert_eq!(call.await.expect("the task completes"), Ok(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_in_doubt_is_retried_while_its_session_exists() {
    let (client, _listener, mut peer) = begin(Options::default()).await;
    let call = incr(&client);
    let first = peer.serve("INCRBY n 1", Reply::error(Code::InDoubt, "no answer from the leader"));
    peer.serve("SESSION RESUME 640", Reply::Int(640));
    assert_eq!(peer.serve("INCRBY n 1", Reply::Int(1)).client, first.client);
    assert_eq!(call.await.expect("the task completes"), Ok(1));
    // The server has forgotten the session, so it does not know whether the first attempt took
    // effect. The client must not send the write again.
    let call = incr(&client);
    peer.serve("INCRBY n 1", Reply::error(Code::InDoubt, "this client session is not known here"));
    peer.serve("SESSION RESUME 640", Reply::error(Code::Err, "this client session has ended"));
    peer.serve("SESSION OPEN 0", opened(1280, 1));
    assert!(matches!(call.await.expect("the task completes"), Err(Error::InDoubt(_))));
    let call = incr(&client);
    let next = peer.serve("INCRBY n 1", Reply::Int(3)).client.expect("in a session");
    assert_eq!((next.client, next.seq, next.lowest), (ClientId(1280), 3, 3));
    assert_eq!(call.await.expect("the task completes"), Ok(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sent_writes_are_in_doubt_if_the_session_ends_between_connections() {
    let (client, listener, mut peer) = begin(Options::default()).await;
    let sent = incr(&client);
    peer.expect("INCRBY n 1");
    drop(peer);
    let mut peer = Peer::accept(&listener);
    peer.serve("SESSION RESUME 640", Reply::error(Code::Err, "this client session has ended"));
    assert!(matches!(sent.await.expect("the task completes"), Err(Error::InDoubt(_))));
    peer.serve("SESSION OPEN 0", opened(1280, 1));
    let call = incr(&client);
    assert_eq!(peer.serve("INCRBY n 1", Reply::Int(1)).client.map(|c| c.client), Some(ClientId(1280)));
    assert_eq!(call.await.expect("the task completes"), Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_a_connection_fail_with_the_reason_for_its_end() {
    let (client, listener, mut peer) = begin(Options::default()).await;
    let caller = client.clone();
    let mine = tokio::spawn(async move { caller.call(["LOCK", "l", "WAIT", "60000"]).await });
    assert_eq!(peer.expect("LOCK l WAIT 60000").client, None);
    let (caller, how) =
        (client.clone(), Lock::owned_by("me").ttl(Duration::from_hours(1)).wait(Duration::from_secs(60)));
    let named =
        tokio::spawn(async move { Ok::<_, Error>(caller.lock("l", how).await?.map(|held| held.token())) });
    assert_eq!(
        peer.expect("LOCK l OWNER me TTL 3600000 WAIT 60000 NOTIFY").client,
        None,
        "a LOCK that may wait is sent without a session"
    );
    let reply = Reply::error(Code::Err, "the node lost its session");
    peer.send(&Frame::Goodbye { reply });
    drop(peer);
    let mut peer = Peer::accept(&listener);
    for _ in 0..2 {
        let (line, request) = peer.receive();
        let known = [("SESSION RESUME 640", 640), ("LOCK l OWNER me TTL 3600000 WAIT ", 9)];
        let (_, number) = known
            .into_iter()
            .find(|(known, _)| line.starts_with(known))
            .expect("the client sends no other request");
        peer.reply(&request, Reply::Int(number));
    }
    assert_eq!(named.await.expect("the task completes"), Ok(Some(9)));
    let lost = mine.await.expect("the task completes");
    assert!(matches!(&lost, Err(Error::Lost(why)) if why.contains("the node lost its session")), "{lost:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_is_replaced_and_a_timeout_shows_whether_the_outcome_is_known() {
    let silence = Duration::from_millis(400);
    let (client, listener, mut peer) = begin(Options { silence, ..Options::default() }).await;
    let call = incr(&client);
    peer.expect("INCRBY n 1");
    // The node has received the request but sends no reply. So the client connects again and
    // repeats the request.
    let mut next = Peer::accept(&listener);
    next.serve("SESSION RESUME 640", Reply::Int(640));
    next.serve("INCRBY n 1", Reply::Int(1));
    assert_eq!(call.await.expect("the task completes"), Ok(1));
    client.close();

    let timeout = Some(Duration::from_millis(200));
    let (client, _listener, mut peer) = begin(Options { timeout, ..Options::default() }).await;
    let call = incr(&client);
    peer.expect("INCRBY n 1");
    assert!(matches!(call.await.expect("the task completes"), Err(Error::InDoubt(_))));
    let read = {
        let client = client.clone();
        tokio::spawn(async move { client.get("n").await })
    };
    peer.expect("GET n");
    assert_eq!(read.await.expect("the task completes"), Err(Error::Timeout));
    let call = incr(&client);
    assert_eq!(peer.serve("INCRBY n 1", Reply::Int(2)).client, seq(2, 2), "the call with number 1 has ended");
    assert_eq!(call.await.expect("the task completes"), Ok(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_session_of_each_shard_is_opened_and_resumed_when_needed() {
    let (client, listener, mut peer) = begin_with(Options::default(), 2).await;
    let del = |keys: &'static [&'static str]| {
        let client = client.clone();
        tokio::spawn(async move { client.del(keys.iter().copied()).await })
    };
    let place = |shard, number, seq| {
        let client = ClientId::new(ShardId(shard), number).expect("a small number");
        Some(ClientSeq { client, seq, lowest: seq })
    };
    // With two shards, key `b` is in shard 0, and the keys `a` and `{a}2` are in shard 1. So the
    // client must send one DEL to each shard.
    let call = del(&["a", "b", "{a}2"]);
    let mut asked = [peer.receive(), peer.receive()];
    asked.sort_by(|(one, _), (other, _)| one.cmp(other));
    assert_eq!(asked.each_ref().map(|(words, _)| &words[..]), ["DEL b", "SESSION OPEN 1"]);
    assert_eq!(asked[0].1.client, place(0, 10, 1));
    peer.reply(&asked[0].1, Reply::Int(1));
    peer.reply(&asked[1].1, opened(641, 2));
    assert_eq!(peer.serve("DEL a {a}2", Reply::Int(2)).client, place(1, 10, 1));
    assert_eq!(call.await.expect("the task completes"), Ok(3));

    let call = del(&["a"]);
    assert_eq!(peer.expect("DEL a").client, place(1, 10, 2));
    drop(peer);
    let mut peer = Peer::accept(&listener);
    for _ in 0..2 {
        let (line, request) = peer.receive();
        let id = line.strip_prefix("SESSION RESUME ").and_then(|id| id.parse().ok()).expect("a session");
        peer.reply(&request, Reply::Int(id));
    }
    assert_eq!(peer.serve("DEL a", Reply::Int(1)).client, place(1, 10, 2), "the same sequence number");
    assert_eq!(call.await.expect("the task completes"), Ok(1));

    // The client sends one DEL to each shard again. One shard executes its DEL, and the other shard
    // rejects its DEL. So the client must report that the outcome is in doubt.
    let call = del(&["a", "b"]);
    for _ in 0..2 {
        let (line, request) = peer.receive();
        let full = Reply::error(Code::Oom, "the store is full");
        peer.reply(&request, if line == "DEL a" { full } else { Reply::Int(1) });
    }
    let failed = call.await.expect("the task completes");
    assert!(matches!(&failed, Err(Error::InDoubt(why)) if why.contains("the store is full")), "{failed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flushall_on_several_shards_is_not_resent_after_a_lost_connection() {
    let (client, _listener, mut peer) = begin_with(Options::default(), 2).await;
    let call = tokio::spawn(async move { client.call(["FLUSHALL"]).await });
    assert_eq!(peer.serve("FLUSHALL", down()).client, None, "no session covers both shards");
    peer.expect("FLUSHALL");
    drop(peer);
    assert!(matches!(call.await.expect("the task completes"), Err(Error::InDoubt(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_waits_for_room_in_a_full_shard_and_only_idle_sessions_are_closed() {
    let options = Options { retry: Duration::from_secs(60), ..Options::default() };
    let (client, _listener, mut peer) = begin_with(options, 2).await;
    let writer = client.clone();
    let call = tokio::spawn(async move { writer.del(["a"]).await });
    for _ in 0..5 {
        let text = "16384 client sessions are open, which is the limit; retry after some have ended";
        peer.serve("SESSION OPEN 1", Reply::error(Code::Err, text));
    }
    peer.serve("SESSION OPEN 1", opened(641, 2));
    assert!(peer.expect("DEL a").client.is_some());
    let shutdown = tokio::spawn(async move { client.shutdown().await });
    peer.serve("SESSION CLOSE 640", Reply::error(Code::Err, "an older node does not know this"));
    shutdown.await.expect("the task completes");
    assert!(matches!(call.await.expect("the task completes"), Err(Error::InDoubt(_))));
    let mut rest = peer.buffer.to_vec();
    let _ = peer.stream.read_to_end(&mut rest);
    assert!(!rest.windows(5).any(|word| word == b"CLOSE"), "the session with an unanswered request stays");
}

/// Gives each request this reply, in the background.
fn refuse_until_closed(mut peer: Peer, refusal: Reply) {
    std::thread::spawn(move || {
        let mut piece = [0; 4096];
        while let Ok(count @ 1..) = peer.stream.read(&mut piece) {
            peer.buffer.extend_from_slice(&piece[..count]);
            while let Ok(Some(Frame::Request(request))) = frame::decode(&mut peer.buffer) {
                let mut out = Vec::new();
                Frame::Reply { correlation: request.correlation, reply: refusal.clone() }.encode(&mut out);
                let _ = peer.stream.write_all(&out);
            }
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_leaves_a_node_that_reaches_no_leader() {
    let (client, listener, mut peer) = begin(Options { retry: Duration::ZERO, ..Options::default() }).await;
    let mut key = client.follow("k");
    let states = tokio::spawn(async move { [key.next().await, key.next().await] });
    let state = |value, version| Reply::Array(vec![value, Reply::Int(version), Reply::Int(0)]);
    peer.serve("GETV k", state(Reply::Nil, 0));
    refuse_until_closed(peer, down());
    // The client first asks whether its only address also stands for a node that is ready.
    let mut probe = Peer::accept(&listener);
    probe.serve("READY", Reply::OK);
    probe.serve("SESSION OPEN 0", opened(704, 1));
    probe.serve("SESSION CLOSE 704", Reply::OK);
    let mut next = Peer::accept(&listener);
    for _ in 0..2 {
        let (line, request) = next.receive();
        let is_read = line.starts_with("GETV k AFTER 0 WAIT ");
        next.reply(&request, if is_read { state(Reply::text("v"), 7) } else { Reply::Int(640) });
    }
    assert_eq!(states.await.expect("the task completes"), [Ok(None), Ok(Some(("v".into(), 7)))]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_outlasts_a_full_node_after_a_reconnect() {
    let (client, listener, mut peer) = begin(Options::default()).await;
    let _jobs = client.subscribe("jobs", Subscribe::default()).await.expect("a subscription");
    peer.serve("SUB jobs FULL", Reply::OK);
    drop(peer);
    let mut peer = Peer::accept(&listener);
    peer.serve("SESSION RESUME 640", Reply::Int(640));
    peer.serve("SUB jobs FULL", Reply::error(Code::Oom, "the node is full"));
    peer.expect("SUB jobs FULL");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_gets_a_reset_and_the_next_one_only_the_rest_of_a_wait() {
    let options = Options { silence: Duration::from_secs(2), ..Options::default() };
    let (client, listener, mut peer) = begin(options).await;
    tokio::spawn(async move { client.call(["FETCH", "jobs", "BLOCK", "900"]).await });
    peer.receive();
    let end = peer.stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset));
    let mut next = Peer::accept(&listener);
    let lines = [next.receive().0, next.receive().0];
    assert!(lines.contains(&"FETCH jobs BLOCK 1".to_owned()), "{lines:?}");
}

/// Like `begin`, but the listener is that of a second node.
async fn begin_with_two_nodes() -> (Client, TcpListener, Peer) {
    let [first, second] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let addresses = [&first, &second].map(|it| it.local_addr().expect("the listener is bound").to_string());
    let connecting = tokio::spawn(connect_in_order(addresses));
    let mut peer = Peer::accept(&first);
    peer.serve("SESSION OPEN 0", opened(640, 1));
    (connecting.await.expect("the task completes").expect("the session is open"), second, peer)
}

/// The client must find out that only its own node is cut off, and connect to the other one.
fn expect_move(mut own: Peer, other: &TcpListener, ready: Reply) {
    let not_ready = || Reply::error(Code::Loading, "not ready: this node reaches no leader of shard 0");
    own.serve("READY", not_ready());
    Peer::accept(other).serve("READY", ready);
    own.serve("READY", not_ready());
    Peer::accept(other).expect("SESSION RESUME 640");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_makes_the_client_leave_a_cut_off_node_even_if_the_caller_has_left() {
    let (client, other, mut own) = begin_with_two_nodes().await;
    let call = incr(&client);
    let request = own.expect("INCRBY n 1");
    call.abort();
    assert!(call.await.is_err());
    own.reply(&request, down());
    expect_move(own, &other, Reply::OK);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_leaves_a_cut_off_node() {
    let (client, other, mut own) = begin_with_two_nodes().await;
    let subscriber = client.clone();
    let call = tokio::spawn(async move { subscriber.subscribe_channels(["news"]).await });
    own.serve("SUBSCRIBE news", Reply::Int(1));
    let _subscription = call.await.expect("the task completes").expect("the node has accepted it");
    expect_move(own, &other, Reply::OK);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_node_is_left_while_the_others_have_no_session_in_a_lost_shard() {
    let (client, other, mut own) = begin_with_two_nodes().await;
    let call = incr(&client);
    let request = own.expect("INCRBY n 1");
    call.abort();
    assert!(call.await.is_err());
    own.reply(&request, down());
    expect_move(own, &other, Reply::error(Code::Loading, "not ready: this node has no session in shard 0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_upload_or_download_is_no_silence() {
    let options = Options { silence: Duration::from_secs(1), ..Options::default() };
    let (client, listener, mut peer) = begin(options).await;
    let (caller, value) = (client.clone(), "v".repeat(1 << 20));
    let call = tokio::spawn(async move { caller.call(["ECHO".to_owned(), value]).await });
    let (_, request) = peer.receive();
    // For the client, the request is still on its way, and its PING is behind it.
    Peer::accept(&listener).serve("READY", Reply::OK);
    let (mut out, reply) = (Vec::new(), Reply::text("a reply that arrives byte by byte"));
    Frame::Reply { correlation: request.correlation, reply: reply.clone() }.encode(&mut out);
    for byte in out {
        peer.stream.write_all(&[byte]).expect("the client reads");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!((call.await.expect("the task completes"), client.connections()), (Ok(reply), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_time_out_do_not_fill_the_connection() {
    let options = Options { timeout: Some(Duration::from_millis(200)), ..Options::default() };
    let (client, _listener, mut peer) = begin(options).await;
    for _ in 0..3 {
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..400 {
            let client = client.clone();
            calls.spawn(async move { client.get("abandoned").await });
        }
        calls.join_all().await;
    }
    tokio::spawn(async move { client.call(["RENEW", "lock", "OWNER", "me"]).await });
    let mut reads = 0;
    while peer.receive().0 == "GET abandoned" {
        reads += 1;
    }
    assert!(reads <= 496, "{reads} requests are before the renewal");
}
