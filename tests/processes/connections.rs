//! Tests how connections begin and end: many at once, and after a protocol error.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quorate_harness::raw_connection::{Socket, encoded, request};
use quorate_harness::{Cluster, poll};
use rustix::process::Signal;

fn ports(cluster: &Cluster) -> [SocketAddr; 3] {
    let admin = SocketAddr::from(([127, 0, 0, 1], cluster.admin_port(1)));
    [cluster.address(1), cluster.peer_address(1), admin]
}

#[test]
fn a_client_that_goes_on_sending_after_a_protocol_error_is_disconnected() {
    let cluster = Cluster::start(1);
    let [client, peer, admin] = ports(&cluster);
    let mut set = request(1, "SET big");
    set.args.push(vec![b'v'; 8 << 20].into());
    Socket::new(client).ask(set);
    let frame = [encoded(request(1, "PING")), vec![0; 64]].concat();
    let cases: [(SocketAddr, &[u8], &str); 6] = [
        (client, b"*1\r\nx\r\n", "-ERR Protocol error"),
        (client, b"FETCH nothing BLOCK 600000\r\n*1\r\nx\r\n", "-INDOUBT the connection closes"),
        (client, b"GET big\r\n*1\r\nx\r\n", ""),
        (client, &frame, ""),
        (admin, b"\0\0\r\n\r\n", ""),
        (peer, &[0xff; 64], ""),
    ];
    let mut open = Vec::from(cases.map(|(address, bytes, reply)| {
        let mut socket = Socket::new(address);
        socket.send(bytes);
        (socket, reply)
    }));
    poll("the end of all connections", || {
        for (mut socket, reply) in open.extract_if(.., |(socket, _)| socket.stream.write_all(b"x").is_err()) {
            socket.expect(reply.as_bytes());
        }
        open.is_empty().then_some(())
    });
}

/// The node is paused, so every connection must wait in the backlog of its port. If the backlog is
/// full, `connect` does not return.
#[test]
fn many_clients_can_connect_at_once() {
    let kernel_max = std::fs::read_to_string("/proc/sys/net/core/somaxconn").expect("Linux has this file");
    let count = kernel_max.trim().parse::<usize>().expect("a number").min(300);
    let mut cluster = Cluster::start(1);
    cluster.signal(1, Signal::STOP);
    for address in ports(&cluster) {
        for number in 0..count {
            let connected = TcpStream::connect_timeout(&address, Duration::from_secs(5));
            assert!(connected.is_ok(), "connection {number} to {address}: {connected:?}");
        }
    }
    cluster.signal(1, Signal::CONT);
    poll("a reply", || cluster.client(1).try_ask_line("PING").filter(|reply| reply == "+PONG"));
}
