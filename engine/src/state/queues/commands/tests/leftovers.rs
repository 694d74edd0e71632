//! Tests that commands see complete results while later log entries still have work to do. No such
//! entry is applied here unless a test calls `finish`.

use super::*;
use crate::state::outcome::Outcome;
use crate::state::test_commands::text;

/// More messages than one command deletes or moves.
const MANY: usize = 1000;

pub(super) struct Shard {
    pub queues: Queues,
    pub ctx: Ctx,
}

impl Shard {
    pub(super) fn new() -> Self {
        let ctx = Ctx { at: LogPos { index: 0, offset: 1 }, time: 0, level: FeatureLevel::NEWEST };
        Self { queues: Queues::new(1), ctx }
    }

    /// A shard with `MANY` messages in the topic `t`, each of which has failed once.
    fn with_failed_messages() -> Self {
        let mut shard = Self::new();
        shard.repeat(MANY, "PUB t m");
        shard.send("FETCH t COUNT 1000 LEASE 1");
        shard.ctx.time += 10;
        shard.finish();
        shard
    }

    /// Returns the reply, which is empty if the command waits.
    pub(super) fn send(&mut self, line: &str) -> String {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
        let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for the shard") };
        self.ctx.at.index += 1;
        let mut out = Outcomes::new();
        self.queues.apply(&self.ctx, &Requester { conn: conn(1), request: 1, client: None }, op, &mut out);
        replies(out).concat()
    }

    pub(super) fn repeat(&mut self, count: usize, line: &str) {
        for n in 0..count {
            self.send(&line.replace('#', &n.to_string()));
        }
    }

    /// Restarts from a snapshot, and applies log entries without commands until no work is left.
    /// Returns their replies.
    pub(super) fn finish(&mut self) -> Vec<String> {
        self.queues = self.queues.reloaded();
        let mut out = Outcomes::new();
        while self.queues.view().next_deadline(CLOCK).is_some_and(|deadline| deadline <= self.ctx.time) {
            self.ctx.at.index += 1;
            self.queues.expire(&self.ctx, CLOCK, |_| true, &mut WorkBudget::of_entry(0, 0), &mut out);
        }
        self.queues.check();
        replies(out)
    }
}

fn replies(out: Outcomes) -> Vec<String> {
    let reply = |outcome| {
        if let Outcome::Reply { reply, .. } = outcome { Some(text(&reply)) } else { None }
    };
    out.into_iter().filter_map(reply).collect()
}

#[test]
fn commands_on_related_topics_take_effect_one_after_another() {
    for (lines, expected) in [
        (["REDRIVE t.dlq", "QDEL t.dlq", "QDEL t"], ["+OK", "1000", "0", "1000"]),
        (["REDRIVE t.dlq", "PURGE t", "PURGE t.dlq"], ["+OK", "1000", "1000", "0"]),
        (["PURGE t", "QSET t MAXDELIVER 5", "PURGE t.dlq"], ["+OK", "0", "+OK", "1000"]),
        (["QSET t DLQ other", "GROUPDEL t default", "PURGE t.dlq"], ["+OK", "+OK", "1", "1000"]),
    ] {
        let mut shard = Shard::with_failed_messages();
        for line in ["QSET t MAXDELIVER 1"].iter().chain(&lines) {
            assert_eq!(shard.send(line), "", "{line} waits");
        }
        shard.send("PUB unrelated m");
        assert_eq!(shard.send("PURGE unrelated"), "1");
        assert_eq!(shard.finish(), expected, "{lines:?}");
    }
}

#[test]
fn a_deletion_of_the_origin_waits_for_redrive_from_any_topic() {
    let mut shard = Shard::with_failed_messages();
    shard.send("QSET t MAXDELIVER 1 DLQ failed");
    shard.finish();
    shard.send("QSET t DLQ elsewhere");
    assert_eq!([shard.send("REDRIVE failed"), shard.send("QDEL t")], ["", ""]);
    assert_eq!(shard.finish(), ["1000", "1000"]);
}

