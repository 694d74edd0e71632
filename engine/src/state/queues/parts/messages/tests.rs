//! Tests `Messages` alone.

use super::*;
use crate::state::tables::Tables;
use crate::state::test_commands::ctx_at;

const TOPIC: TopicNumber = 1;

fn with_messages(options: &[Option<MessageOptions>]) -> Messages {
    let mut messages = Messages::default();
    messages.add_topic(TOPIC, 0);
    for (id, options) in (1..).zip(options) {
        let message = Message { topic: TOPIC, options: options.clone().map(Box::new), body: "m".into() };
        messages.add(&ctx_at(id, 1000), id, message, |_, _| false);
    }
    messages
}

fn with_ttl(ttl: u64) -> Option<MessageOptions> {
    Some(MessageOptions { ttl: Some(ttl), ..MessageOptions::default() })
}

#[test]
fn a_removed_message_leaves_nothing_but_its_time() {
    let keyed =
        MessageOptions { key: Some("k".into()), unique: Some("u".into()), ..MessageOptions::default() };
    let mut messages = with_messages(&[with_ttl(50), Some(keyed)]);
    messages.start_ttl(&ctx_at(1, 1000), 1);
    assert_eq!(messages.remove(TOPIC, 1), (true, None));
    assert_eq!(messages.remove(TOPIC, 2), (false, Some("u".into())));
    assert!(messages.has_indexes_of(&with_messages(&[])));
    assert_eq!((messages.digest(), messages.time_of(2)), (messages.times.digest(), Some(1000)));
}

#[test]
fn a_ttl_starts_once_and_at_level_4_has_no_deadline_during_a_lease() {
    let mut messages = with_messages(&[with_ttl(50)]);
    assert_eq!(messages.ttls().first_deadline(), None);
    let level = quorate_protocol::feature_level::FeatureLevel(4);
    messages.start_ttl(&Ctx { level, ..ctx_at(1, 1000) }, 1);
    messages.start_ttl(&ctx_at(1, 2000), 1);
    messages.count_leases(1, |leases| leases + 1);
    assert_eq!(messages.ttls().first_deadline(), None);
    messages.count_leases(1, |leases| leases - 1);
    assert_eq!(messages.ttls().first_deadline(), Some((1050, 1)));
    messages.cancel_ttl(1);
    assert_eq!(messages.ttls().end(1), Some(NEVER));
}

#[test]
fn purged_messages_are_stored_but_do_not_count() {
    let mut messages = with_messages(&[None, None]);
    messages.purge(TOPIC, 2);
    messages
        .add(&ctx_at(3, 1000), 3, Message { topic: TOPIC, options: None, body: "m".into() }, |_, _| false);
    messages.remove(TOPIC, 1);
    assert_eq!((messages.backlog(TOPIC).len(), messages.backlog(TOPIC).stored()), (1, 2));
}

#[test]
fn a_snapshot_with_a_repeated_message_or_without_its_topic_is_refused() {
    let mut messages = with_messages(&[None]);
    let message = |topic| Message { topic, options: None, body: "m".into() };
    assert!(messages.load(1, message(TOPIC)).is_err() && messages.load(2, message(9)).is_err());
    assert!(messages.load(2, message(TOPIC)).is_ok_and(|loaded| loaded.is_main));
}
