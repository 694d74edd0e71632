//! Tests rules of ACL SETUSER that were written for Redis.

use quorate_harness::Cluster;
use quorate_harness::external_programs::RedisServer;
use quorate_harness::raw_connection::request;
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::users::{PASSWORD, add_user, log_in, log_in_with_frames};
use quorate_protocol::acl::User;
use quorate_protocol::command::{Command, Verb, parse};
use quorate_protocol::op::Op;
use quorate_protocol::reply::Code;

fn ask(client: &mut RespClient, line: &str) -> String {
    client.ask(line.split(' ')).text()
}

#[test]
fn lines_of_redis_allow_and_forbid_as_they_do_there() {
    let cluster = Cluster::start_secured(1);
    for (rules, allowed, forbidden) in [
        ("+@fast +@hash +llen -debug +cluster|info +json.get +select|3", "GET k", "SET k v"),
        ("+@all -@slow -@blocking", "INCR n", "KEYS *"),
        ("+@all -@fast", "SET k v", "GET k"),
        ("+@string -@bitmap -config|rewrite +debug|object", "GET k", "SETBIT k 1 1"),
        ("+@all -@connection", "GET k", "PING"),
        ("+@all -@transaction", "PING", "MULTI"),
    ] {
        add_user(&cluster, "ann", &format!("~* &* -@all {rules}"));
        assert!(cluster.root(1).ask_all("ACL LIST").contains(rules));
        let mut client = log_in(&cluster, 1, "ann");
        assert!(!ask(&mut client, allowed).starts_with('-'), "{rules}");
        assert!(ask(&mut client, forbidden).starts_with("-NOPERM"), "{rules}");
    }
    let reply = log_in_with_frames(&cluster, 1, "ann").ask(request(2, "EXEC 0 2 INCR n"));
    assert_eq!(reply.failure().map(|failure| failure.code), Some(Code::NoPerm));
    add_user(&cluster, "bob", "~* +@all -exec");
    let mut client = log_in(&cluster, 1, "bob");
    let [.., exec, get] = ["MULTI", "INCR n", "EXEC", "GET n"].map(|line| ask(&mut client, line));
    assert!(exec.starts_with("-NOPERM") && get == "1", "{exec} {get}");
}

#[test]
fn mistakes_are_refused_and_show_no_password() {
    let cluster = Cluster::start_secured(1);
    let (mut root, hash) = (cluster.root(1), "5e".repeat(32));
    let start = format!("ann on >{PASSWORD} #{hash}");
    let rules =
        ["+@fsat", "-lenn", "+cluster|inof", "-@hashes", "+get|", "+select|x", &format!("-{PASSWORD}")]
            .map(|rule| (format!("ACL SETUSER {start} {rule}"), "modifier 4: unknown command or category"));
    let lines = [format!("user {start}"), format!("ALC SETUSER {start}"), format!("'ACL SETUSER {start}'")];
    for (line, why) in rules.into_iter().chain(lines.map(|line| (line, "unknown command"))) {
        let shown = root.ask(&line) + &root.ask_all("SLOWLOG GET\nACL LOG") + &cluster.log(1);
        assert!(shown.contains(why) && !shown.contains(PASSWORD) && !shown.contains(&hash[..16]), "{shown}");
    }
    assert_eq!(root.ask_all("ACL USERS"), "1) root\n");
}

/// Returns the commands and subcommands that these rules allow.
fn allowed_by(rules: &str) -> Vec<String> {
    let line = format!("ACL SETUSER ann {rules}");
    let words: Vec<_> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let Ok(Command::Op(Op::SetUser(op))) = parse(&words) else { panic!("{rules} is refused") };
    let mut user = User::new(op.name);
    op.rules.iter().for_each(|rule| user.apply(rule).expect("few rules"));
    Verb::all().filter(|verb| verb.is_allowed_by(&user.commands)).map(Verb::name).collect()
}

#[test]
fn all_names_and_categories_are_those_of_a_real_redis() {
    let Some(server) = RedisServer::start() else { return };
    let mut redis = RespClient::new(server.address);
    let mut list = |line: &str| -> Vec<String> {
        redis.ask(line.split(' ')).elements().iter().map(Value::text).collect()
    };
    let (names, free) = (list("COMMAND LIST"), allowed_by("-@all"));
    let is_exempt = |name: &str| ["auth", "hello", "quit", "reset", "role"].contains(&name);
    for name in &names {
        assert_eq!(allowed_by(&format!("+@all -{name}")).contains(name), is_exempt(name), "{name}");
    }
    let mut differences = Vec::new();
    for category in list("ACL CAT") {
        let theirs = list(&format!("ACL CAT {category}"));
        let left = allowed_by(&format!("+@all -@{category}"));
        assert_eq!(left.iter().find(|name| theirs.contains(name) && !is_exempt(name)), None, "-@{category}");
        let ours = allowed_by(&format!("+@{category}"));
        for name in Verb::all().map(Verb::name).filter(|name| names.contains(name) && !free.contains(name)) {
            let has_subcommands = names.iter().any(|other| other.starts_with(&format!("{name}|")));
            if ours.contains(&name) != theirs.contains(&name) && !has_subcommands {
                differences.push(format!("{category}:{name}"));
            }
        }
    }
    differences.sort();
    // Stored users rely on these. docs/reference/rights.md lists them.
    let known = "admin:script|flush connection:client|kill connection:client|list dangerous:script|flush \
                 keyspace:memory|usage string:bitcount string:getbit string:setbit";
    assert_eq!(differences.join(" "), known);
}
