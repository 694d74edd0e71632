//! Tests that changes of users hold on every node, at once and for good.

use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::request;
use quorate_harness::resp::RespClient;
use quorate_harness::users::{PASSWORD, add_user, log_in, log_in_with_frames};
use quorate_harness::{Cluster, is_unavailable, poll};

const SECOND_PASSWORD: &str = "the-second-password";

/// Asserts that the node has ended the connection, and has said why.
#[track_caller]
fn assert_ended(client: &mut RespClient, why: &str) {
    let error = client.read().text();
    assert!(error.starts_with('-') && error.contains(why), "{error}");
    assert_eq!(client.try_ask(["PING"]), None);
}

#[test]
fn a_lost_right_ends_waits_subscriptions_and_locks() {
    let cluster = Cluster::start_secured(1);
    let mut root = cluster.root(1);
    root.ask("LOCK busy");
    for (change, why) in [
        ("SETUSER ann off", "is deleted or off"),
        ("DELUSER ann", "is deleted or off"),
        ("SETUSER ann -append", "has lost a right"),
        ("SETUSER ann resetkeys %R~*", "has lost a right"),
        ("SETUSER ann resetchannels &other", "has lost a right"),
    ] {
        add_user(&cluster, "ann", "+@all ~* &*");
        let [mut holder, mut waiter, mut subscriber] = [(); 3].map(|()| log_in(&cluster, 1, "ann"));
        let mut frames = log_in_with_frames(&cluster, 1, "ann");
        holder.ask(["LOCK", "held"]);
        waiter.send(["LOCK", "busy", "WAIT", "600000"]);
        subscriber.ask(["SUBSCRIBE", "news"]);
        frames.ask(request(1, "SUB jobs"));
        poll("the waiter", || root.ask_all("LOCKINFO busy").contains("waiting: 1").then_some(()));

        assert!(!root.ask(&format!("ACL {change}")).starts_with('-'));
        root.ask("PUBLISH news late");
        [&mut holder, &mut waiter, &mut subscriber].into_iter().for_each(|client| assert_ended(client, why));
        assert!(frames.goodbye().contains(why));
        poll("the end of the wait", || root.ask_all("LOCKINFO busy").contains("waiting: 0").then_some(()));
        poll("the end of the lock", || root.ask_all("LOCKINFO held").contains("holding: 0").then_some(()));
    }
}

#[test]
fn a_removed_password_ends_only_the_connections_that_used_it() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", &format!("+@all ~* >{SECOND_PASSWORD}"));
    let [mut old, mut new] = [(); 2].map(|()| log_in(&cluster, 1, "ann"));
    assert_eq!(new.ask(["AUTH", "ann", SECOND_PASSWORD]).text(), "OK");
    assert_eq!(cluster.root(1).ask(&format!("ACL SETUSER ann <{PASSWORD}")), "+OK");
    assert_ended(&mut old, "no longer has the password");
    assert_eq!(new.ask(["SET", "k", "v"]).text(), "OK");
}

#[test]
fn users_are_shown_as_in_redis_and_survive_restarts() {
    let mut cluster = Cluster::start_secured(1);
    let hash = "9f9f5111f7b27a781f1f1ddde5ebc2dd2b796bfc7365c9c28b548e564176929f";
    let mut root = cluster.root(1);
    assert_eq!(root.ask("ACL SETUSER ann on >0123456789abcdef ~a:* %R~b &c +@read -get"), "+OK");
    assert!(root.ask("ACL SETUSER ann off <not-its-password").starts_with("-ERR"));
    assert_eq!(root.ask("SNAPSHOT"), "+OK");
    add_user(&cluster, "later", "");
    cluster.crash(1);

    let mut root = cluster.resp_client(1);
    root.ask(["AUTH", "root", &cluster.secret_file().password()]);
    let mut ask = |line: &str| root.ask(line.split(' ')).text();
    assert_eq!(
        poll("the users", || Some(ask("ACL USERS")).filter(|reply| !is_unavailable(reply))),
        "root ann later"
    );
    let list = format!(
        "user root on ~* &* +@all user ann on #{hash} ~a:* %R~b &c -@all +@read -get user later on #"
    );
    assert!(ask("ACL LIST").starts_with(&list), "{}", ask("ACL LIST"));
    let user =
        format!("flags on passwords {hash} commands -@all +@read -get keys ~a:* %R~b channels &c selectors ");
    assert_eq!(ask("ACL GETUSER ann"), user);
    assert_eq!(ask("ACL GETUSER nobody"), "nil");
    assert_eq!(
        ask("ACL CAT scripting"),
        "eval evalsha evalsha_ro eval_ro script script|exists script|flush script|load"
    );
    assert_eq!([ask("ACL GENPASS").len(), ask("ACL GENPASS 5").len()], [64, 2]);
    assert!(ask("ACL SETUSER root off").starts_with("-ERR the user root cannot be changed"));
}

