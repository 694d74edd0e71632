//! Tests nodes on a system that refuses threads, file descriptors, socket options or system calls.
//! `system_limits.c` causes the refusals.

use std::fs;
use std::process::Command;

use quorate_harness::external_programs::compile_library;
use quorate_harness::{Client, Cluster, Scratch, cli, poll, run};
use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

/// Returns the command of node 1, with a limit of open files.
fn with_open_files(cluster: &Cluster, limit: usize) -> Command {
    let (node, mut shell) = (cluster.command(1), Command::new("sh"));
    shell.args(["-c", &format!("ulimit -n {limit} && exec \"$0\" \"$@\"")]);
    shell.arg(node.get_program()).args(node.get_args());
    shell
}

#[test]
fn a_cluster_serves_in_a_sandbox_without_tcp_options_and_optional_system_calls() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("system_limits.c", &scratch) else { return };
    let mut cluster = Cluster::plan(2);
    for (node, error) in [(1, Errno::PERM), (2, Errno::NOSYS)] {
        let mut command = cluster.command(node);
        command.env("LD_PRELOAD", &library).env("SANDBOX_ERRNO", error.raw_os_error().to_string());
        cluster.spawn_with(node, command);
    }
    for node in [1, 2] {
        cluster.wait_ready(node);
        let [mut subscriber, mut publisher] = [(); 2].map(|()| cluster.client(node));
        assert_eq!(subscriber.ask(&format!("SUB jobs{node}")), "+OK");
        let id = publisher.ask(&format!("PUB jobs{node} work"));
        assert_eq!(subscriber.line(), format!("message jobs{node} {id} 1 work"));
        let reserve = cluster.data_dir(node).join("journal/reserve");
        poll("the reserve for a full disk", || reserve.exists().then_some(()));
        let log = cluster.log(node);
        assert_eq!(log.matches("the system refuses the socket option").count(), 1, "{log}");
    }
}

#[test]
fn each_refused_thread_ends_a_start_with_advice() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("system_limits.c", &scratch) else { return };
    for threads in 0.. {
        let mut cluster = Cluster::plan(1);
        let mut command = cluster.command(1);
        command.env("LD_PRELOAD", &library).env("THREADS_MAX", threads.to_string());
        cluster.spawn_with(1, command);
        let serves = poll("a write or the end of the node", || {
            let reply = Client::try_new(cluster.address(1)).and_then(|mut node| node.try_ask_line("SET k v"));
            let serves = reply.is_some_and(|reply| reply == "+OK");
            (serves || cluster.log(1).contains("os error 11")).then_some(serves)
        });
        if serves {
            return assert!(threads > 0, "the library refuses no thread");
        }
        assert_eq!(cluster.wait_exit(1), Some(1), "{}", cluster.log(1));
        assert!(cluster.log(1).contains("raise the limit of threads"), "{}", cluster.log(1));
    }
}

#[test]
fn a_node_that_serves_needs_no_further_thread_for_a_backup() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("system_limits.c", &scratch) else { return };
    let (mut cluster, switch) = (Cluster::plan(1), scratch.path().join("no-threads"));
    let mut command = cluster.command(1);
    command.env("LD_PRELOAD", &library).env("NO_THREADS_FILE", &switch);
    cluster.spawn_with(1, command);
    cluster.wait_ready(1);
    fs::write(switch, "").expect("the directory is writable");
    let mut save = Command::new(cli());
    save.args(["--server", &cluster.address(1).to_string(), "snapshot", "save"]);
    let saved = run(save.arg(scratch.path().join("backup")), "");
    assert_eq!(saved.code, Some(0), "{saved:?} {}", cluster.log(1));
    assert_eq!(cluster.stop(1), Some(0));
}

#[test]
fn a_node_waits_while_no_file_descriptor_is_free() {
    let cluster = Cluster::start(1);
    let pid = i32::try_from(cluster.pid(1)).ok().and_then(Pid::from_raw);
    let set_limit = |limit| prlimit(pid, Resource::Nofile, limit).expect("the node belongs to this user");
    let mut client = cluster.client(1);
    assert_eq!(client.ask("SET k v"), "+OK");
    let before = set_limit(Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) });
    let mut late = cluster.client(1);
    client.send("SNAPSHOT");
    for warning in ["no file descriptor is free", "cannot accept client connections"] {
        poll(warning, || cluster.log(1).contains(warning).then_some(()));
    }
    set_limit(before);
    assert!(!client.line().starts_with('-'), "{}", cluster.log(1));
    assert_eq!([late.ask("GET k"), late.ask("SET k w")], ["v", "+OK"]);
}

#[test]
fn a_low_limit_of_open_files_is_divided_or_refused() {
    let mut cluster = Cluster::plan(1);
    let refused = run(&mut with_open_files(&cluster, 16), "");
    assert_eq!(refused.code, Some(1));
    assert!(refused.err.contains("the limit of open files is 16, which is too low"), "{refused:?}");

    cluster.flags = vec!["--client-threads", "8"];
    cluster.spawn_with(1, with_open_files(&cluster, 96));
    cluster.wait_ready(1);
    let mut first = cluster.client(1);
    assert_eq!(first.ask("SET k v"), "+OK");
    let _others: Vec<Client> = (0..96).map(|_| cluster.client(1)).collect();
    assert!(!first.ask("SNAPSHOT").starts_with('-'));
    assert!(!cluster.log(1).contains("os error 24"), "{}", cluster.log(1));
}

#[test]
fn the_limit_of_clients_is_a_setting_that_the_refusal_names() {
    let mut cluster = Cluster::plan(1);
    for wrong in ["0", "100001"] {
        let refused = run(cluster.command(1).args(["--max-clients", wrong]), "");
        assert!(refused.err.contains("is not between 1 and 100000"), "{refused:?}");
    }
    cluster.flags = vec!["--max-clients", "5"];
    cluster.spawn(1);
    cluster.wait_ready(1);
    let accepted = || {
        let mut client = cluster.client(1);
        (client.try_ask_line("PING")? == "+PONG").then_some(client)
    };
    let _clients: Vec<Client> = (0..5).map(|_| poll("an accepted client", accepted)).collect();
    assert_eq!(
        cluster.client(1).ask("PING"),
        "-BUSY 5 clients are connected, the maximum; close connections or use another node, or raise this \
         node's --max-clients"
    );
}
