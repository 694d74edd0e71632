//! Tries every way to another user's things: each command of the table, on each way into a node,
//! with a foreign name in each position.

use bytes::Bytes;
use quorate_harness::command_forms::{Word, forms};
use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::resp::RespClient;
use quorate_harness::users::{PASSWORD, add_user, log_in, log_in_with_frames};
use quorate_harness::{Client, Cluster, poll};
use quorate_protocol::command::{TABLE, find, parse};
use quorate_protocol::frame::RequestFrame;
use quorate_protocol::reply::Reply;

const OWN: &str = "ann:x";
const FOREIGN: &str = "bob:x";

/// The beginnings of the requests that show and change nothing of other users. Each other request
/// must be refused, unless all its names are the user's own.
const HARMLESS: &str = "ACL CAT,ACL GENPASS,ACL WHOAMI,AUTH,CLIENT CACHING,CLIENT GETNAME,CLIENT GETREDIR,CLIENT ID,\
    CLIENT CAUSES,CLIENT LEVEL,CLIENT REMOVALS,CLIENT INFO,CLIENT SETINFO,CLIENT SETNAME,CLIENT TRACKINGINFO,CLIENT TRACKING ON NOLOOP,CLIENT TRACKING ON OPT,\
    COMMAND,DISCARD,ECHO,EXEC,HELLO,HELP,INFO,KEEPALIVE,LEADER,MEMBERS,MULTI,PING,PUNSUBSCRIBE,QUIT,READY,RESET,\
    SCRIPT EXISTS,SCRIPT LOAD,SELECT,SESSION,SHARDS,SLOWLOG HELP,STATUS,STRICT,SUNSUBSCRIBE,TIME,UNSUBSCRIBE,UNWATCH,\
    CANCEL,ROLE,SENTINEL";
/// Whole requests of this kind.
const HARMLESS_ALONE: [&str; 3] = ["CLIENT TRACKING ON", "PUBSUB NUMSUB", "PUBSUB SHARDNUMSUB"];