#[test]
fn administration_and_refusals_are_logged_without_passwords() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~own");
    let (mut root, mut ann) = (cluster.root(1), log_in(&cluster, 1, "ann"));
    let commands = [
        "FLUSHALL",
        "LOCKFORCE l",
        "SNAPSHOT",
        "MEMBER CANCEL 1",
        "MEMBER LEAD 1",
        "MEMBER SPREAD",
        "CLIENT KILL ID 999",
        "ACL DELUSER bob",
    ];
    commands.iter().for_each(|command| drop(root.ask(command)));
    for _ in 0..3 {
        ann.ask(["GET", "other\nforged line"]);
    }
    let log =
        poll("the log line", || Some(cluster.log(1)).filter(|log| log.contains("refused a command from")));
    for command in commands.into_iter().chain(["ACL SETUSER ann on >(password) +@all ~own"]) {
        let is_logged = |line: &str| {
            line.contains("user root at 127.0.0.1:") && line.ends_with(&format!("sends {command}"))
        };
        assert!(log.lines().any(is_logged), "{command}: {log}");
    }
    assert_eq!(log.matches("user ann has no permissions for a key").count(), 1, "{log}");
    assert_eq!(metric(&cluster, 1, "quorate_refused_noperm_total"), 3);
    let entries = root.ask_all("ACL LOG");
    assert!(
        ["count: 3", "reason: key", "username: ann"].iter().all(|field| entries.contains(field)),
        "{entries}"
    );
    assert_eq!(root.ask("ACL LOG RESET"), "+OK");
    assert!(!root.ask_all("ACL LOG").contains("count"));

    let journal = std::fs::read_dir(cluster.data_dir(1).join("journal")).unwrap().flatten();
    let segments = journal.filter(|file| file.file_name() != "reserve").map(|file| file.path());
    let found = std::process::Command::new("grep").args(["-rlF", PASSWORD]).args(segments).output().unwrap();
    assert_eq!((found.status.code(), found.stdout), (Some(1), Vec::new()));
    assert!(
        !log.contains(PASSWORD) && !root.ask_all("CONFIG GET *").contains(&cluster.secret_file().password())
    );
}

mod safety {
    use super::*;

    #[test]
    fn a_change_holds_on_every_node_when_it_is_acknowledged() {
        // One of six nodes has no replica of shard 0.
        let cluster = Cluster::start_secured(6);
        let mut roots: Vec<_> = (1..=6).map(|node| cluster.root(node)).collect();
        add_user(&cluster, "ann", "+@all ~k0");
        let mut clients: Vec<_> = (1..=6).map(|node| log_in(&cluster, node, "ann")).collect();
        for round in 1..=12 {
            let key = format!("k{round}");
            assert!(clients[round % 6].ask(["GET", &key]).text().starts_with("-NOPERM"));
            assert_eq!(roots[round % 6].ask(&format!("ACL SETUSER ann ~{key}")), "+OK");
            assert!(clients.iter_mut().all(|client| client.ask(["GET", &key]).text() == "nil"), "{key}");
        }
        assert_eq!(roots[5].ask("ACL DELUSER ann nobody"), "1");
        for (client, root) in clients.iter_mut().zip(&mut roots) {
            let reply = client.try_ask(["SET", "k0", "late"]).map(|reply| reply.text());
            assert!(reply.as_ref().is_none_or(|reply| reply.starts_with("-NOAUTH")), "{reply:?}");
            assert_eq!(root.ask_all("ACL USERS"), "1) root\n");
        }
        assert_eq!(roots[0].ask("EXISTS k0"), "0");
    }
}
