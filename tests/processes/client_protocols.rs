//! Sends requests of every protocol over real sockets, in pieces of any size. Also sends bytes that
//! are not valid requests.
//!
//! For invalid bytes, a client gets an error, or the node closes the connection. The node must
//! continue to serve other clients, and its memory must stay limited.

use std::collections::HashMap;
use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use quorate_harness::raw_connection::{Socket, encoded, request};
use quorate_harness::{Cluster, poll, resp};
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::limits::{ARGS_MAX, INLINE_MAX, PIPELINE_MAX, WAITS_MAX};
use quorate_protocol::reply::{Code, Reply};

/// A cluster of one node.
struct Node {
    cluster: Cluster,
}

impl Node {
    fn start() -> Self {
        Self { cluster: Cluster::start(1) }
    }

    fn address(&self) -> SocketAddr {
        self.cluster.address(1)
    }

    fn connect(&self) -> Socket {
        Socket::new(self.address())
    }

    /// Checks that the node serves another client and has not panicked.
    fn check_serves(&self) {
        let mut other = self.connect();
        other.send(b"PING\r\n");
        assert_eq!(other.line(), "+PONG");
        let log = self.cluster.log(1);
        assert!(!log.contains("panicked"), "{log}");
    }

    /// Returns the largest amount of memory that the process of the node has ever used, in bytes.
    fn memory(&self) -> usize {
        self.cluster.memory_bytes(1, "VmHWM")
    }
}

fn in_session(correlation: u64, line: &str, client: u64, seq: u64, lowest: u64) -> RequestFrame {
    let client = Some(ClientSeq { client: ClientId(client), seq, lowest });
    RequestFrame { client, ..request(correlation, line) }
}

/// Opens a client session in shard 0 and returns its id.
fn open_session(socket: &mut Socket) -> u64 {
    match socket.ask(request(1, "SESSION OPEN")) {
        Reply::Array(opened) => match opened[..] {
            [Reply::Int(id), Reply::Int(1)] => u64::try_from(id).expect("a positive number"),
            _ => panic!("no session: {opened:?}"),
        },
        reply => panic!("no session: {reply:?}"),
    }
}

/// Returns a PING frame in which the bytes from offset `at` on are replaced. The checksum is
/// computed again. So the node does not reject the frame because of its checksum, but must check
/// the other fields.
fn forge(at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut frame = encoded(request(1, "PING"));
    frame[at..at + bytes.len()].copy_from_slice(bytes);
    frame[20..24].fill(0);
    let crc = crc32(&frame);
    frame[20..24].copy_from_slice(&crc.to_le_bytes());
    frame
}

fn crc32(bytes: &[u8]) -> u32 {
    let step = |crc: u32| if crc & 1 == 1 { (crc >> 1) ^ 0xEDB8_8320 } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), |crc, _| step(crc)))
}

