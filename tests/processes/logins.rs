//! Tests what a node with a secret does before a login, and when a login fails.

use std::io::Write;
use std::process::Command;

use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::{Socket, encoded, request};
use quorate_harness::resp::encode;
use quorate_harness::users::{PASSWORD, add_user, log_in};
use quorate_protocol::command::TABLE;
use quorate_protocol::frame::HEADER;
use quorate_protocol::limits::{LOGIN_FAILURE_DELAY, LOGIN_TIMEOUT};
use quorate_protocol::reply::{Code, Reply};

use quorate_harness::{Client, Cluster, millis, poll};
use rustix::process::Signal;

const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

#[test]
fn only_a_few_commands_work_before_the_login() {
    let cluster = Cluster::start_secured(1);
    let (mut text, mut frames) = (cluster.client(1), Socket::new(cluster.address(1)));
    let allowed = ["AUTH", "PING", "QUIT", "READY", "RESET"];
    for name in TABLE.iter().map(|spec| spec.name).filter(|name| !allowed.contains(name)) {
        assert!(text.ask(name).starts_with("-NOAUTH Authentication required."), "{name}");
        assert_eq!(
            frames.ask(request(1, name)).failure().map(|failure| failure.code),
            Some(Code::NoAuth),
            "{name}"
        );
    }
    assert_eq!(
        frames.ask(request(1, "EXEC 0 3 SET k v")).failure().map(|failure| failure.code),
        Some(Code::NoAuth)
    );
    assert!(!text.ask("AUHT root mistyped").contains("mistyped"));
    assert_eq!(
        ["PING", "READY", "RESET", "QUIT"].map(|line| text.ask(line)),
        ["+PONG", "+OK", "+RESET", "+OK"]
    );
    assert_eq!(cluster.root(1).ask("DBSIZE"), "0");
}

#[test]
fn a_login_and_a_large_request_may_share_a_write() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "default", "+@all ~*");
    let value = "v".repeat(1 << 20);
    for login in [&["AUTH", PASSWORD][..], &["HELLO", "3", "AUTH", "default", PASSWORD, "SETNAME", "me"]] {
        let replies = cluster.resp_client(1).pipeline([login, &["SET", "k", &value], &["STRLEN", "k"]]);
        assert_eq!(replies[2].text(), "1048576");
    }
    let mut frames = Socket::new(cluster.address(1));
    let requests = [request(1, &format!("AUTH {PASSWORD}")), request(2, &format!("APPEND k {value}"))];
    frames.send(&requests.map(encoded).concat());
    assert_eq!([frames.reply(), frames.reply()], [(1, Reply::OK), (2, Reply::Int(2 << 20))]);
}

#[test]
fn failed_logins_look_the_same_come_late_and_close_the_connection() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~*");
    add_user(&cluster, "idle", "off");
    let mut socket = Socket::new(cluster.address(1));
    let start = millis();
    let right = format!("AUTH ann {PASSWORD}");
    socket.send(
        format!("AUTH ann wrong-guess\nAUTH misplaced-password x\nAUTH idle {PASSWORD}\n{right}\n")
            .as_bytes(),
    );
    assert_eq!(socket.rest().lines().collect::<Vec<_>>(), [WRONG; 3]);
    assert!(millis() - start >= 3 * LOGIN_FAILURE_DELAY);

    let mut ann = log_in(&cluster, 1, "ann");
    assert_eq!(ann.ask(["HELLO", "3", "AUTH", "root", PASSWORD]).text(), WRONG);
    assert_eq!(ann.ask(["ACL", "WHOAMI"]).text(), "ann");
    assert_eq!(ann.ask(["GET", "k"]).to_string(), "$-1", "the connection still uses RESP2");
    let reply = Socket::new(cluster.address(1)).ask(request(1, "AUTH wrong-guess"));
    assert_eq!(reply.failure().map(|failure| failure.code), Some(Code::NoAuth));

    assert_eq!(metric(&cluster, 1, "quorate_auth_failures_total"), 5);
    let entries = cluster.root(1).ask_all("ACL LOG");
    assert_eq!(entries.matches("reason: auth").count(), 4, "{entries}");
    assert!(entries.contains("count: 2") && entries.contains("username: (unknown)"), "{entries}");
    let log = poll("the log line", || {
        Some(cluster.log(1)).filter(|log| log.contains("a login as ann from 127.0.0.1:"))
    });
    assert!(log.matches("has failed").count() < 5, "{log}");
    for password in ["wrong-guess", "misplaced-password", PASSWORD] {
        assert!(!log.contains(password) && !entries.contains(password), "{log}{entries}");
    }
}

