//! Tests TLS on the client port of real nodes: handshakes, large transfers, and how they end.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::Arc;

use quorate_harness::metrics::metric;
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::resp::{RespClient, Value, encode};
use quorate_harness::secret::SecretFile;
use quorate_harness::tls::client_config;
use quorate_harness::{Client, Cluster, poll};
use quorate_protocol::reply::Reply;
use quorate_security::{Secret, provider};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};

/// The type, version and length with which the record of a plain alert begins, and its level.
const FATAL_ALERT: &[u8] = b"\x15\x03\x03\x00\x02\x02";

fn login(cluster: &Cluster) -> String {
    format!("AUTH root {}\r\n", cluster.secret_file().password())
}

fn root(cluster: &Cluster) -> Socket {
    let mut socket = Socket::tls(cluster.address(1), cluster.secret_file());
    socket.send(login(cluster).as_bytes());
    assert_eq!(socket.line(), "+OK");
    socket
}

fn session(socket: &mut Socket) -> &mut ClientConnection {
    socket.tls.0.as_mut().expect("the connection has TLS")
}

/// Returns the records that a session wants to send.
fn take_records(session: &mut ClientConnection) -> Vec<u8> {
    let mut records = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut records).expect("a vector takes everything");
    }
    records
}

fn encrypt(session: &mut ClientConnection, plain: &[u8]) -> Vec<u8> {
    session.writer().write_all(plain).expect("the session takes a short text");
    take_records(session)
}

fn only(version: &'static SupportedProtocolVersion, secret: &Secret) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::from_pem_slice(secret.client_ca_pem().as_bytes()));
    let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]);
    Arc::new(
        config.expect("the provider has both versions").with_root_certificates(roots).with_no_client_auth(),
    )
}

fn wait_for_log(cluster: &Cluster, words: &str) {
    poll(words, || cluster.log(1).contains(words).then_some(()));
}

#[test]
fn one_port_serves_tls_1_2_and_1_3_and_plain_text_from_loopback() {
    let cluster = Cluster::start_secured(1);
    assert_eq!(cluster.root(1).ask("SET k v"), "+OK");
    for version in [&TLS12, &TLS13] {
        let config = only(version, cluster.secret_file().secret());
        let mut socket = Socket::tls_with(cluster.address(1), config, "127.0.0.1").unwrap();
        assert_eq!(session(&mut socket).protocol_version(), Some(version.version));
        socket.send(format!("{}GET k\r\nQUIT\r\n", login(&cluster)).as_bytes());
        // `rest` fails unless the node ends with close_notify.
        assert_eq!(socket.rest().lines().collect::<Vec<_>>(), ["+OK", "v", "+OK"]);
    }
    let mut frames = Socket::tls(cluster.address(1), cluster.secret_file());
    assert!(frames.ask(request(1, login(&cluster).trim_end())).failure().is_none());
    assert_eq!(frames.ask(request(2, "GET k")), Reply::Bulk("v".into()));
}

