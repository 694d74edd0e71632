//! Tests Lua scripts through real nodes. `slow/client_libraries.rs` also runs the scripts of
//! redis-py, and `slow/script_limits.rs` those that reach a limit of work.

use std::thread;

use quorate_tests::support::{Cluster, poll};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

/// Increments a number in two steps. Without the guarantees of scripts, other clients could change
/// the number in between.
const INCREMENT: &str =
    "EVAL \"redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1) return 1\" 1 n";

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

#[test]
fn a_script_takes_effect_as_a_whole_or_not_at_all() {
    let cluster = Cluster::start(3);
    let (mut client, mut other) = (cluster.client(1), cluster.client(2));
    let reply = client.ask("EVAL \"redis.call('set', 'a', 1) error('boom')\" 0");
    assert_eq!(reply, "-ERR user_script:1: boom");
    assert_eq!(other.ask("GET a"), "(nil)", "a script that fails must change nothing");
    assert_eq!(client.ask("EVAL \"return redis.call('mset', KEYS[1], 1, 'b', 2)\" 1 a"), "+OK");
    assert_eq!([other.ask("GET a"), other.ask("GET b")], ["1", "2"], "a key may be missing in the list");
    let reply = client.ask("EVAL_RO \"return redis.call('del', KEYS[1])\" 1 a");
    assert!(reply.starts_with("-ERR Write commands are not allowed"), "{reply}");
    assert!(client.ask("EVAL \"return redis.call('lock', 'db')\" 0").contains("a script can only use"));

    // Commands of the same connection take effect in order, before and after a script.
    client.send("SET a 5\r\nEVAL \"return redis.call('incr', KEYS[1])\" 1 a\r\nINCR a\r\nPING");
    let replies: Vec<String> = (0..4).map(|_| client.line()).collect();
    assert_eq!(replies, ["+OK", "6", "7", "+PONG"]);
    assert!(client.ask("MULTI").starts_with("+OK"));
    assert!(client.ask("EVAL \"return 1\" 0").contains("not allowed between MULTI and EXEC"));
    assert!(client.ask("EXEC").starts_with("-EXECABORT"));

    let mut subscriber = cluster.client(3);
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "subscribe news 1");
    poll("the subscription on node 1", || (client.ask("PUBLISH news x") == "1").then_some(()));
    assert_eq!(subscriber.line(), "message news x");
    assert_eq!(client.ask("EVAL \"return redis.call('publish', 'news', 'from a script')\" 0"), "0");
    assert_eq!(subscriber.line(), "message news from a script");
}

#[test]
fn every_node_knows_a_loaded_script_also_after_a_restart() {
    let mut cluster = Cluster::start(3);
    let sha = cluster.client(1).ask("SCRIPT LOAD \"return 'loaded'\"");
    assert_eq!(cluster.client(2).ask(&format!("EVALSHA {sha} 0")), "loaded");
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.spawn(id);
    }
    for id in 1..=3 {
        cluster.wait_ready(id);
    }
    let mut client = cluster.client(3);
    assert_eq!(client.ask(&format!("EVALSHA {} 0", sha.to_uppercase())), "loaded");
    assert_eq!(client.ask("SCRIPT FLUSH"), "+OK");
    assert!(client.ask(&format!("EVALSHA {sha} 0")).starts_with("-NOSCRIPT"));
    assert!(client.ask("SCRIPT LOAD \"if\"").starts_with("-ERR Error compiling script"));
}

#[test]
fn bounds_that_overflow_a_c_integer_do_not_end_the_node() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let mut eval = |script: &str| client.ask_all(&format!("EVAL \"{script}\" 0"));
    for bounds in
        ["-2,2147483647", "0,2147483647", "-2147483648,1", "'-2','2147483647'", "-2,6442450943", "0/0,1"]
    {
        let reply = eval(&format!("return {{unpack({{1,2,3}},{bounds})}}"));
        assert!(
            reply.starts_with("-ERR") && reply.contains("too many results to unpack"),
            "{bounds}: {reply}"
        );
    }
    assert_eq!(eval("return {unpack({1,2,3})}"), "1) 1\n2) 2\n3) 3\n");
    assert_eq!(eval("return {unpack({1,2,3},2)}"), "1) 2\n2) 3\n");
    assert_eq!(eval("return select('#',unpack({},-1,1))"), "3\n");

    // The other functions that take positions.
    for (script, reply) in [
        ("return {string.byte('ab',-2147483648,2147483647)}", "1) 97\n2) 98\n"),
        ("return string.sub('ab',-2147483648,2147483647)", "ab\n"),
        ("return string.find('ab','b',-2147483648)", "2\n"),
        ("return table.remove({1},-2147483648)", "(nil)\n"),
    ] {
        assert_eq!(eval(script), reply, "{script}");
    }
    for script in ["return table.concat({1},'',-2,2147483647)", "return select(-2147483648,1)"] {
        assert!(eval(script).starts_with("-ERR"), "{script}");
    }
}

