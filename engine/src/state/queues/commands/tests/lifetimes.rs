//! Tests that a message lives as long as each PUB that it stands for has asked.

use super::*;

/// Sends the PUBs, 100 ms apart. Checks that they have one message, and that it lives for
/// `expected_ms` after the first of them; `None` stands for ever.
fn check_lifetime(options: &[&str], expected_ms: Option<u64>) {
    let mut q = queues();
    q.send(1, "GROUPADD t audit");
    let mut ids = BTreeSet::new();
    for options in options {
        ids.insert(q.send(1, &format!("PUB t m {options}")));
        q.advance(100);
    }
    assert_eq!(ids.len(), 1, "{options:?}");
    for _ in options.len() as u64 + 1..expected_ms.unwrap_or(20_000) / 100 {
        q.advance(100);
    }
    assert_eq!(field(&mut q, "t", "messages"), "1", "{options:?}");
    // A delay ends a millisecond late.
    q.advance(101);
    assert_eq!(field(&mut q, "t", "messages"), if expected_ms.is_some() { "0" } else { "1" }, "{options:?}");
    assert_eq!(q.state.rows(TableId::LongerTtls), 0);
}

#[test]
fn a_unique_message_lives_as_long_as_each_of_its_publications() {
    check_lifetime(&["UNIQUE u TTL 500", "UNIQUE u"], None);
    check_lifetime(&["UNIQUE u", "UNIQUE u TTL 500"], None);
    check_lifetime(&["UNIQUE u TTL 500", "UNIQUE u", "UNIQUE u TTL 100"], None);
    check_lifetime(&["UNIQUE u TTL 500", "UNIQUE u TTL 500"], Some(600));
    check_lifetime(&["UNIQUE u TTL 500", "UNIQUE u TTL 100"], Some(500));
    check_lifetime(&["UNIQUE u TTL 500", "UNIQUE u TTL 500 DELAY 1000"], Some(1600));
    check_lifetime(&["UNIQUE u TTL 500", &format!("UNIQUE u TTL 500 AT {}", CLOCK + 3000)], Some(2500));
}

#[test]
fn the_longest_ttl_starts_when_a_delayed_message_is_ready() {
    check_lifetime(&["UNIQUE u TTL 500 DELAY 1000", "UNIQUE u"], None);
    check_lifetime(&["UNIQUE u TTL 500 DELAY 1000", "UNIQUE u TTL 800", "UNIQUE u TTL 100"], Some(1800));
    check_lifetime(&["UNIQUE u TTL 500 DELAY 1000", "UNIQUE u TTL 500 DELAY 1000"], Some(1600));
}

#[test]
fn a_repeated_id_extends_the_life_only_with_a_longer_ttl() {
    check_lifetime(&["ID i TTL 500", "ID i TTL 500"], Some(500));
    check_lifetime(&["ID i TTL 500", "ID i TTL 900"], Some(1000));
    check_lifetime(&["ID i TTL 500", "ID i"], None);
}

#[test]
fn a_message_that_waits_for_an_earlier_one_keeps_its_longer_ttl() {
    let mut q = queues();
    let first = q.send(1, "PUB t a UNIQUE u");
    fetched(&mut q, 1, "t");
    let second = q.send(1, "PUB t b UNIQUE u TTL 500");
    assert_eq!(q.send(1, "PUB t c UNIQUE u"), second);
    q.send(1, &format!("ACK t {first}"));
    q.advance(10_000);
    assert_eq!(fetched(&mut q, 1, "t"), format!("{second} 1 b"));
}
