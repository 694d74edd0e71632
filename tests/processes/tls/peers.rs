//! Tests TLS on the peer port of real nodes: who is refused, and what both sides learn of it.

use std::io::Read;
use std::process::Command;
use std::sync::Arc;

use quorate_harness::raw_connection::Socket;
use quorate_harness::secret::SecretFile;
use quorate_harness::tls::client_config;
use quorate_harness::{Cluster, poll, run};
use quorate_protocol::limits::PEER_CONNECTIONS_MAX;
use quorate_security::{PEER_NAME, Secret, client_port_config, peer_configs};
use rustls::server::Acceptor;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection};

const FOREIGN: &str = "its certificate is not from the peer CA of this node's secret";
const OWN_REFUSED: &str = "it refuses the certificate of this node, so it has another secret";
const NO_PLAIN_TEXT: &str =
    "node 1 accepts no plain text from other nodes; give all nodes the same --secret-file";

fn wait_for_log(cluster: &Cluster, id: usize, words: &str) {
    poll(&format!("node {id} logs: {words}"), || cluster.log(id).contains(words).then_some(()));
}

/// Runs a node that must fail to join. Returns the last line of its log.
fn join_error(mut command: Command) -> String {
    let output = run(command.arg("--end-with-stdin"), "");
    assert_eq!(output.code, Some(1), "{}", output.err);
    output.err.lines().last().unwrap_or_default().to_owned()
}

/// Returns the certificate of a client port, with its key.
fn client_port_certificate(secret: &SecretFile) -> Arc<CertifiedKey> {
    let (mut hello, mut acceptor) = (Vec::new(), Acceptor::default());
    let client = ClientConnection::new(client_config(secret), "localhost".try_into().expect("a valid name"));
    client.expect("valid settings").write_tls(&mut hello).expect("a vector takes everything");
    acceptor.read_tls(&mut &hello[..]).expect("a slice can be read");
    let accepted = acceptor.accept().ok().flatten().expect("a whole ClientHello");
    let config = client_port_config(secret.secret(), &[PEER_NAME.to_owned()], None).expect("a valid name");
    config.cert_resolver.resolve(accepted.client_hello()).expect("a certificate")
}

/// Returns the alert with which node 1 refuses a peer that trusts it.
fn alert_for(cluster: &Cluster, config: ClientConfig) -> String {
    let socket = Socket::tls_with(cluster.peer_address(1), Arc::new(config), PEER_NAME);
    let Socket { mut stream, tls, .. } = socket.expect("the node checks the client after the handshake");
    let mut session = *tls.0.expect("the connection has TLS");
    rustls::Stream::new(&mut session, &mut stream).read(&mut [0]).expect_err("an alert").to_string()
}

#[test]
fn only_a_certificate_of_the_peer_ca_is_accepted() {
    let cluster = Cluster::start_secured(1);
    let secret = cluster.secret_file();
    let own = || peer_configs(secret.secret()).unwrap().1;

    let mut anonymous = own();
    anonymous.client_auth_cert_resolver = client_config(secret).client_auth_cert_resolver.clone();
    assert!(alert_for(&cluster, anonymous).contains("CertificateRequired"));
    wait_for_log(&cluster, 1, "to the peer port: it shows no certificate");

    let mut of_client_ca = own();
    of_client_ca.client_auth_cert_resolver =
        Arc::new(SingleCertAndKey::from(client_port_certificate(secret)));
    let alert = alert_for(&cluster, of_client_ca);
    assert!(alert.contains("received fatal alert"), "{alert}");
    wait_for_log(&cluster, 1, FOREIGN);

    let mut foreign = own();
    foreign.client_auth_cert_resolver =
        peer_configs(&Secret::generate()).unwrap().1.client_auth_cert_resolver;
    assert!(alert_for(&cluster, foreign).contains("UnknownCA"));
    assert_eq!(cluster.log(1).matches(FOREIGN).count(), 1, "the line is not repeated");
    assert_eq!(cluster.root(1).ask("SET k v"), "+OK");
}