#[test]
fn large_and_endless_requests_before_the_login_are_refused_at_once() {
    let cluster = Cluster::start_secured(1);
    let mut root = cluster.root(1);
    let long = "x".repeat(17 << 10);
    let texts = [
        b"*11\r\n".to_vec(),
        b"*2\r\n$4\r\nAUTH\r\n$20000\r\n".to_vec(),
        b"PING 1 2 3 4 5 6 7 8 9 10\n".to_vec(),
        encode(["PING", &long]),
        long.clone().into_bytes(),
    ];
    for bytes in texts {
        let mut socket = Socket::new(cluster.address(1));
        socket.send(&bytes);
        let rest = socket.rest();
        assert!(rest.starts_with("-NOAUTH") && rest.ends_with("10 words and 16384 bytes.\r\n"), "{rest}");
    }
    let frame = encoded(request(1, &format!("PING {long}")));
    for bytes in [&frame[..HEADER], &frame, &encoded(request(1, "PING 1 2 3 4 5 6 7 8 9 10 11"))] {
        let mut socket = Socket::new(cluster.address(1));
        socket.send(bytes);
        assert!(socket.goodbye().contains("16384 bytes"));
    }
    let before = cluster.memory_bytes(1, "VmHWM");
    let mut deaf = [(); 4].map(|()| Socket::new(cluster.address(1)));
    let requests = b"x\n".repeat(32 << 10);
    for socket in &mut deaf {
        poll("the end of a connection that reads nothing", || {
            assert_eq!(root.ask("SET k v"), "+OK");
            socket.stream.write_all(&requests).err()
        });
    }
    assert!(cluster.memory_bytes(1, "VmHWM") < before + (16 << 20));
}

#[test]
fn at_the_connection_limit_the_oldest_connection_without_a_login_makes_room() {
    let mut cluster = Cluster::plan_secured(1);
    let (node, mut shell) = (cluster.command(1), Command::new("sh"));
    shell.args(["-c", "ulimit -n 128 && exec \"$0\" \"$@\""]).arg(node.get_program()).args(node.get_args());
    cluster.spawn_with(1, shell);
    cluster.wait_ready(1);
    let mut first = cluster.root(1);
    let mut silent = cluster.client(1);
    let mut strangers: Vec<_> = (0..150)
        .map(|_| {
            let mut stranger = cluster.client(1);
            assert_eq!(stranger.ask("PING"), "+PONG");
            stranger
        })
        .collect();
    assert!(silent.is_closed() && strangers[0].is_closed());
    assert_eq!(strangers[149].ask("PING"), "+PONG");
    assert_eq!([first.ask("SET k v"), cluster.root(1).ask("GET k")], ["+OK", "v"]);
}

#[test]
fn a_connection_that_holds_something_changes_its_user_only_after_reset() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~*");
    let mut client = cluster.root(1);
    let (as_root, as_ann) =
        (format!("AUTH root {}", cluster.secret_file().password()), format!("AUTH ann {PASSWORD}"));
    for command in ["SUB jobs", "LOCK l", "FETCH jobs", "WATCH k"] {
        assert!(!client.ask(command).starts_with('-'));
        assert!(client.ask(&as_ann).contains("cannot change its user"), "{command}");
        assert_eq!(client.ask(&as_root), "+OK");
        client.send("RESET\nGET k");
        assert_eq!(client.line(), "+RESET");
        assert!(client.line().starts_with("-NOAUTH"));
        assert_eq!(client.ask(&as_root), "+OK");
    }
    assert_eq!([client.ask("SET k v"), client.ask(&as_ann)], ["+OK", "+OK"]);
    assert!(client.ask_all("CLIENT INFO").contains(" user=ann tls=no"));
    let mut with_tls = Client::tls(cluster.address(1), cluster.secret_file());
    assert_eq!(with_tls.ask(&as_root), "+OK");
    assert!(with_tls.ask_all("CLIENT INFO").contains(" user=root tls=yes"));
    assert_eq!(cluster.root(1).ask("CLIENT KILL USER ann"), "1");
    assert!(client.is_closed());
}