/// Returns the valid requests with only own names, and those that must be refused.
fn own_and_foreign_requests() -> (Vec<String>, Vec<String>) {
    let (mut own, mut foreign) = (Vec::new(), Vec::new());
    for form in TABLE.iter().flat_map(forms) {
        let line = |foreign_at: Option<usize>| {
            let text = |(at, word): (usize, &Word)| match word {
                Word::Fixed(text) => text.clone(),
                Word::Id(has_attempt) => if *has_attempt { "1@1" } else { "1" }.to_owned(),
                Word::Name(_) if foreign_at == Some(at) => FOREIGN.to_owned(),
                Word::Name(_) => format!("{{{OWN}}}{at}"),
            };
            form.iter().enumerate().map(text).collect::<Vec<_>>().join(" ")
        };
        let names: Vec<usize> = (0..form.len()).filter(|&at| matches!(form[at], Word::Name(_))).collect();
        let plain = line(None);
        if let Err(failure) = parse(&words(&plain)) {
            assert!(names.is_empty(), "{plain}: {failure}");
        } else if HARMLESS.split(',').any(|start| plain.starts_with(start))
            || HARMLESS_ALONE.contains(&&*plain)
        {
        } else if names.is_empty() && !plain.starts_with("EVAL") {
            foreign.push(plain);
        } else {
            foreign.extend(names.into_iter().map(|at| line(Some(at))));
            own.push(plain);
        }
    }
    (own, foreign)
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn text(reply: &Reply) -> String {
    reply.failure().map_or_else(|| format!("{reply:?}"), |failure| format!("-{failure}"))
}

/// A connection of the user for each protocol.
struct Ways {
    resp: RespClient,
    inline: Client,
    frames: Socket,
}

impl Ways {
    fn new(cluster: &Cluster) -> Self {
        let (mut resp, mut inline) = (log_in(cluster, 1, "ann"), cluster.client(1));
        resp.ask(["HELLO", "3"]);
        assert_eq!(inline.ask(&format!("AUTH ann {PASSWORD}")), "+OK");
        Self { resp, inline, frames: log_in_with_frames(cluster, 1, "ann") }
    }

    /// Sends a request on each way, and returns the replies.
    fn send(&mut self, line: &str) -> Vec<(&'static str, String)> {
        let by_name = RequestFrame { args: words(line), ..RequestFrame::default() };
        let exec = format!("EXEC 0 3 SET {{{OWN}}}changed 1 {} {line}", words(line).len());
        let script = ["EVAL", "return redis.pcall(unpack(ARGV))", "0"].into_iter().chain(line.split(' '));
        let change = format!("SET {{{OWN}}}changed 1");
        let multi = self.resp.pipeline(["MULTI", &change, line, "EXEC"].map(|line| line.split(' ')));
        assert!(multi[3].text().starts_with("-EXECABORT"), "{line}: {multi:?}");
        let replies = vec![
            ("MULTI", multi[2].text()),
            ("RESP", self.resp.ask(line.split(' ')).text()),
            ("inline", self.inline.ask(line)),
            ("frame", text(&self.frames.ask(request(1, line)))),
            ("frame without opcode", text(&self.frames.ask(by_name))),
            ("EXEC in a frame", text(&self.frames.ask(request(1, &exec)))),
            ("script", self.resp.ask(script).text()),
        ];
        self.resp.ask(["UNWATCH"]);
        replies
    }
}

/// Everything that the requests could change, as root sees it.
fn state(root: &mut Client) -> Vec<String> {
    let commands = "KEYS *,GETV $,PEXPIRETIME $,LOCKS,LOCKWAITS,QLIST,QINFO $,PEEK $,ACL LIST,PUBSUB NUMSUB $,PUBSUB NUMPAT";
    let replies = commands.split(',').map(|command| root.ask_all(&command.replace('$', FOREIGN)));
    let is_constant =
        |line: &&str| !["held:", "waited:", "age:"].iter().any(|age| line.trim().starts_with(age));
    replies.map(|reply| reply.lines().filter(is_constant).collect()).collect()
}

#[test]
fn no_command_reaches_a_foreign_name_on_any_way() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~{ann:* &{ann:*");
    let (own, foreign) = own_and_foreign_requests();
    assert!(own.len() > 150 && foreign.len() > own.len(), "{} and {}", own.len(), foreign.len());
    let (mut root, mut ways) = (cluster.root(1), Ways::new(&cluster));
    let mut try_all = |root: &mut Client| {
        let before = state(root);
        let replies: Vec<_> = foreign.iter().map(|line| (line, ways.send(line))).collect();
        for (line, replies) in &replies {
            assert!(replies.iter().all(|(_, reply)| reply.starts_with("-NOPERM")), "{line}: {replies:#?}");
        }
        assert_eq!(state(root), before);
        replies
    };
    let while_missing = try_all(&mut root);

    let mut subscriber = cluster.root(1);
    subscriber.ask(&format!("SUBSCRIBE {FOREIGN}"));
    for command in ["SET $ 1", "LOCK $", "PUB $ hello"] {
        assert!(!root.ask(&command.replace('$', FOREIGN)).starts_with('-'));
    }
    poll("the key in the cache", || {
        assert_eq!(root.ask(&format!("GET {FOREIGN}")), "1");
        (metric(&cluster, 1, "quorate_cache_hits_total") > 0).then_some(())
    });
    assert_eq!(try_all(&mut root), while_missing);
    assert_eq!(subscriber.ask("PING"), "+PONG", "no message has come before");

    // The names alone have caused the refusals.
    for line in &own {
        let mut client = log_in(&cluster, 1, "ann");
        client.ask(["HELLO", "3"]);
        let reply = client.ask(line.split(' ')).text();
        assert!(!reply.starts_with("-NOPERM"), "{line}: {reply}");
    }
    let is_tried =
        |name: &str| [&own, &foreign].into_iter().flatten().any(|line| line.split(' ').next() == Some(name));
    let untried = TABLE
        .iter()
        .filter(|spec| !is_tried(spec.name) && !HARMLESS.split(',').any(|start| start == spec.name));
    assert_eq!(untried.map(|spec| spec.name).collect::<Vec<_>>(), [""; 0]);
    assert!(HARMLESS.split(',').all(|start| find(words(start)[0].as_ref()).is_some()));
}

#[test]
fn a_cached_get_needs_the_key_and_the_command() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~own %W~written");
    add_user(&cluster, "bob", "+@all -get ~*");
    let mut root = cluster.root(1);
    root.ask("MSET own 1 written 2 other 3");
    poll("the keys in the cache", || {
        let before = metric(&cluster, 1, "quorate_cache_hits_total");
        assert_eq!(["own", "written", "other"].map(|key| root.ask(&format!("GET {key}"))), ["1", "2", "3"]);
        (metric(&cluster, 1, "quorate_cache_hits_total") >= before + 3).then_some(())
    });
    let codes = |mut client: RespClient| {
        let replies = client.pipeline(["own", "other", "own", "written"].map(|key| ["GET", key]));
        replies.iter().map(|reply| reply.text().split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(codes(log_in(&cluster, 1, "ann")), ["1", "-NOPERM", "1", "-NOPERM"]);
    assert_eq!(codes(log_in(&cluster, 1, "bob")), ["-NOPERM"; 4]);
    assert_eq!(codes(cluster.resp_client(1)), ["-NOAUTH"; 4]);
}

#[test]
fn a_refused_watch_stops_its_transaction() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~own");
    let mut ann = log_in(&cluster, 1, "ann");
    let replies = ann.pipeline(["WATCH other", "MULTI", "SET own 1", "EXEC"].map(|line| line.split(' ')));
    assert!(
        replies[0].text().starts_with("-NOPERM") && replies[3].text().starts_with("-EXECABORT"),
        "{replies:?}"
    );
    let reply = text(&log_in_with_frames(&cluster, 1, "ann").ask(request(1, "EXEC 1 other 0 3 SET own 1")));
    assert_eq!(reply, "-NOPERM User ann has no permissions to read 'other'");
    assert_eq!(ann.ask(["GET", "own"]).text(), "nil");
}

#[test]
fn commands_do_not_run_as_if_a_forbidden_select_or_multi_had_not_been_sent() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~* -select +select|1 -@transaction");
    assert_eq!(cluster.root(1).ask("SET k kept"), "+OK");
    for (lines, expected) in [
        ("LOGIN;SELECT 2;GET k;FLUSHDB;SELECT 1;GET k", "OK -NOPERM -ERR -ERR OK nil"),
        ("SELECT 1;LOGIN;FLUSHDB", "-NOAUTH OK -ERR"),
        ("LOGIN;SELECT 1;SELECT 0;FLUSHDB", "OK OK -NOPERM -ERR"),
        ("LOGIN;MULTI;DEL k;EXEC;GET k", "OK -NOPERM -ERR -NOPERM kept"),
        // The connection is in the database that the client means.
        ("SELECT 0;MULTI;LOGIN;SELECT 0;GET k", "-NOAUTH -NOAUTH OK -NOPERM kept"),
    ] {
        let lines = lines.replace("LOGIN", &format!("AUTH ann {PASSWORD}"));
        let replies = cluster.resp_client(1).pipeline(lines.split(';').map(|line| line.split(' ')));
        let codes: Vec<_> =
            replies.iter().map(|reply| reply.text().split(' ').next().unwrap().to_owned()).collect();
        assert_eq!(codes.join(" "), expected, "{lines}");
    }
    let mut frames = log_in_with_frames(&cluster, 1, "ann");
    assert!(text(&frames.ask(request(1, "SELECT 2"))).starts_with("-NOPERM"));
    assert!(text(&frames.ask(request(1, "FLUSHDB"))).starts_with("-ERR no database is selected"));
}

#[test]
fn a_script_has_the_rights_of_its_caller() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@scripting +get +set +lockforce ~own %R~read %W~written");
    cluster.root(1).ask("SET read visible");
    let mut ann = log_in(&cluster, 1, "ann");
    let mut run = |script: &str| ann.ask(["EVAL", script, "2", "own", "read"]).text();
    assert_eq!(run("redis.call('SET', KEYS[1], 'a') return redis.call('GET', KEYS[2])"), "visible");
    for call in ["'SET', KEYS[2], 'x'", "'SET', 'written', 'x'", "'DEL', KEYS[1]", "'GET', 'other'"] {
        let reply = run(&format!("redis.call('SET', KEYS[1], 'b') return redis.call({call})"));
        assert!(reply.starts_with("-NOPERM"), "{call}: {reply}");
    }
    assert_eq!(
        run("return {redis.acl_check_cmd('GET', 'own'), redis.acl_check_cmd('GET', 'other')}"),
        "1 nil"
    );
    assert!(run("return redis.call('LOCKFORCE', 'own')").starts_with("-ERR a script can only"));
    let mut root = cluster.root(1);
    assert_eq!(root.ask_all("MGET own read written"), "1) a\n2) visible\n3) (nil)\n");
    root.ask("FLUSHALL");
    let log = poll("the log line", || Some(cluster.log(1)).filter(|log| log.contains("sends FLUSHALL")));
    assert!(!log.contains("LOCKFORCE"), "{log}");
}

