//! Tests a node on a kernel that is older than the one of this machine. `old_kernel.c` plays it.

use quorate_harness::external_programs::compile_library;
use quorate_harness::{Cluster, Scratch, poll};

#[test]
fn subscribers_are_served_by_a_kernel_with_a_short_tcp_info() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("old_kernel.c", &scratch) else { return };
    let mut cluster = Cluster::plan(1);
    let mut command = cluster.command(1);
    command.env("LD_PRELOAD", &library);
    cluster.spawn_with(1, command);
    cluster.wait_ready(1);

    let [mut live, mut consumer, mut publisher] = [(); 3].map(|()| cluster.client(1));
    assert_eq!(live.ask("SUBSCRIBE news"), "subscribe news 1");
    assert_eq!(consumer.ask("SUB jobs"), "+OK");
    poll("the checks of the subscribers", || cluster.log(1).contains("asked for TCP_INFO").then_some(()));
    assert_eq!(publisher.ask("PUBLISH news hello"), "1");
    assert_eq!(live.line(), "message news hello");
    let id = publisher.ask("PUB jobs work");
    assert_eq!(consumer.line(), format!("message jobs {id} 1 work"));
}