#[test]
fn users_need_a_secret_and_a_login() {
    let open = Cluster::start(1);
    let mut secured = Cluster::plan_secured(1);
    secured.flags.extend(["--allow", "anonymous"]);
    secured.spawn_all();
    secured.wait_ready(1);
    for (cluster, error) in [(&open, "-ERR this node has no secret"), (&secured, "-NOAUTH")] {
        let mut client = cluster.client(1);
        assert_eq!(["SET k v", "ACL WHOAMI"].map(|line| client.ask(line)), ["+OK", "default"]);
        for line in ["ACL SETUSER ann", "ACL DELUSER ann", "ACL LIST", "ACL GETUSER ann", "ACL LOG"] {
            assert!(client.ask(line).starts_with(error), "{line}");
        }
    }
    add_user(&secured, "ann", "+@all ~own");
    assert!(log_in(&secured, 1, "ann").ask(["GET", "k"]).text().starts_with("-NOPERM"));
}

#[test]
fn without_a_majority_root_logs_in_and_users_must_wait() {
    let mut cluster = Cluster::plan_secured(3);
    cluster.spawn(1);
    assert_eq!(cluster.root(1).ask("ACL WHOAMI"), "root");
    let mut client = cluster.client(1);
    for line in [&format!("AUTH ann {PASSWORD}"); 4].into_iter().map(String::as_str).chain(["READY"]) {
        assert!(client.ask(line).starts_with("-LOADING"), "{line}");
    }
}

#[test]
fn a_connection_without_a_login_ends_after_a_minute() {
    let cluster = Cluster::start_secured(1);
    let start = millis();
    let (mut root, mut silent, mut busy) = (cluster.root(1), cluster.client(1), cluster.client(1));
    // A blocking read of root sets the pace. RESET must not extend the time.
    while busy.try_ask_line("RESET").is_some() {
        assert!(millis() - start < 2 * LOGIN_TIMEOUT, "the connection is still open");
        root.ask("FETCH nothing BLOCK 1000");
    }
    assert!(millis() - start >= LOGIN_TIMEOUT && silent.is_closed());
    assert_eq!(root.ask("SET k v"), "+OK");
}

#[test]
fn a_frozen_node_does_not_serve_a_user_who_was_deleted_meanwhile() {
    let mut cluster = Cluster::start_secured(3);
    add_user(&cluster, "ann", "+@all ~*");
    let leader = cluster.leader(1);
    let frozen = leader % 3 + 1;
    let mut ann = log_in(&cluster, frozen, "ann");
    cluster.signal(frozen, Signal::STOP);
    let mut root = cluster.root(leader);
    assert_eq!(root.ask("ACL DELUSER ann"), "1");

    // The node finds these requests before it finds out that its session has ended.
    ann.send(["SET", "k", "late"]);
    let mut again = cluster.client(frozen);
    again.send(&format!("AUTH ann {PASSWORD}"));
    cluster.signal(frozen, Signal::CONT);
    let (set, auth) = (ann.read().text(), again.line());
    assert!(set.starts_with("-LOADING") || set.starts_with("-NOAUTH"), "{set}");
    assert!(auth.starts_with("-LOADING") || auth.starts_with("-WRONGPASS"), "{auth}");
    assert_eq!(root.ask("EXISTS k"), "0");
}

#[test]
fn a_node_that_loses_its_session_ends_the_connections_of_users() {
    let mut cluster = Cluster::start_secured(3);
    add_user(&cluster, "ann", "+@all ~* &*");
    let (mut root, mut idle) = (cluster.root(1), log_in(&cluster, 1, "ann"));
    [2, 3].into_iter().for_each(|node| cluster.signal(node, Signal::STOP));
    assert!(idle.read().text().starts_with("-LOADING this node has no session in shard 0"));
    let auth = format!("AUTH ann {PASSWORD}");
    assert!(cluster.client(1).ask(&auth).starts_with("-LOADING"));
    assert_eq!(root.ask("ACL WHOAMI"), "root");

    [2, 3].into_iter().for_each(|node| cluster.signal(node, Signal::CONT));
    let reply = poll("a session", || {
        Some(cluster.client(1).ask(&auth)).filter(|reply| !reply.starts_with("-LOADING"))
    });
    assert_eq!(reply, "+OK");
}