#[test]
fn a_user_cannot_borrow_the_owner_of_another() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "ann", "+@all ~ann:* ~shared");
    add_user(&cluster, "bob", "+@all ~bob:* ~shared");
    let [mut ann, mut bob] = ["ann", "bob"].map(|user| log_in(&cluster, 1, user));
    let ask = |client: &mut RespClient, line: &str| client.ask(line.split(' ')).text();
    assert_eq!(ask(&mut ann, "LOCK shared OWNER w"), "1");
    assert!(ask(&mut bob, "LOCKINFO shared").contains("owner ann/w "));
    assert_eq!(ask(&mut bob, "LOCK shared OWNER w"), "nil");
    assert_eq!(ask(&mut bob, "KEEPALIVE 1000 w ann/w"), "0");
    assert!(ask(&mut bob, "UNLOCK shared OWNER ann/w").starts_with("-NOTOWNER"));
    assert_eq!(ask(&mut ann, "KEEPALIVE 1000 w"), "1");
    assert_eq!(cluster.root(1).ask("UNLOCK shared OWNER ann/w"), "1");
}

#[test]
fn a_client_session_looks_ended_to_other_users() {
    let cluster = Cluster::start_secured(1);
    ["ann", "bob"].into_iter().for_each(|user| add_user(&cluster, user, "+@all ~*"));
    let [mut ann, mut again, mut bob] =
        ["ann", "ann", "bob"].map(|user| log_in_with_frames(&cluster, 1, user));
    let Reply::Array(opened) = ann.ask(request(1, "SESSION OPEN")) else { panic!("no session") };
    let Reply::Int(id) = opened[0] else { panic!("no id") };
    let never_opened = bob.ask(request(1, &format!("SESSION RESUME {}", id + 1)));
    assert!(never_opened.failure().is_some());
    assert_eq!(bob.ask(request(1, &format!("SESSION RESUME {id}"))), never_opened);
    let not_closed = bob.ask(request(1, &format!("SESSION CLOSE {}", id + 1)));
    assert!(not_closed.failure().is_some());
    assert_eq!(bob.ask(request(1, &format!("SESSION CLOSE {id}"))), not_closed);
    assert!(text(&bob.ask(request(1, &format!("AUTH ann {PASSWORD}")))).contains("cannot change its user"));
    assert_eq!(again.ask(request(1, &format!("SESSION RESUME {id}"))), Reply::Int(id));
}
