//! Tests that the log names a key that has grown to its limit, and a missing data type.

use quorate_harness::{Cluster, poll};
use quorate_protocol::limits::VALUE_MAX;

#[test]
fn with_log_keys_the_log_names_a_full_key_however_it_is_written() {
    let cluster = Cluster::start_logging_keys(1);
    let mut client = cluster.resp_client(1);
    client.ask(["SELECT", "3"]);
    // The count, the name and the two lengths take 11 bytes.
    let value = "x".repeat(VALUE_MAX - 11);
    for key in ["line\nbreak", "queued", "strict", "scripted"] {
        assert_eq!(client.ask(["HSET", key, "f", &value]).text(), "1");
    }
    client.ask(["SETRANGE", "text", &(VALUE_MAX - 1).to_string(), "x"]);
    assert!(!cluster.log(1).contains("full key"));
    let commands = "HSET line\nbreak new 1; MULTI; HINCRBY queued new 1; EXEC; MULTI; STRICT; HSETNX strict new 1; EXEC; \
                    EVAL redis.pcall('HSET',KEYS[1],'new',1) 1 scripted; APPEND text x";
    for command in commands.split("; ") {
        client.ask(command.split(' '));
    }
    for key in ["line\\nbreak", "queued", "strict", "scripted", "text"] {
        let line = format!("; the key is {key} in database 3\n");
        poll(&line, || cluster.log(1).contains(&line).then_some(()));
    }
    assert!(cluster.log(1).contains("exceeds a limit: a hash can have at most"));
}

#[test]
fn the_log_names_a_command_for_a_missing_type_without_its_arguments() {
    let cluster = Cluster::start(1);
    let mut client = cluster.resp_client(1);
    client.ask(["private-word", "(Quorate has no private-word"]);
    client.ask(["lpush", "queue", "(Quorate has no private-word"]);
    poll("the warning", || cluster.log(1).contains("fails: Quorate has no lists").then_some(()));
    assert!(cluster.log(1).contains("LPUSH from 127.") && !cluster.log(1).contains("private-word"));
}
