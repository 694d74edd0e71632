//! Tests the settings of Sentinels. `tests/libraries/sentinel` has real clients and faults.

use std::net::TcpStream;

use quorate_harness::tls::{Tls, client_config};
use quorate_harness::{Cluster, poll, run};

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
