//! Handshakes in memory, between the settings of nodes and clients.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS12;
use rustls::{CertificateError, ClientConnection, Connection, HandshakeKind, ServerConnection};

use super::*;

const UNKNOWN_ISSUER: rustls::Error = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);

/// Returns the first error of either side, or the kind of the handshake.
fn handshake(
    server: &ServerConfig,
    client: &ClientConfig,
    name: &str,
) -> Result<HandshakeKind, rustls::Error> {
    let name = name.to_owned().try_into().unwrap();
    let mut from = Connection::from(ClientConnection::new(client.clone().into(), name)?);
    let mut to = Connection::from(ServerConnection::new(server.clone().into())?);
    while from.wants_write() {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets()?;
        }
        std::mem::swap(&mut from, &mut to);
    }
    assert!(!from.is_handshaking() && !to.is_handshaking());
    assert!(
        to.negotiated_key_exchange_group().is_some_and(|group| group.name().post_quantum_secure())
            || to.protocol_version() == Some(TLS12.version)
    );
    Ok(from.handshake_kind().unwrap())
}

/// A secret with one line for each of these digits.
fn secret(lines: &str) -> Secret {
    Secret::parse(&lines.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect::<String>())
        .unwrap()
}

fn accept(lines: &str) -> ServerConfig {
    peer_configs(&secret(lines)).unwrap().0
}

fn dial(lines: &str) -> ClientConfig {
    peer_configs(&secret(lines)).unwrap().1
}

fn client(lines: &str) -> ClientConfig {
    trusting(Trust::Secret(&secret(lines))).unwrap()
}

fn client_port(lines: &str) -> ServerConfig {
    client_port_config(&secret(lines), &["DB.example.com".into(), "[fd00::1]".into()], None).unwrap()
}

#[test]
fn nodes_in_neighbouring_steps_of_a_rotation_accept_each_other() {
    for steps in ["1", "12", "21", "2"].windows(2) {
        for (one, other) in [(steps[0], steps[1]), (steps[1], steps[0])] {
            assert_eq!(handshake(&accept(one), &dial(other), PEER_NAME), Ok(HandshakeKind::Full));
            assert_eq!(handshake(&client_port(one), &client(other), ROOT_NAME), Ok(HandshakeKind::Full));
        }
    }
}

#[test]
fn each_side_refuses_a_node_that_signs_with_another_secret() {
    assert_eq!(handshake(&accept("21"), &dial("1"), PEER_NAME), Err(UNKNOWN_ISSUER));
    assert_eq!(handshake(&accept("1"), &dial("21"), PEER_NAME), Err(UNKNOWN_ISSUER));
    assert_eq!(handshake(&client_port("21"), &client("1"), ROOT_NAME), Err(UNKNOWN_ISSUER));
}

#[test]
fn a_node_without_a_certificate_is_refused() {
    let mut anonymous = dial("1");
    anonymous.client_auth_cert_resolver = client("1").client_auth_cert_resolver;
    assert_eq!(handshake(&accept("1"), &anonymous, PEER_NAME), Err(rustls::Error::NoCertificatesPresented));
}

#[test]
fn the_certificates_of_one_ca_do_not_pass_for_the_other() {
    let of_client_ca = secret("1").signer(Audience::Clients).issue(vec![PEER_NAME.into()]).unwrap();
    let of_client_ca = Arc::new(SingleCertAndKey::from(of_client_ca));
    let (mut wrong_accept, mut wrong_dial) = (accept("1"), dial("1"));
    wrong_accept.cert_resolver = of_client_ca.clone();
    wrong_dial.client_auth_cert_resolver = of_client_ca;
    assert_eq!(handshake(&wrong_accept, &dial("1"), PEER_NAME), Err(UNKNOWN_ISSUER));
    let refusal = handshake(&accept("1"), &wrong_dial, PEER_NAME);
    assert!(matches!(refusal, Err(rustls::Error::InvalidCertificate(_))), "{refusal:?}");
    assert_eq!(handshake(&accept("1"), &client("1"), PEER_NAME), Err(UNKNOWN_ISSUER));
}

#[test]
fn only_the_client_port_speaks_tls_1_2() {
    let old_client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS12])
        .unwrap()
        .with_root_certificates(derived_roots(&secret("1"), Audience::Clients).unwrap())
        .with_no_client_auth();
    assert_eq!(handshake(&client_port("1"), &old_client, "localhost"), Ok(HandshakeKind::Full));
    let refusal = handshake(&accept("1"), &old_client, PEER_NAME);
    assert!(matches!(refusal, Err(rustls::Error::PeerIncompatible(_))), "{refusal:?}");
}

#[test]
fn no_clock_splits_a_cluster() {
    #[derive(Debug)]
    struct Years(u64);
    impl TimeProvider for Years {
        fn current_time(&self) -> Option<UnixTime> {
            Some(UnixTime::since_unix_epoch(Duration::from_secs(self.0 * 365 * 86_400)))
        }
    }
    for (one, other) in [(0, 8000), (8000, 0)] {
        let (mut accept, mut dial) = (accept("1"), dial("1"));
        (accept.time_provider, dial.time_provider) = (Arc::new(Years(one)), Arc::new(Years(other)));
        assert_eq!(handshake(&accept, &dial, PEER_NAME), Ok(HandshakeKind::Full));
    }
}

#[test]
fn no_session_is_resumed() {
    for (server, mut client, name) in
        [(accept("1"), dial("1"), PEER_NAME), (client_port("1"), client("1"), ROOT_NAME)]
    {
        client.resumption = Resumption::default();
        for _ in 0..2 {
            assert_eq!(handshake(&server, &client, name), Ok(HandshakeKind::Full));
        }
    }
}

#[test]
fn the_derived_certificate_has_the_given_names_and_those_of_loopback() {
    let (server, client) = (client_port("1"), client("1"));
    for name in ["db.example.com", "fd00::1", "localhost", "127.0.0.1", "::1", ROOT_NAME] {
        assert_eq!(handshake(&server, &client, name), Ok(HandshakeKind::Full), "{name}");
    }
    for name in ["example.com", "10.0.0.1", PEER_NAME] {
        let refusal = handshake(&server, &client, name).unwrap_err().to_string();
        assert!(refusal.contains("not valid for name"), "{refusal}");
    }
}

#[test]
fn an_own_certificate_serves_everyone_but_root() {
    let own =
        secret("2").signer(Audience::Clients).issue(vec!["localhost".into(), "10.0.0.1".into()]).unwrap();
    let server = client_port_config(&secret("1"), &[], Some(OwnCertificate(own.into()))).unwrap();
    // A client sends no server name for an IP address.
    for name in ["localhost", "10.0.0.1"] {
        assert_eq!(handshake(&server, &client("2"), name), Ok(HandshakeKind::Full));
        assert_eq!(handshake(&server, &client("1"), name), Err(UNKNOWN_ISSUER));
    }
    assert_eq!(handshake(&server, &client("1"), ROOT_NAME), Ok(HandshakeKind::Full));
}
