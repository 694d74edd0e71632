//! Tests TLS with many connections, with its time limit, and from beyond loopback.

use std::io::{self, Read, Write};
use std::process::Command;
use std::sync::Arc;

use quorate_harness::external_programs::or_skip;
use quorate_harness::network_namespaces::Network;
use quorate_harness::raw_connection::Socket;
use quorate_harness::resp::encode;
use quorate_harness::secret::SecretFile;
use quorate_harness::tls::client_config;
use quorate_harness::{Client, Cluster, millis, poll};
use quorate_protocol::limits::PUSHES_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::ClientConnection;

fn login(cluster: &Cluster) -> String {
    format!("AUTH root {}", cluster.secret_file().password())
}

pub(crate) fn root(cluster: &Cluster, id: usize) -> Client {
    let mut client = Client::tls(cluster.address(id), cluster.secret_file());
    assert_eq!(client.ask(&login(cluster)), "+OK");
    client
}

pub(crate) fn allow_many_sockets() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the soft limit can be raised");
}

/// Sends the ClientHello of `count` connections. The next use of each completes its handshake.
pub(crate) fn begin_handshakes(cluster: &Cluster, id: usize, count: usize) -> Vec<Socket> {
    let config = client_config(cluster.secret_file());
    let begin = |_| {
        let session = ClientConnection::new(Arc::clone(&config), "localhost".try_into().expect("a name"));
        let mut session = session.expect("valid settings");
        let mut socket = Socket::new(cluster.address(id));
        session.write_tls(&mut socket.stream).expect("the connection is open");
        socket.tls.0 = Some(Box::new(session));
        socket
    };
    (0..count).map(begin).collect()
}

#[test]
fn a_handshake_ends_after_ten_seconds_although_its_client_goes_on_sending() {
    let cluster = Cluster::start_secured(1);
    let (mut served, started) = (root(&cluster, 1), millis());
    let mut silent = begin_handshakes(&cluster, 1, 1);
    let mut dripping = Socket::new(cluster.address(1));
    dripping.send(b"\x16\x03\x01\x40\x00");
    dripping.stream.set_nonblocking(true).unwrap();
    poll("the end of the connection", || {
        dripping.try_send(b"\0");
        assert_eq!(served.ask("SET k v"), "+OK");
        dripping.stream.peek(&mut [0]).is_ok().then_some(())
    });
    assert!((10_000..15_000).contains(&(millis() - started)), "{} ms", millis() - started);
    silent[0].tls.0 = None;
    assert!(!silent[0].rest().is_empty(), "the node has answered the ClientHello");
    assert!(cluster.log(1).contains("has failed: it has not ended within 10s"));
}

/// Completes a handshake and logs in. Fails if the node has given up the handshake.
fn try_login(socket: &mut Socket, login: &str) -> io::Result<()> {
    let session = socket.tls.0.as_mut().expect("the connection has TLS");
    let (mut stream, mut reply) = (rustls::Stream::new(&mut **session, &mut socket.stream), [0; 5]);
    stream.write_all(format!("{login}\r\n").as_bytes())?;
    stream.read_exact(&mut reply)?;
    assert_eq!(&reply, b"+OK\r\n");
    Ok(())
}

/// Connects `count` clients at once. In a test build on a busy machine, some need more than the
/// time limit. Like real clients, they try again.
pub(crate) fn connect_at_once(cluster: &Cluster, id: usize, count: usize) -> Vec<Socket> {
    let (mut clients, login) = (begin_handshakes(cluster, id, count), login(cluster));
    for client in &mut clients {
        poll("a login", || {
            try_login(client, &login).map_err(|_| *client = begin_handshakes(cluster, id, 1).remove(0)).ok()
        });
    }
    clients
}

