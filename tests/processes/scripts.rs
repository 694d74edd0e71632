//! Tests Lua scripts through real nodes. `client_libraries.rs` also runs the scripts of
//! redis-py, and `script_limits.rs` those that reach a limit of work.

use std::thread;

use quorate_harness::{Cluster, poll};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

/// Increments a number in two steps. Without the guarantees of scripts, other clients could change
/// the number in between.
const INCREMENT: &str =
    "EVAL \"redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1) return 1\" 1 n";

#[test]
fn scripts_that_are_too_deep_or_too_large_get_an_error() {
    let cluster = Cluster::start(1);
    let mut client = cluster.resp_client(1);
    let nested = |open: &str, close: &str| format!("return {}1{}", open.repeat(2000), close.repeat(2000));
    let texts = [nested("(", ")"), nested("{", "}"), nested("-#", ""), nested("''..", ""), nested("", "+1")];
    let scripts = [
        "local function f() return 1 + f() end return f()",
        "local function f() return ('x'):gsub('x', f) end return f()",
        "local function f() table.sort({1, 2}, f) end return f()",
        "return setmetatable({}, {__index = function(t, k) return t[k] end}).x",
        "return string.match(string.rep('a', 1000), string.rep('a?', 1000))",
        "return string.find(string.rep('a', 1e6), '[' .. string.rep('b', 1e6) .. 'a]*')",
        "return string.rep('x', 1e9)",
        "local s = string.rep('x', 1e6) return s:rep(40) .. s:rep(40)",
        "local t = {} t[1] = t return t",
        "local t = {} t.map = {[t] = t} return t",
        "local t = {} t[1] = t return cjson.encode(t)",
        "return cjson.decode(string.rep('[', 1e5))",
        "return #cjson.decode('[' .. string.rep('{\"a\":{}},', 2e6) .. '1]')",
        "return #cjson.encode(string.rep('\\1', 4e6))",
        "local t = {string.rep('x', 1e6)} for i = 1, 20 do t = {t, t} end return t",
        "local s, t = string.rep('x', 1e6), {} for i = 1, 3000 do t[i] = s end return redis.call('mset', unpack(t))",
        "for i = 1, 1000 do redis.call('setrange', 'k' .. i, 8e6, 'x') end",
        "for i = 1, 2000 do redis.call('exists', 'k' .. i) end",
        "error({})",
    ];
    for script in texts.iter().map(String::as_str).chain(scripts) {
        let reply = client.ask(["EVAL", script, "0"]).to_string();
        assert!(reply.starts_with("-ERR") || reply.starts_with("-TOOBIG"), "{script}: {reply}");
    }
    let search = "return string.find(string.rep('a', 4e5), string.rep('a', 2e5) .. 'b')";
    assert_eq!(client.ask(["EVAL", search, "0"]).to_string(), "$-1");
}

#[test]
fn a_full_node_gets_the_memory_of_a_refused_script_back() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-memory", "96m"];
    cluster.spawn_all();
    let mut client = cluster.client(1);
    for first in (0..200_000).step_by(2000) {
        let fields = String::from_iter((first..first + 2000).map(|field| format!(" f{field} {field}")));
        assert_eq!(client.ask(&format!("HSET big{fields}")), "2000");
    }
    let value = "x".repeat(50_000);
    (0..).find(|key| client.ask(&format!("SET k{key} {value}")) != "+OK");
    let before = cluster.memory_bytes(1, "RssAnon");
    client.ask("EVAL \"return #redis.call('hgetall', KEYS[1])\" 1 big");
    poll("the memory returns", || (cluster.memory_bytes(1, "RssAnon") < before + (6 << 20)).then_some(()));
    poll("a read succeeds", || client.ask("GET k0").contains(&value).then_some(()));
}

#[test]
fn a_node_without_scripts_refuses_them() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--scripts", "off"];
    cluster.spawn_all();
    let mut client = cluster.client(1);
    for command in ["EVAL \"return 1\" 0", "EVALSHA 0 1 k", "SCRIPT LOAD \"return 1\""] {
        assert!(client.ask(command).contains("--scripts on"), "{command}");
    }
    assert_eq!(client.ask("SET k v"), "+OK");
}

#[test]
fn a_script_is_refused_while_its_thread_cannot_start() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    assert_eq!(client.ask("SET k v"), "+OK");
    let pid = Pid::from_raw(cluster.pid(1).try_into().expect("a process id"));
    // The stack of a thread needs a new mapping. The allocator has reserved its memory already.
    let no_mappings = Rlimit { current: Some(0), maximum: getrlimit(Resource::As).maximum };
    let usual = prlimit(pid, Resource::As, no_mappings).expect("the limit can be lowered");
    let reply = client.ask("EVAL \"return 1\" 1 k");
    prlimit(pid, Resource::As, usual).expect("the limit can be restored");
    assert!(reply.starts_with("-BUSY the node cannot start its thread"), "{reply}");
    assert_eq!(client.ask("EVAL \"return 1\" 1 k"), "1");
}

#[test]
fn the_node_warns_once_of_scripts_with_keys_in_several_shards() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 4;
    cluster.spawn_all();
    let mut client = cluster.resp_client(1);
    for _ in 0..3 {
        let reply =
            client.ask(["EVAL", "return redis.call('del', unpack(KEYS))", "2", "{a}\n\x1b", "{b}"]).text();
        assert!(reply.starts_with("-CROSSSLOT"), "{reply}");
    }
    // This causes a later line, which shows that the log is complete.
    client.ask(["SET", "k", "v", "PXAT", "2000000000"]);
    let log = poll("the last warning", || Some(cluster.log(1)).filter(|log| log.contains("lies in 1970")));
    assert_eq!(log.matches("got CROSSSLOT and did nothing").count(), 1, "{log}");
}

mod safety {
    use super::*;

    #[test]
    fn no_change_of_concurrent_scripts_is_lost() {
        let cluster = Cluster::start(3);
        thread::scope(|scope| {
            for number in 0..12 {
                let cluster = &cluster;
                scope.spawn(move || {
                    let mut client = cluster.client(1 + number % 3);
                    (0..25).for_each(|_| assert_eq!(client.ask(INCREMENT), "1"));
                });
            }
        });
        assert_eq!(cluster.client(2).ask("GET n"), "300");
    }
}