#[test]
fn a_deletion_waits_for_a_redrive_of_the_first_level() {
    let mut shard = Shard::with_failed_messages();
    shard.send("QSET t MAXDELIVER 1");
    shard.finish();
    shard.ctx.level = FeatureLevel::FIRST;
    assert_eq!(shard.send("REDRIVE t.dlq"), "1000");
    shard.ctx.level = FeatureLevel::NEWEST;
    assert_eq!(shard.send("QDEL t.dlq"), "");
    assert_eq!(shard.finish(), ["0"]);
    assert_eq!(shard.send("QDEL t"), "1000");
}

#[test]
fn groupdel_replies_when_the_topic_has_room_again() {
    let mut shard = Shard::new();
    shard.send("QSET t MAXLEN 1001");
    shard.send("GROUPADD t unused");
    shard.repeat(MANY, "PUB t m");
    shard.send("GROUPDEL t default");
    shard.finish();
    shard.send("GROUPADD t new");
    shard.send("PUB t last");
    assert_eq!([shard.send("GROUPDEL t unused"), shard.send("GROUPADD t late FROM START")], ["", ""]);
    assert_eq!(shard.finish(), ["1", "+OK"]);
    assert_eq!(shard.send("FETCH t GROUP late COUNT 9").lines().count(), 1);
    assert_eq!(shard.send("PURGE t"), "1");
}

#[test]
fn a_deleted_topic_does_not_exist_while_its_messages_are_removed() {
    let mut shard = Shard::new();
    shard.repeat(MANY, "PUB t m ID #");
    assert_eq!(shard.send("QDEL t"), "1000");
    assert_eq!([shard.send("QINFO t"), shard.send("GROUPDEL t default")], ["(nil)", "0"]);
    assert_eq!(shard.send("QLIST"), Shard::new().send("QLIST"));
    shard.send("PUB t m ID 7");
    assert!(shard.send("QINFO t").contains("messages: 1\nexpired: 0\nids: 1\n"));
    shard.finish();
}

#[test]
fn purged_messages_count_towards_no_limit() {
    let mut shard = Shard::new();
    shard.ctx.level = FeatureLevel(3);
    shard.repeat(20_100, "PUB t m PRIORITY 5");
    shard.queues.limits.items = 20_050;
    let refusal = shard.send("GROUPADD t late FROM START");
    assert!(refusal.starts_with("-ERR") && refusal.contains("more than 20000 messages"), "{refusal}");
    assert_eq!(shard.send("PURGE t"), "20100");
    assert!(shard.send("PUB other m").parse::<u64>().is_ok());
    assert_eq!(shard.send("GROUPADD t late FROM START"), "+OK");
}

#[test]
fn a_unique_message_does_not_wait_for_a_purged_or_expired_one() {
    for is_purged in [true, false] {
        let mut shard = Shard::new();
        shard.repeat(MANY, "PUB t old UNIQUE # TTL 5");
        if is_purged {
            shard.send("PURGE t");
        } else {
            shard.ctx.time += 10;
        }
        let id = shard.send("PUB t new UNIQUE 999 PRIORITY 9");
        assert_eq!(shard.send("FETCH t"), format!("1) {id} 1 new"));
        shard.finish();
    }
}

#[test]
fn no_delivery_of_an_aborted_connection_fails_in_a_later_log_entry() {
    let mut shard = Shard::new();
    shard.send("QSET t MAXDELIVER 1");
    shard.repeat(MANY, "PUB t m");
    shard.send("FETCH t COUNT 1000 LEASE 5");
    shard.queues.close(&shard.ctx, conn(1), EndedBy::Node, &mut Outcomes::new());
    shard.ctx.time += 10;
    shard.finish();
    assert_eq!(shard.send("PURGE t"), "1000");
    assert!(!shard.queues.disconnects.is_aborted(conn(1)));
}