#[test]
#[allow(clippy::print_stderr, reason = "the figure is in the manual")]
fn an_idle_connection_needs_little_memory() {
    const COUNT: usize = 1000;
    allow_many_sockets();
    let cluster = Cluster::start_secured(1);
    let bytes_for_each = |connect: &dyn Fn() -> Client| {
        let before = cluster.memory_bytes(1, "RssAnon");
        let mut clients: Vec<Client> = (0..COUNT).map(|_| connect()).collect();
        clients.iter_mut().for_each(|client| assert_eq!(client.ask("PING"), "+PONG"));
        (cluster.memory_bytes(1, "RssAnon").saturating_sub(before) / COUNT, clients)
    };
    // The first connections also pay for the threads' buffers and the allocator's arenas.
    let _first = bytes_for_each(&|| root(&cluster, 1));
    let (plain, _plain) = bytes_for_each(&|| cluster.root(1));
    let (tls, _tls) = bytes_for_each(&|| root(&cluster, 1));
    eprintln!("an idle connection needs {plain} bytes, and {tls} bytes with TLS");
    assert!(tls < plain + (6 << 10), "{plain} bytes, and {tls} with TLS");
}

#[test]
fn a_subscriber_that_reads_too_late_gets_the_reason_behind_its_messages() {
    let cluster = Cluster::start_secured(1);
    let connect = || connect_at_once(&cluster, 1, 1).remove(0);
    let (mut subscriber, mut publisher) = (connect(), connect());
    subscriber.send(&encode(["SUBSCRIBE", "news"]));
    subscriber.expect(b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");
    let message = "m".repeat(512 << 10);
    poll("the end of the subscription", || {
        publisher.send(&encode(["PUBLISH", "news", &message]));
        publisher.line();
        cluster.log(1).contains("its client does not read its replies or messages").then_some(())
    });
    let rest = subscriber.rest();
    let (messages, reason) = rest.rsplit_once("-ERR ").unwrap();
    assert!(reason.contains("MiB of messages were waiting for this connection"), "{reason}");
    let one = encode(["message", "news", &message]);
    assert!(messages.len() > PUSHES_MAX && messages.as_bytes().chunks(one.len()).all(|it| it == one));
}

#[test]
fn at_the_connection_limit_a_handshake_makes_room_and_a_refusal_is_encrypted() {
    let mut cluster = Cluster::plan_secured(1);
    let (node, mut limited) = (cluster.command(1), Command::new("sh"));
    limited.args(["-c", "ulimit -n 300 && exec \"$0\" \"$@\""]).arg(node.get_program()).args(node.get_args());
    cluster.spawn_with(1, limited);
    cluster.wait_ready(1);
    let mut clients: Vec<Client> = (0..149).map(|_| root(&cluster, 1)).collect();
    let mut unfinished = begin_handshakes(&cluster, 1, 1).remove(0);
    unfinished.tls.0 = None;
    assert!(unfinished.more(), "the node answers the ClientHello");
    clients.push(root(&cluster, 1));
    drop(unfinished.rest());
    assert!(!cluster.log(1).contains("has not ended within"));
    let busy = "-BUSY 150 clients are connected, the maximum";
    assert!(Socket::tls(cluster.address(1), cluster.secret_file()).rest().starts_with(busy));
    assert!(Socket::new(cluster.address(1)).rest().starts_with(busy));
    assert_eq!(clients[0].ask("SET k v"), "+OK");
}

#[test]
fn plain_text_from_beyond_loopback_needs_plain_clients() {
    let Some(network) = or_skip(Network::new(1)) else { return };
    let mut cluster = Cluster::plan_at(network.places());
    cluster.secret = Some(SecretFile::generate());
    cluster.spawn(1);
    poll("a ready node", || cluster.client(1).try_ask_line("READY").filter(|reply| reply == "+OK"));
    assert_eq!(root(&cluster, 1).ask("SET k v"), "+OK");
    for request in [login(&cluster).as_str(), "GET k", "HELLO 3"] {
        let mut plain = Socket::new(cluster.address(1));
        plain.send(format!("PING\r\n{request}\r\nPING\r\n").as_bytes());
        assert_eq!(plain.line(), "+PONG");
        let refusal = plain.line();
        assert!(refusal.starts_with("-NOAUTH") && refusal.contains("TLS"), "{refusal}");
        assert!(!plain.more(), "the connection ends");
    }
    assert_eq!(cluster.stop(1), Some(0));
    cluster.flags = vec!["--allow", "plain-clients"];
    cluster.spawn(1);
    cluster.wait_ready(1);
    assert!(cluster.client(1).ask("GET k").starts_with("-NOAUTH"));
    assert_eq!(cluster.root(1).ask("GET k"), "v");
}
