//! Sends extreme requests that the client's node parses or answers itself. Their replies are
//! limited, and other clients are served meanwhile.

use std::iter::repeat_n;

use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::{Cluster, poll};
use quorate_protocol::command::Verb;
use quorate_protocol::frame::RequestFrame;
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::reply::Reply;

#[test]
fn lists_of_arguments_work_up_to_their_limits() {
    let cluster = Cluster::start(1);
    let mut client = cluster.resp_client(1);
    for (command, word, limit, start) in [
        ("COMMAND DOCS", "get", 10_000, "get summary"),
        ("COMMAND INFO", "get", 10_000, "get 2"),
        ("CONFIG GET", "**maxcl?***nts**", 10_000, "maxclients"),
        ("INFO", "cpu", 100_000, "# CPU"),
        ("CLIENT TRACKING OFF", "NOLOOP", 100_000, "OK"),
    ] {
        let mut ask = |count| client.ask(command.split(' ').chain(repeat_n(word, count))).text();
        assert!(ask(limit).starts_with(start), "{command}");
        assert!(ask(limit + 1).starts_with("-TOOBIG"), "{command}");
    }
}

#[test]
fn no_error_repeats_a_long_argument() {
    let cluster = Cluster::start(1);
    let long = format!("+{}", "\u{1}".repeat(20_000));
    for name in Verb::all().map(Verb::name).chain(["unknown".to_owned()]) {
        for (short_words, long_words) in [(0, 1), (0, 2), (1, 1), (1, 2), (2, 1), (3, 1)] {
            let words = name.split('|').chain(repeat_n("1", short_words)).chain(repeat_n(&*long, long_words));
            let reply = cluster.resp_client(1).ask(words).text();
            assert!(!reply.starts_with('-') || reply.len() < 2000, "{name}: {} bytes", reply.len());
        }
    }
}

#[test]
fn another_client_is_served_in_the_middle_of_a_pipeline() {
    let cluster = Cluster::start(1);
    let (mut busy, mut other) = (Socket::new(cluster.address(1)), cluster.resp_client(1));
    // It fits into one read, and its replies are too short to make the connection wait.
    let middle = "CONFIG GET *?????x *?????y\n".repeat(1000);
    let pipeline = format!("CLIENT SETNAME within\n{middle}CLIENT SETNAME after\n");
    poll("a reply within the pipeline", || {
        busy.send(pipeline.as_bytes());
        assert_eq!(busy.line(), "+OK");
        let is_within = other.ask(["CLIENT", "LIST"]).text().contains("name=within");
        while busy.line() != "+OK" {}
        is_within.then_some(())
    });
}

#[test]
fn stored_input_is_answered_completely() {
    let cluster = Cluster::start(1);
    let mut client = Socket::new(cluster.address(1));
    // Behind a full pipeline that waits, the node stores what follows.
    let waiting = format!("GETV k AFTER 0 WAIT 500ms\n{}", "PING\n".repeat(1024));
    let gets = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(30_000);
    client.send(format!("{waiting}{gets}{}QUIT\n", "\n*0\r\n".repeat(100_000)).as_bytes());
    assert!(client.rest().ends_with(&format!("+PONG\r\n{}+OK\r\n", "$-1\r\n".repeat(30_000))));
}

#[test]
fn the_slow_log_returns_its_newest_16_mib() {
    let cluster = Cluster::start(1);
    let mut client = cluster.resp_client(1);
    client.ask("CONFIG SET slowlog-max-len 10000 slowlog-log-slower-than 0".split(' '));
    let word = "w".repeat(128);
    for _ in 0..4000 {
        client.ask(["COMMAND", "DOCS"].into_iter().chain(repeat_n(&*word, 30)));
    }
    let entries = client.ask(["SLOWLOG", "GET", "-1"]);
    assert!((3000..3500).contains(&entries.elements().len()), "{}", entries.elements().len());
    assert_eq!(entries.elements()[0].elements()[0].text(), "4000");
}

#[test]
fn a_list_of_channels_is_complete_or_refused() {
    let cluster = Cluster::start(3);
    let _subscribers = ["a", "b"].map(|prefix| {
        let mut client = cluster.resp_client(2);
        for batch in 0..9 {
            let names = (0..1000).map(|n| format!("{prefix}{batch}{n:01000}"));
            client.send(["SUBSCRIBE".to_owned()].into_iter().chain(names));
            (0..1000).for_each(|_| drop(client.read()));
        }
        client
    });
    for mut client in [1, 2].map(|node| cluster.resp_client(node)) {
        // A node that answers late is left out of a reply.
        poll("a refusal", || client.ask(["PUBSUB", "CHANNELS"]).text().starts_with("-TOOBIG").then_some(()));
        poll("a list", || (client.ask(["PUBSUB", "CHANNELS", "b8*"]).elements().len() == 1000).then_some(()));
    }
}

#[test]
fn the_stored_reply_of_another_command_changes_no_key_and_ends_no_connection() {
    let cluster = Cluster::start(1);
    let mut client = Socket::new(cluster.address(1));
    let Reply::Array(opened) = client.ask(request(1, "SESSION OPEN")) else { panic!("no session") };
    let Reply::Int(id) = opened[0] else { panic!("no session") };
    let lines = [
        "INCR k",
        "INCR j",
        "SET k 70",
        "SET k 90",
        "GETSET k 80",
        "DEL k",
        "PUB t m",
        "FETCH t DETACHED",
        "LOCK l OWNER o",
        "EXEC 0 2 INCR k",
    ];
    let pairs = lines.iter().flat_map(|first| lines.map(|second| (first, second)));
    for ((first, second), seq) in pairs.zip(1..) {
        let session = Some(ClientSeq { client: ClientId(id.unsigned_abs()), seq, lowest: seq });
        // Only a command that changes something has a stored reply.
        client.ask(request(1, "SET k 1"));
        client.ask(request(1, "PUB t m"));
        client.ask(RequestFrame { client: session, ..request(1, first) });
        // After several reads, the node caches the key, and keeps what its own writes store.
        let [.., value] = [(); 4].map(|()| client.ask(request(1, "GET k")));
        client.ask(RequestFrame { client: session, ..request(1, second) });
        assert_eq!(client.ask(request(1, "GET k")), value, "{first}, then {second}");
    }
}