#[test]
fn a_bad_handshake_ends_at_once_and_is_logged_once() {
    let cluster = Cluster::start_secured(1);
    let mut served = root(&cluster);
    let foreign = Socket::tls_with(cluster.address(1), client_config(&SecretFile::generate()), "localhost");
    assert!(foreign.unwrap_err().to_string().contains("UnknownIssuer"));
    wait_for_log(
        &cluster,
        "the client refuses the certificate of this node (UnknownCA); give it the right CA",
    );

    // It offers TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, and names a signature algorithm.
    let tls_1_1 = [
        &b"\x16\x03\x01\x00\x37\x01\x00\x00\x33\x03\x02"[..],
        &[7; 32],
        b"\x00\x00\x02\xc0\x09\x01\x00\x00\x08\x00\x0d\x00\x04\x00\x02\x04\x03",
    ];
    let mut socket = Socket::new(cluster.address(1));
    socket.send(&tls_1_1.concat());
    socket.expect(FATAL_ALERT);
    socket.expect(&[rustls::AlertDescription::ProtocolVersion.into()]);
    assert_eq!(socket.rest(), "");

    for garbage in [&b"\x16GET k\r\n"[..], b"\x16\x03\x01\xff\xff", b"\x16\x03\x01\x00\x04\x63\x00\x00\x00"] {
        let mut socket = Socket::new(cluster.address(1));
        socket.send(garbage);
        socket.expect(FATAL_ALERT);
        assert_eq!(socket.rest().len(), 1, "only the reason of the alert follows");
    }

    // A ClientHello of 60,000 bytes, in records of one byte.
    let mut endless = Socket::new(cluster.address(1));
    let hello = [1, 0, 0xea, 0x60].into_iter().chain([0; 5000]);
    endless.try_send(&hello.flat_map(|byte| [0x16, 3, 1, 0, 1, byte]).collect::<Vec<_>>());
    assert_eq!(endless.rest(), "");

    served.send(b"SET k v\r\n");
    assert_eq!(served.line(), "+OK");
    assert_eq!(cluster.log(1).matches("the TLS handshake of a client at 127.0.0.1:").count(), 1);
    assert!(!cluster.log(1).contains("has not ended within"));
}

#[test]
fn a_node_without_a_secret_refuses_tls_and_logs_what_to_do() {
    let cluster = Cluster::start(1);
    let config = client_config(&SecretFile::generate());
    for _ in 0..3 {
        let error = Socket::tls_with(cluster.address(1), Arc::clone(&config), "localhost").unwrap_err();
        assert!(error.to_string().contains("InvalidContentType"), "{error}");
    }
    let advice = "this node has no TLS; connect without TLS, or start the node with --secret-file";
    wait_for_log(&cluster, advice);
    assert_eq!(cluster.log(1).matches(advice).count(), 1);
}

#[test]
fn unfinished_handshakes_delay_neither_other_clients_nor_the_stop() {
    let mut cluster = Cluster::start_secured(1);
    let config = client_config(cluster.secret_file());
    let hello = take_records(&mut ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap());
    let begin = |length| {
        let mut socket = Socket::new(cluster.address(1));
        socket.send(&hello[..length]);
        socket
    };
    let unfinished: Vec<Socket> = (1..=hello.len()).rev().step_by(3).map(begin).collect();
    let mut client = root(&cluster);
    client.send(b"SET k v\r\n");
    assert_eq!(client.line(), "+OK");
    let started = quorate_harness::millis();
    assert_eq!(cluster.stop(1), Some(0));
    assert!(quorate_harness::millis() - started < 5000, "the node must not wait for handshakes");
    assert_eq!(client.rest(), "");
    drop(unfinished);
}

#[test]
fn requests_are_served_however_their_records_are_divided_into_packets() {
    let cluster = Cluster::start_secured(1);
    let requests = format!("{}SET k v\r\nGET k\r\n", login(&cluster));
    for packet_bytes in [1, 7, usize::MAX] {
        let mut socket = Socket::new(cluster.address(1));
        let name = "localhost".try_into().unwrap();
        let mut session = ClientConnection::new(client_config(cluster.secret_file()), name).unwrap();
        let send =
            |socket: &mut Socket, bytes: &[u8]| bytes.chunks(packet_bytes).for_each(|it| socket.send(it));
        send(&mut socket, &take_records(&mut session));
        while session.is_handshaking() {
            assert!(session.read_tls(&mut socket.stream).unwrap() > 0);
            session.process_new_packets().unwrap();
        }
        // The end of the handshake, the requests and close_notify arrive together. TCP stays open.
        session.writer().write_all(requests.as_bytes()).unwrap();
        session.send_close_notify();
        send(&mut socket, &take_records(&mut session));
        socket.tls.0 = Some(Box::new(session));
        assert_eq!(socket.rest().lines().collect::<Vec<_>>(), ["+OK", "+OK", "v"], "{packet_bytes}");
    }
}

