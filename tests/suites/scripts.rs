//! Tests Lua scripts through real nodes. `client_libraries.rs` also runs the scripts of redis-py.

use std::thread;

use quorate_tests::real_cluster::{Cluster, poll};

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
