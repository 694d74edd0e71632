//! Tests keys of the maximum length in a process with little memory.

use quorate_harness::Cluster;
use quorate_harness::resp::{RespClient, Value};
use quorate_protocol::limits::KEY_MAX;

/// The keys differ only at their ends.
fn key(n: usize) -> String {
    format!("{n:k>KEY_MAX$}")
}

fn scan_all(client: &mut RespClient) -> Vec<String> {
    let (mut cursor, mut names) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.ask(["SCAN", &cursor, "COUNT", "1000"]);
        let [next, page] = reply.elements() else { panic!("{reply}") };
        assert!(page.elements().len() <= 64, "a page has at most 1 MiB");
        names.extend(page.elements().iter().map(Value::text));
        cursor = next.text();
        if cursor == "0" {
            return names;
        }
    }
}

#[test]
fn long_keys_are_evicted_and_survive_a_restart_of_a_small_node() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-memory", "128m", "--store-max-memory", "16m", "--store-eviction", "lru"];
    cluster.spawn_all();
    let client = &mut cluster.resp_client(1);
    for n in 0..1300 {
        assert_eq!(client.ask(["SET", &key(n), "v", "EX", "9999"]).text(), "OK");
        if n == 1200 {
            assert_eq!(client.ask(["SNAPSHOT"]).text(), "OK");
        }
    }
    let names = scan_all(client);
    assert_eq!(names.len(), (16 << 20) / (KEY_MAX + 1 + 104));
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(1);
    assert!(scan_all(&mut cluster.resp_client(1)) == names);
}