#[test]
fn a_client_that_closes_its_side_gets_its_replies_but_no_lock() {
    let cluster = Cluster::start_secured(1);
    let mut holder = cluster.root(1);
    assert!(!holder.ask("LOCK db").starts_with('-'));
    for sends_close_notify in [false, true] {
        let mut socket = root(&cluster);
        socket.send(b"SET k v\r\nLOCK db WAIT 600000\r\nPING\r\n");
        assert_eq!(socket.line(), "+OK");
        if sends_close_notify {
            session(&mut socket).send_close_notify();
            socket.send(b"");
        } else {
            socket.stream.shutdown(Shutdown::Write).unwrap();
        }
        assert_eq!(socket.rest(), "");
    }
    let mut socket = root(&cluster);
    socket.send(b"SET k w\r\nGET k\r\nSET k cut-off");
    socket.stream.shutdown(Shutdown::Write).unwrap();
    let rest = socket.rest();
    assert!(rest.starts_with("+OK\r\nw\r\n-ERR") && rest.lines().count() == 3, "{rest}");
    assert_eq!(holder.ask("GET k"), "w");
}

#[test]
fn a_changed_record_ends_the_connection_with_an_alert() {
    let cluster = Cluster::start_secured(1);
    let mut socket = root(&cluster);
    let mut record = encrypt(session(&mut socket), b"SET k v\r\n");
    record[6] ^= 1;
    socket.stream.write_all(&record).unwrap();
    let mut stream = rustls::Stream::new(&mut **socket.tls.0.as_mut().unwrap(), &mut socket.stream);
    let error = stream.read(&mut [0]).unwrap_err();
    assert!(error.to_string().contains("BadRecordMac"), "{error}");
    assert_eq!(cluster.root(1).ask("EXISTS k"), "0");
}

#[test]
fn large_values_and_long_pipelines_arrive_whole() {
    let cluster = Cluster::start_secured(1);
    let mut client = RespClient::tls(cluster.address(1), cluster.secret_file());
    assert_eq!(client.ask(login(&cluster).split_whitespace()).text(), "OK");
    // Sizes around those of a record, of a write and of a read.
    for size in [16_370, 16_384, 49_140, 49_152, 65_536, 4 << 20] {
        let value: Vec<u8> = (0..=250).cycle().take(size).collect();
        assert_eq!(client.ask([&b"SET"[..], b"k", &value]).text(), "OK");
        assert!(client.ask(["GET", "k"]) == Value::Bulk(value), "{size} bytes");
    }
    // The client reads nothing before it has sent all, which is more than the sockets hold.
    let words: Vec<String> = (0..10_000).map(|number| format!("{number:01000}")).collect();
    let replies = client.pipeline(words.iter().map(|word| ["ECHO", word]));
    assert!(replies.iter().map(Value::text).eq(words));
}

#[test]
fn a_client_that_reads_nothing_is_charged_and_may_update_its_keys() {
    let cluster = Cluster::start_secured(1);
    let mut socket = root(&cluster);
    let value = "v".repeat(1 << 20);
    socket.send(&encode(["SET", "big", &value]));
    assert_eq!(socket.line(), "+OK");
    socket.send(&encode(["GET", "big"]).repeat(12));
    let charged = || metric(&cluster, 1, "quorate_client_bytes");
    poll("a charge for the unread replies", || (charged() > 1 << 20).then_some(()));
    for _ in 0..300 {
        session(&mut socket).refresh_traffic_keys().unwrap();
        socket.send(b"PING\r\n");
    }
    assert_eq!(Client::tls(cluster.address(1), cluster.secret_file()).ask("PING"), "+PONG");
    (0..12).for_each(|_| socket.expect(format!("${}\r\n{value}\r\n", value.len()).as_bytes()));
    (0..300).for_each(|_| assert_eq!(socket.line(), "+PONG"));
    poll("the end of the charge", || (charged() == 0).then_some(()));
}
