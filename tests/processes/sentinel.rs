//! Tests the settings of Sentinels. `tests/libraries/sentinel` has real clients and faults.

use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};

use quorate_harness::tls::{Tls, client_config};
use quorate_harness::{Cluster, poll, run};

use crate::service_manager::slow_start::SlowFile;

const SENTINEL: &str = "--sentinel-master=shop";

#[test]
fn the_announced_address_is_named_and_in_the_certificate() {
    for (setting, host) in
        [("redis://db1.internal:6379", "db1.internal"), ("[2001:db8::1]:6379", "2001:db8::1")]
    {
        let mut cluster = Cluster::plan_secured(1);
        cluster.flags = vec!["--sentinel-master", " shop ", "--sentinel-advertise", setting];
        cluster.spawn_all();
        let mut root = cluster.root(1);
        let address = poll("a master", || {
            Some(root.ask_all("SENTINEL GET-MASTER-ADDR-BY-NAME shop"))
                .filter(|reply| reply.starts_with("1)"))
        });
        assert_eq!(address, format!("1) {host}\n2) 6379\n"));
        let mut tcp = TcpStream::connect(cluster.address(1)).unwrap();
        assert!(Tls::connect(&mut tcp, client_config(cluster.secret_file()), host).is_ok());
        root.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        poll("the warning", || {
            cluster.log(1).contains("'mymaster', but --sentinel-master is 'shop'").then_some(())
        });
    }
}

#[test]
fn wrong_settings_say_what_to_do() {
    let cluster = Cluster::plan(1);
    for (name, address, advice) in [
        ("my master", "db1", "as in mymaster"),
        ("shop", "0.0.0.0", "--sentinel-advertise"),
        ("shop", "db1:x", "--sentinel-advertise"),
    ] {
        let flags = ["--sentinel-master", name, "--sentinel-advertise", address, "--end-with-stdin"];
        let output = run(cluster.command(1).args(flags), "");
        assert!(output.code == Some(2) && output.err.contains(advice), "{output:?}");
    }
}

#[test]
fn a_loading_sentinel_refuses_clients() {
    let (mut cluster, file) = SlowFile::with_cluster();
    cluster.flags = vec![SENTINEL];
    cluster.spawn(1);
    let finish_load = file.wait_for_reader();
    assert_eq!(TcpStream::connect(cluster.address(1)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    finish_load();
    cluster.wait_ready(1);
    assert_eq!(cluster.client(1).ask("PING"), "+PONG");
    let log = cluster.log(1);
    assert!(!log.contains("fail-fast") && !log.contains("FAIL_FAST"), "{log}");
}

#[test]
fn without_fail_fast_or_without_a_master_name_a_loading_node_lets_clients_wait() {
    for flags in [vec![SENTINEL, "--sentinel-fail-fast=off"], vec!["--sentinel-fail-fast=on"]] {
        let (mut cluster, file) = SlowFile::with_cluster();
        let has_no_effect = flags.len() == 1;
        cluster.flags = flags;
        cluster.spawn(1);
        let finish_load = file.wait_for_reader();
        let mut client = cluster.client(1);
        finish_load();
        assert_eq!(client.ask("PING"), "+PONG");
        poll("the start", || cluster.log(1).contains("node 1 starts").then_some(()));
        assert_eq!(cluster.log(1).contains("has no effect; add --sentinel-master"), has_no_effect);
    }
}

#[test]
fn the_port_of_a_sentinel_opens_without_a_majority() {
    let mut cluster = Cluster::plan(3);
    cluster.flags = vec![SENTINEL];
    cluster.spawn(1);
    poll("the start", || cluster.log(1).contains("node 1 starts").then_some(()));
    assert_eq!(cluster.client(1).ask("PING"), "+PONG");
}

#[test]
fn a_port_that_is_taken_before_or_during_the_load_is_reported() {
    let (mut cluster, file) = SlowFile::with_cluster();
    cluster.flags = vec![SENTINEL];
    let error = format!("port {} is taken by another process", cluster.port(1));
    let other = TcpListener::bind(cluster.address(1)).unwrap();
    let output = run(&mut cluster.command(1), "");
    assert!(output.code == Some(1) && output.err.contains(&error), "{output:?}");
    drop(other);

    cluster.spawn(1);
    let finish_load = file.wait_for_reader();
    let _other = TcpListener::bind(cluster.address(1)).unwrap();
    finish_load();
    assert_eq!(poll("the exit", || cluster.take_exit(1)).code(), Some(1));
    assert!(cluster.log(1).contains(&error));
}
