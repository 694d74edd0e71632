//! Sends damaged TLS handshakes to both ports of a node. `QUORATE_HANDSHAKES` sets their number.

use quorate_harness::raw_connection::Socket;
use quorate_harness::rng::Rng;
use quorate_harness::tls::client_config;
use quorate_harness::{Client, Cluster};
use rustls::ClientConnection;

const RECORD_HEADER_BYTES: usize = 5;

/// Changes a few bytes of a message, divides it into records of any size, and may add further ones.
fn damaged(hello: &[u8], rng: &mut Rng) -> Vec<u8> {
    let mut message = hello[RECORD_HEADER_BYTES..].to_vec();
    for _ in 0..rng.below(4) {
        // Most of a hello is its key, and the fields with lengths are at its ends.
        let offset = rng.index(150);
        let at = rng.pick(&[offset, message.len() - 1 - offset]);
        message[at] = rng.draw().to_le_bytes()[0];
    }
    let mut records = Vec::new();
    let mut add = |kind: u8, payload: &[u8]| {
        let length = u16::try_from(payload.len()).expect("a short record").to_be_bytes();
        records.extend([&[kind, 3, 3], &length[..], payload].concat());
    };
    message.chunks(rng.pick(&[1, 7, 100, 2000])).for_each(|part| add(0x16, part));
    for _ in 0..rng.below(3) {
        add(rng.pick(&[0x14, 0x15, 0x16, 0x17]), &message[..rng.pick(&[0, 1, 2, 60])]);
    }
    if rng.chance(200) {
        records.truncate(1 + rng.index(records.len()));
    }
    records
}

#[test]
fn damaged_handshakes_end_only_their_own_connections() {
    let count = std::env::var("QUORATE_HANDSHAKES").map_or(300, |count| count.parse().unwrap());
    let cluster = Cluster::start_secured(1);
    let config = client_config(cluster.secret_file());
    let mut hello = Vec::new();
    ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap().write_tls(&mut hello).unwrap();
    let (mut rng, mut answered) = (Rng::new(1, 0), 0);
    for _ in 0..count {
        let mut socket = Socket::new(rng.pick(&[cluster.address(1), cluster.peer_address(1)]));
        socket.try_send(&damaged(&hello, &mut rng));
        let _ = socket.stream.shutdown(std::net::Shutdown::Write);
        answered += u64::from(socket.rest().starts_with('\u{16}'));
    }
    assert!((count / 10..count).contains(&answered), "{answered} of {count} got a hello");
    assert_eq!(Client::tls(cluster.address(1), cluster.secret_file()).ask("PING"), "+PONG");
}