#[test]
fn invalid_text_gets_an_error_and_closes_the_connection() {
    let node = Node::start();
    let long = vec![b'a'; INLINE_MAX + 100];
    let many = format!("*{}\r\n", ARGS_MAX + 1);
    let cases: [(&[u8], &str); 13] = [
        (b"*x\r\n", "invalid multibulk length"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (many.as_bytes(), "invalid multibulk length"),
        (b"*1\r\n$99999999999\r\n", "invalid bulk length"),
        (b"*1\r\n$-5\r\n", "invalid bulk length"),
        (b"*2\r\n$3\r\nGET\r\n:5\r\n", "expected '$', got ':'"),
        (b"*1\r\n$4\r\nPINGPONG\r\n", "does not end with CR LF"),
        (b"*1111111111111111111111111111111111111111", "invalid multibulk length"),
        (&long, "too big inline request"),
        (b"POST /\" HTTP/1.1\r\nSET k v\r\n", "does not speak HTTP"),
        (b"POST / HTTP/1.1\r\nHost: x\r\n\r\n", "does not speak HTTP"),
        (b"Host: 127.0.0.1:7411\r\n", "does not speak HTTP"),
        (b"PING\r\nhost: 127.0.0.1\r\nPING\r\n", "does not speak HTTP"),
    ];
    for (bytes, why) in cases {
        let mut socket = node.connect();
        socket.try_send(bytes);
        let rest = socket.rest();
        assert!(rest.contains(why), "{}: {rest}", bytes[..bytes.len().min(60)].escape_ascii());
        assert_eq!(
            rest.matches("Protocol error").count(),
            1,
            "the node must ignore everything after the error"
        );
        node.check_serves();
    }
}

#[test]
fn a_wrong_command_gets_an_error_and_keeps_the_connection_open() {
    let node = Node::start();
    let cases: [(&[u8], &str); 7] = [
        (b"\x00\x01\x02\x7f\r\n", "-ERR unknown command '\\x00\\x01\\x02\\x7f'"),
        (b"GET\x00k\r\n", "-ERR unknown command 'GET\\x00k'"),
        (b"GET / HTTP/1.1\r\n", "-ERR wrong number of arguments for 'get'"),
        (b"\x16\x03\x01\x02\x00\r\n", "-ERR unknown command"),
        (b"SET k\r\n", "-ERR wrong number of arguments for 'set'"),
        (b"LOCK db WAIT soon\r\n", "-ERR WAIT must be a number from 0 to 2592000000, not soon"),
        (b"SESSION OPEN\r\n", "-ERR client sessions need the binary protocol"),
    ];
    let mut socket = node.connect();
    for (bytes, why) in cases {
        socket.send(bytes);
        let line = socket.line();
        assert!(line.starts_with(why), "{}: {line}", bytes.escape_ascii());
    }
    node.check_serves();
}

#[test]
fn a_line_is_stored_as_it_was_sent_or_refused() {
    let node = Node::start();
    let mut socket = node.connect();
    // The first three have Russian words in Windows-1251, where 0xFF is a letter.
    let cases: [(&[u8], Result<&[u8], _>); _] = [
        (b"\xcc\xe0\xf0\xe8\xff", Ok(b"\xcc\xe0\xf0\xe8\xff")),
        (b"\xef\xff\xf2\xfc", Err("write \\xff within double quotes")),
        (b"\xf1\xe8\xed\xff\xff", Err("write \\xff within double quotes")),
        (b"a\xff\xfab", Err("write \\xff within double quotes")),
        (b"\xff\xe1", Ok(b"\xff\xe1")),
        (br#""\xff\xf2""#, Ok(b"\xff\xf2")),
        (br#""C:\data""#, Err("unknown escape \\d")),
        (b"a\rGET", Err("a CR stands within the line")),
    ];
    for end in [&b"\n"[..], b"\r\n"] {
        for (value, outcome) in cases {
            socket.send(&[b"SET k old\nSET k ", value, end, b"GET k\n"].concat());
            assert_eq!(socket.line(), "+OK");
            let reply = socket.line();
            assert!(reply.contains(outcome.err().unwrap_or("+OK")), "{}: {reply}", value.escape_ascii());
            socket.expect(&[outcome.unwrap_or(b"old"), b"\r\n"].concat());
        }
    }
}

#[test]
fn a_file_may_have_a_mark_and_its_unended_line_does_not_run() {
    let cluster = Cluster::start(1);
    let through_nc = |file: &str| {
        let mut stream = TcpStream::connect(cluster.address(1)).expect("the node listens");
        stream.write_all(file.as_bytes()).and_then(|()| stream.shutdown(Shutdown::Write)).expect("it reads");
        std::io::read_to_string(stream).expect("the replies are text")
    };
    let unended = "-ERR the last line has no line end, so it did not run; end each line with LF or CR LF\r\n";
    assert_eq!(through_nc("\u{feff}SET a 1\r\n\u{feff}SET b 2\r\nDEL a"), format!("+OK\r\n+OK\r\n{unended}"));
    assert_eq!(through_nc("DEL b"), unended);
    assert_eq!(through_nc("MULTI\nDEL a\nEXEC"), format!("+OK\r\n+QUEUED\r\n{unended}"));
    assert_eq!(through_nc("EVAL 'return 7' 0\nDEL a"), format!("7\r\n{unended}"));
    assert_eq!(
        through_nc(&("INCR n\n".repeat(5000) + "DEL a")).split_once("\r\n5000\r\n").map(|it| it.1),
        Some(unended)
    );
    assert_eq!(through_nc("GET a\nGET b\n  \r"), "1\r\n2\r\n");
}

#[test]
fn telnet_gets_its_answers_and_the_session_goes_on() {
    let node = Node::start();
    let mut telnet = node.connect();
    // When telnet connects, it sends control bytes with its options and its window size. One of
    // these bytes is a line feed, which must not end a command.
    telnet.send(b"\xff\xfd\x03\xff\xfb\x18\xff\xfa\x1f\x00\x50\x00\x0a\xff\xf0PING\r\n\xff\xf4\xff\xfd\x06\r\nPING\r\n");
    telnet.expect(b"\xff\xfc\x03\xff\xfe\x18+PONG\r\n\xff\xfb\x06+PONG\r\n");
    // After Ctrl-C, Ctrl-\ (in two forms) and Ctrl-Z, telnet shows nothing until it has the answer.
    for command in [0xf4, 0xf3, 0xee, 0xed] {
        telnet.send(&[0xff, command, 0xff, 0xfd, 6]);
        telnet.expect(b"\xff\xfb\x06");
        telnet.send(b"PING\r\n");
        assert_eq!(telnet.line(), "+PONG");
    }
    telnet.send(b"ECHO a\xff\xff\xff\xf1b\r\n");
    telnet.expect(b"a\xffb\r\n");
    telnet.send(b"\xff\xf6*2\r\n$4\r\nECHO\r\n$3\r\n\xff\xfd\x06\r\n");
    telnet.expect(b"[yes] $3\r\n\xff\xfd\x06\r\n");
    node.check_serves();
}

#[test]
fn invalid_frames_get_a_goodbye_with_the_reason() {
    let node = Node::start();
    let mut damaged = encoded(request(1, "PING"));
    damaged[20] ^= 1;
    let reply = {
        let mut out = Vec::new();
        Frame::Reply { correlation: 1, reply: Reply::OK }.encode(&mut out);
        out
    };
    let twice = [encoded(request(5, "LOCK held OWNER x WAIT 60000")), encoded(request(5, "PING"))].concat();
    let cases: [(Vec<u8>, &str); 11] = [
        (forge(1, &[2]), "unsupported frame version 2"),
        (forge(2, &[7]), "kind 7 is not expected"),
        (forge(3, &[0x80]), "flags 0x80 have no meaning"),
        (forge(18, &[1, 0]), "reserved field"),
        (forge(4, &u32::MAX.to_le_bytes()), "over the limit"),
        (forge(24, &9u32.to_le_bytes()), "announces more arguments"),
        (forge(3, &[1]), "ends before the last argument"),
        (damaged, "checksum does not match"),
        ([encoded(request(1, "PING")), b"PING\r\n".to_vec()].concat(), "begins with 0x50"),
        (reply, "only request frames are accepted"),
        (twice, "an unanswered request has the same correlation id"),
    ];
    let mut holder = node.connect();
    holder.send(b"LOCK held OWNER holder\r\n");
    holder.line();
    for (bytes, why) in cases {
        let mut socket = node.connect();
        socket.send(&bytes);
        let text = socket.goodbye();
        assert!(text.contains(why), "{why}: {text}");
        node.check_serves();
    }
}

#[test]
fn an_incomplete_request_has_no_effect() {
    let node = Node::start();
    let frame = encoded(request(1, "SET broken off"));
    let array = resp::encode(["SET", "broken", "off"]);
    for bytes in [&frame[..], &array, b"SET broken off\r\n"] {
        for cut in 0..bytes.len() {
            let mut socket = node.connect();
            socket.send(&bytes[..cut]);
            if cut % 2 == 0 {
                socket.stream.shutdown(Shutdown::Write).expect("the connection is open");
                // A person has typed the line, and is told that it has not run.
                let is_line = bytes[..cut].starts_with(b"S");
                assert_eq!(socket.rest().get(..4).unwrap_or(""), if is_line { "-ERR" } else { "" }, "{cut}");
            }
        }
    }
    let mut socket = node.connect();
    socket.send(b"GET broken\r\n");
    assert_eq!(socket.line(), "(nil)");
    node.check_serves();
}

#[test]
fn requests_are_decoded_from_pieces_of_any_size() {
    let node = Node::start();
    let mut resp = node.connect();
    for &byte in b"*3\r\n$3\r\nSET\r\n$3\r\ncut\r\n$4\r\na\r\nb\r\n*2\r\n$3\r\nGET\r\n$3\r\ncut\r\n" {
        resp.send(&[byte]);
    }
    resp.expect(b"+OK\r\n$4\r\na\r\nb\r\n");
    let mut line = node.connect();
    for &byte in b"SET cut \"x y\"\r\nGET cut\r\n" {
        line.send(&[byte]);
    }
    line.expect(b"+OK\r\nx y\r\n");
    let mut binary = node.connect();
    for byte in
        [encoded(request(1, "SET cut z")), encoded(RequestFrame { after: Some(1), ..request(2, "GET cut") })]
            .concat()
    {
        binary.send(&[byte]);
    }
    assert_eq!(binary.reply(), (1, Reply::OK));
    assert_eq!(binary.reply(), (2, Reply::text("z")));
}

#[test]
fn the_time_to_decode_an_array_is_linear_in_its_length() {
    let node = Node::start();
    let bytes = resp::encode(["PING"].into_iter().chain(std::iter::repeat_n("x", 100_000)));
    let mut socket = node.connect();
    // The first 20,000 bytes arrive one by one, and the rest in pieces of five bytes. If the node
    // decoded the array from its beginning after each piece, this would take much too long.
    let (slow, fast) = bytes.split_at(20_000);
    slow.iter().for_each(|byte| socket.send(&[*byte]));
    fast.chunks(5).for_each(|piece| socket.send(piece));
    let line = socket.line();
    assert!(line.starts_with("-ERR") || line.starts_with('+'), "{line}");
    node.check_serves();
}

#[test]
fn the_names_that_clients_set_are_limited_in_size() {
    let node = Node::start();
    let mut socket = node.connect();
    let long = "n".repeat(1 << 20);
    for words in [&["CLIENT", "SETNAME"][..], &["HELLO", "3", "SETNAME"], &["CLIENT", "SETINFO", "lib-ver"]] {
        socket.send(&resp::encode(words.iter().chain([&long.as_str()])));
        let line = socket.line();
        assert!(line.starts_with("-TOOBIG") && line.contains("of 1048576 bytes"), "{words:?}: {line}");
    }
    let mut people = node.connect();
    for (ask, reply) in [
        (
            "CLIENT SETNAME \"a b\"",
            "-ERR Client names cannot contain spaces, newlines or special characters.",
        ),
        ("HELLO 2 SETNAME \"a\\nb\"", "-ERR Client names cannot contain"),
        ("CLIENT SETINFO LIB-NAME \"a b\"", "-ERR lib-names cannot contain"),
        ("CLIENT SETNAME worker-\"1\"", "+OK"),
        ("CLIENT GETNAME", "worker-\"1\""),
    ] {
        people.send(format!("{ask}\r\n").as_bytes());
        let line = people.line();
        assert!(line.starts_with(reply), "{ask}: {line}");
    }
    people.send(b"CLIENT LIST\r\n");
    let (first, second) = (people.line(), people.line());
    assert!(first.contains(" name= "), "a rejected name must not be stored: {first}");
    assert!(second.contains(" name=worker-\"1\" "), "{second}");
}

#[test]
fn a_client_that_closes_its_sending_side_gets_its_replies() {
    let node = Node::start();
    let mut piped = node.connect();
    piped.send(b"SET piped 1\r\nINCR piped\r\nGET piped\r\n");
    piped.stream.shutdown(Shutdown::Write).expect("the connection is open");
    assert_eq!(piped.rest(), "+OK\r\n2\r\n2\r\n");

    let mut holder = node.connect();
    holder.send(b"LOCK gone OWNER holder\r\n");
    holder.line();
    // The LOCK waits, because another client holds the lock. The text after it is not a valid
    // request, so the node reads nothing more from this connection. It must still notice that the
    // client disconnects, and remove the waiting LOCK.
    let mut waiter = node.connect();
    waiter.send(b"LOCK gone WAIT 600000\r\nPOST / HTTP/1.1\r\n");
    let waits = |holder: &mut Socket, wanted: bool| {
        poll("the expected queue of the lock", || {
            holder.send(b"LOCKINFO gone\r\nECHO end\r\n");
            let mut text = String::new();
            loop {
                match holder.line().as_str() {
                    "end" => break,
                    line => text.push_str(line),
                }
            }
            (text.contains("waiters: (empty)") != wanted).then_some(())
        });
    };
    waits(&mut holder, true);
    drop(waiter);
    waits(&mut holder, false);
}

#[test]
fn a_client_that_leaves_many_requests_behind_a_waiting_lock_loses_its_locks() {
    let node = Node::start();
    let (mut holder, mut gone) = (node.connect(), node.connect());
    holder.send(b"LOCK awaited OWNER holder TTL 600000\r\n");
    assert!(holder.line().parse::<u64>().is_ok());
    gone.send(b"LOCK left\r\n");
    assert!(gone.line().parse::<u64>().is_ok());
    // The node executes none of these requests, and the kernel cannot store all of them. So the
    // node must read them to see that the client has closed the connection.
    gone.send(b"LOCK awaited WAIT 600000\r\n");
    gone.send(&b"GET x\r\n".repeat(200_000));
    drop(gone);
    holder.send(b"LOCK left WAIT 20000\r\n");
    assert!(holder.line().parse::<u64>().is_ok(), "the lock is free");
}

#[test]
fn binary_replies_can_overtake_and_after_keeps_the_order() {
    let node = Node::start();
    let mut holder = node.connect();
    assert!(matches!(holder.ask(request(1, "LOCK overtaken OWNER holder")), Reply::Int(_)));
    let mut socket = node.connect();
    socket.send_frame(request(1, "LOCK overtaken OWNER waiter WAIT 600000"));
    for n in 300..310 {
        socket.send_frame(request(n, "FETCH nothing BLOCK 600000"));
    }
    for n in 2..200 {
        assert_eq!(
            socket.ask(request(n, "SET overtaken v")),
            Reply::OK,
            "a waiting LOCK must not delay other requests"
        );
    }
    // A request can name an earlier request of the connection in its field AFTER. Then it must wait
    // until the earlier request is answered. This must work for commands that the cluster executes,
    // for commands that the node answers alone, and for invalid commands.
    let after = |line: &str, n: u64, on: u64| RequestFrame { after: Some(on), ..request(n, line) };
    for (n, line) in [(200, "GET overtaken"), (201, "PING"), (202, "STATUS"), (203, "GET")] {
        socket.send_frame(after(line, n, 1));
    }
    socket.send_frame(after("ECHO first", 204, 9_999));
    assert_eq!(socket.reply(), (204, Reply::text("first")), "an unknown request counts as completed");
    assert_eq!(socket.ask(request(205, "PING")), Reply::Status("PONG"));
    let token = |reply: Reply| if let Reply::Int(token) = reply { token } else { panic!("{reply:?}") };
    assert_eq!(holder.ask(request(2, "UNLOCK overtaken OWNER holder")), Reply::Int(1));
    let (first, granted) = socket.reply();
    assert!(first == 1 && token(granted) > 0, "the reply to LOCK comes first");
    let mut delayed: Vec<u64> = (0..4).map(|_| socket.reply().0).collect();
    delayed.sort_unstable();
    assert_eq!(delayed, [200, 201, 202, 203]);
    // Each INCR names the previous INCR in its field AFTER, so the node must execute them one after
    // the other.
    let mut chain = Vec::new();
    for n in 1..=500 {
        let link = RequestFrame { after: (n > 1).then(|| 1000 + n - 1), ..request(1000 + n, "INCR chained") };
        chain.extend(encoded(link));
    }
    socket.send(&chain);
    for n in 1..=500 {
        assert_eq!(socket.reply(), (1000 + n, Reply::int(n)));
    }
    let mut last = node.connect();
    last.send(&[encoded(request(1, "INCR last")), encoded(request(2, "QUIT"))].concat());
    let mut replied = [last.reply().0, last.reply().0];
    replied.sort_unstable();
    assert_eq!(replied, [1, 2], "QUIT waits for the earlier requests");
    assert!(last.frame().is_none(), "QUIT must close the connection");
}

#[test]
fn waiting_requests_leave_room_for_other_requests() {
    let node = Node::start();
    let mut holder = node.connect();
    assert!(matches!(holder.ask(request(1, "LOCK held OWNER holder TTL 600000")), Reply::Int(_)));
    let mut socket = node.connect();
    let most = u64::try_from(WAITS_MAX).expect("a number");
    let waits = |n: u64| match n % 3 {
        0 => request(n, "FETCH nothing BLOCK 600000"),
        1 => request(n, &format!("LOCK held OWNER waiter{n} WAIT 600000")),
        // This request names a waiting request in its field AFTER, so it waits too.
        _ => RequestFrame { after: Some(n - 1), ..request(n, "PING") },
    };
    // The test sends more waiting requests than the node accepts on one connection.
    let many: Vec<u8> = (1..=2 * most + 100).flat_map(|n| encoded(waits(n))).collect();
    socket.send(&many);
    let check_rejected = |(n, reply): (u64, Reply)| {
        let failure = reply.failure().unwrap_or_else(|| panic!("{n} must be rejected, not {reply:?}"));
        assert!(failure.code == Code::Busy && reply.never_proposed(), "{failure:?}");
        assert!(failure.text.contains("this connection has 512 blocking requests"), "{failure:?}");
        n
    };
    for n in most + 1..=2 * most + 100 {
        if n % 3 == 2 {
            assert_eq!(
                socket.reply(),
                (n, Reply::Status("PONG")),
                "the previous request was rejected at once"
            );
        } else {
            assert_eq!(check_rejected(socket.reply()), n);
        }
    }
    assert_eq!(socket.ask(request(10_000, "PING")), Reply::Status("PONG"));
    assert_eq!(socket.ask(request(10_001, "SET k v")), Reply::OK);
    assert!(
        matches!(socket.ask(request(10_002, "LOCK free OWNER other")), Reply::Int(_)),
        "a LOCK without WAIT must be accepted"
    );
    // This UNLOCK releases the lock for which many requests wait. The UNLOCK must be executed
    // although it arrives on the same connection, after all waiting requests.
    socket.send_frame(request(10_003, "UNLOCK held OWNER holder"));
    let replies: HashMap<u64, Reply> = (0..3).map(|_| socket.reply()).collect();
    assert_eq!(replies[&10_003], Reply::Int(1));
    let granted = replies.iter().find(|(n, reply)| **n < 10_000 && matches!(reply, Reply::Int(_)));
    let (granted, _) = granted.expect("one waiting LOCK is granted");
    assert_eq!(
        replies[&(granted + 1)],
        Reply::Status("PONG"),
        "the request after the granted LOCK is executed"
    );
    // Two of the waiting requests have been answered, so the node accepts two new ones and rejects
    // the third.
    (0..3).for_each(|n| socket.send_frame(request(20_000 + n, "FETCH nothing BLOCK 600000")));
    assert_eq!(check_rejected(socket.reply()), 20_002);
    // On a text connection, the node executes one request after the other. So only one LOCK of this
    // connection waits at a time, and the limit for waiting requests does not apply.
    let mut ordered = node.connect();
    ordered.send(&b"LOCK free OWNER other WAIT 1000\r\n".repeat(WAITS_MAX + 100));
    (0..WAITS_MAX + 100).for_each(|_| assert!(ordered.line().parse::<u64>().is_ok(), "a granted lock"));
}

#[test]
fn a_client_session_continues_at_another_node_and_executes_no_request_twice() {
    let mut cluster = Cluster::start(3);
    let mut first = Socket::new(cluster.address(1));
    let id = open_session(&mut first);
    for seq in 1..=5 {
        assert_eq!(first.ask(in_session(seq, "INCR counter", id, seq, 1)), Reply::int(seq));
    }
    // The client sends its last request again: on the same connection, through another node while
    // the first node runs, and through that node after the first one was killed. The request must
    // take effect only once.
    assert_eq!(first.ask(in_session(6, "INCR counter", id, 5, 1)), Reply::int(5));
    let mut second = Socket::new(cluster.address(2));
    let early = second.ask(in_session(1, "INCR counter", id, 5, 1));
    assert!(
        early.failure().is_some_and(|f| f.code == Code::InDoubt),
        "the session must be resumed first: {early:?}"
    );
    assert_eq!(second.ask(request(2, &format!("SESSION RESUME {id}"))), Reply::int(id));
    assert_eq!(second.ask(in_session(3, "INCR counter", id, 4, 4)), Reply::int(4));
    cluster.kill(1);
    let again = poll("a reply of node 2", || {
        let reply = second.ask(in_session(4, "INCR counter", id, 5, 5));
        (!reply.never_proposed() && reply.failure().is_none_or(|f| f.code != Code::InDoubt)).then_some(reply)
    });
    assert_eq!(again, Reply::int(5));
    let below = second.ask(in_session(5, "INCR counter", id, 3, 3));
    assert!(
        below.failure().is_some_and(|f| f.code == Code::InDoubt),
        "the node no longer has this reply: {below:?}"
    );
    let above = second.ask(in_session(6, "INCR counter", id, 6 + 1024, 6));
    assert!(
        above.failure().is_some_and(|f| f.code == Code::Busy),
        "above the window of the session: {above:?}"
    );
    assert_eq!(second.ask(request(7, "GET counter")), Reply::text("5"));
    let unknown = second.ask(request(8, &format!("SESSION RESUME {}", id + 1)));
    assert!(
        unknown.failure().is_some_and(|f| f.code == Code::Err),
        "this session does not exist: {unknown:?}"
    );
}

#[test]
fn a_client_that_reads_no_replies_uses_a_bounded_amount_of_memory() {
    let node = Node::start();
    let mut setter = node.connect();
    let value = vec![b'v'; 1 << 20];
    setter.send(&resp::encode([&b"SET"[..], b"big", &value]));
    setter.expect(b"+OK\r\n");
    let before = node.memory();
    let mut slow_readers: Vec<Socket> = Vec::new();
    let pings = b"PING\r\n".repeat(20_000);
    let gets = b"GET big\r\n".repeat(2 * PIPELINE_MAX);
    let docs = b"COMMAND DOCS\r\n".repeat(20_000);
    let frames: Vec<u8> = (0..20_000).flat_map(|n| encoded(request(n, "GET big"))).collect();
    for bytes in [&pings[..], &gets, &docs, &frames] {
        let mut socket = node.connect();
        socket.stream.set_write_timeout(Some(Duration::from_millis(500))).expect("a timeout");
        for _ in 0..20 {
            // A write fails when the node has stopped reading or has closed the connection.
            if socket.stream.write_all(bytes).is_err() {
                break;
            }
        }
        slow_readers.push(socket);
        node.check_serves();
    }
    let grown = node.memory().saturating_sub(before);
    assert!(grown < 256 << 20, "the node's memory has grown by {} MiB", grown >> 20);
    // This client sends many requests at once, but reads its replies. It must get all of them, in
    // order.
    let mut reader = node.connect();
    reader.send(&b"GET big\r\n".repeat(200));
    let line = [&value[..], b"\r\n"].concat();
    for _ in 0..200 {
        reader.expect(&line);
    }
    let mut writer = reader.stream.try_clone().expect("the socket can be cloned");
    let sender = std::thread::spawn(move || writer.write_all(&b"INCR deep\r\n".repeat(5000)));
    for n in 1..=5000 {
        assert_eq!(reader.line(), n.to_string());
    }
    sender.join().expect("the thread did not panic").expect("the node read all requests");
    drop(slow_readers);
    node.check_serves();
}