#[test]
fn replies_are_those_of_redis() {
    let cluster = Cluster::start(1);
    for version in ["2", "3"] {
        let mut client = cluster.resp_client(1);
        client.ask(["HELLO", version]);
        assert_eq!(client.ask(["FLUSHALL"]).to_string(), "+OK");
        let lines = include_str!("scripts/as_in_redis.txt").lines();
        let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
        while let Some(request) = lines.next() {
            let mut next_reply = || lines.next_if(|line| line.starts_with(' ')).map(str::trim);
            let (resp2, resp3) = (next_reply().expect("a reply"), next_reply());
            let expected = resp3.filter(|_| version == "3").unwrap_or(resp2);
            let reply = match request.strip_prefix("lua ") {
                Some(script) => client.ask(["EVAL", &script.replace('⏎', "\n"), "0"]),
                None => client.ask(request.split(' ').map(|word| word.trim_matches('"'))),
            };
            let reply = reply.to_string();
            let is_same_error = expected.starts_with('-') && reply.starts_with(expected);
            assert!(
                reply.trim() == expected || is_same_error,
                "RESP{version}: {request}: {reply}, not {expected}"
            );
        }
    }
}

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
fn a_script_leaves_nothing_behind_for_the_next_one() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let mut eval = |script: &str| client.ask(&format!("EVAL \"{script}\" 0"));
    assert_eq!(eval("x = 5 function f() return x end type = nil redis.setresp(3) return f()"), "5");
    assert_eq!(eval("return type(x) .. type(f) .. type(redis.call('get', 'missing'))"), "nilnilboolean");
    for library in ["string", "table", "math", "bit", "cjson", "redis"] {
        for change in ["L.x = 1", "rawset(L, 'x', 1)", "table.insert(L, 1)", "setmetatable(L, {})"] {
            let reply = eval(&change.replace('L', library));
            assert!(reply.contains("readonly"), "{change} of {library}: {reply}");
        }
    }
    assert_eq!(eval("return getmetatable('') or getmetatable(_G) or getmetatable(cjson.null)"), "(nil)");
    for name in
        ["loadstring", "require", "getfenv", "setfenv", "coroutine", "os", "debug", "print", "newproxy"]
    {
        assert_eq!(eval(&format!("return type({name})")), "nil", "{name}");
    }
    let seeded = eval("math.randomseed(1) return math.random(1e9)");
    let numbers = [(); 2].map(|()| (eval("math.randomseed(1)"), eval("return math.random(1e9)")).1);
    assert!(numbers[0] != numbers[1] && !numbers.contains(&seeded), "{seeded} {numbers:?}");
}

#[test]
fn unknown_flags_are_ignored_and_errors_name_the_line_of_the_script() {
    let cluster = Cluster::start(1);
    let reply =
        cluster.client(1).ask("EVAL \"#!lua flags=allow-key-locking\\n\\nreturn ('%d'):format({})\" 0");
    assert!(reply.starts_with("-ERR user_script:3: invalid argument #2 to 'format'"), "{reply}");
}

#[test]
fn a_key_that_a_script_only_seemed_to_need_may_be_in_another_shard() {
    let cluster = Cluster::start_sharded(1);
    let mut client = cluster.client(1);
    assert_eq!(client.ask("SET pointer here"), "+OK");
    let script = "local value = redis.call('get', 'pointer') \
                  if not value then for i = 1, 20 do redis.call('incr', 'k' .. i) end end return value";
    assert_eq!(client.ask(&format!("EVAL \"{script}\" 0")), "here");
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