#[test]
fn a_node_joins_only_with_the_secret_of_the_cluster() {
    let mut cluster = Cluster::start_secured(1);
    let new = cluster.plan_node();
    let own = cluster.secret.take().unwrap();
    let error = join_error(cluster.command(new));
    assert!(error.contains(NO_PLAIN_TEXT), "{error}");
    wait_for_log(&cluster, 1, NO_PLAIN_TEXT);

    let mut other = SecretFile::generate();
    let with_secret = |secret: &SecretFile| {
        let mut command = cluster.command(new);
        command.arg("--secret-file").arg(secret.path());
        command
    };
    let error = join_error(with_secret(&other));
    assert!(error.contains(FOREIGN), "{error}");
    wait_for_log(&cluster, 1, OWN_REFUSED);

    // The new node trusts the cluster, but signs with a secret that the cluster does not know.
    other.replace(&[&Secret::generate(), own.secret()]);
    let error = join_error(with_secret(&other));
    assert!(error.contains(OWN_REFUSED), "{error}");
    wait_for_log(&cluster, 1, FOREIGN);
    assert!(!cluster.log(1).contains("joins the cluster"));

    cluster.secret = Some(own);
    cluster.spawn(new);
    cluster.wait_ready(new);
    // It needs several records, and several pieces of a Raft frame.
    let value = "v".repeat(1 << 20);
    let mut writer = cluster.resp_client(new);
    assert_eq!(writer.ask(["AUTH", "root", &cluster.secret_file().password()]).text(), "OK");
    assert_eq!(writer.ask(["SET", "k", &value]).text(), "OK");
    assert!(writer.ask(["GET", "k"]).text() == value);
}

#[test]
fn nodes_with_and_without_a_secret_work_together_only_with_plain_peers() {
    let mut cluster = Cluster::plan(2);
    cluster.spawn(2);
    cluster.secret = Some(SecretFile::generate());
    cluster.spawn(1);
    wait_for_log(&cluster, 1, "it does not answer TLS; if it runs without a secret");
    wait_for_log(&cluster, 1, NO_PLAIN_TEXT);
    wait_for_log(&cluster, 2, "it uses TLS, but this node has no secret");
    wait_for_log(&cluster, 2, NO_PLAIN_TEXT);

    assert_eq!(cluster.stop(1), Some(0));
    cluster.flags = vec!["--allow", "plain-peers"];
    cluster.spawn(1);
    (1..=2).for_each(|id| cluster.wait_ready(id));
    assert_eq!(cluster.root(1).ask("SET k v"), "+OK");
    assert_eq!(cluster.client(2).ask("GET k"), "v");
}

#[test]
fn connections_without_a_handshake_cannot_keep_a_node_out() {
    let mut cluster = Cluster::plan_secured(2);
    cluster.spawn(1);
    wait_for_log(&cluster, 1, "node 1 starts");
    let stranger = |cluster: &Cluster| {
        let mut socket = Socket::new(cluster.peer_address(1));
        socket.try_send(b"\x16\x03\x01");
        socket
    };
    let mut strangers: Vec<Socket> = (0..=PEER_CONNECTIONS_MAX).map(|_| stranger(&cluster)).collect();
    wait_for_log(&cluster, 1, "closed one from 127.0.0.1 that had not completed its handshake");
    assert_eq!(strangers[0].rest(), "");
    cluster.spawn(2);
    poll("a write, for which both nodes are needed", || {
        // The port stays full, although the oldest connections time out.
        strangers.drain(..8);
        strangers.extend((0..8).map(|_| stranger(&cluster)));
        cluster.root(2).try_ask_line("SET k v").filter(|reply| reply == "+OK")
    });
    assert!(!cluster.log(1).contains("new connections are closed at once"));
}
