//! Tests the rules of queues, with fixed and random commands.

mod backfill;
mod cluster_faults;
mod deletions;
mod files;
mod groups;
mod history;
mod jobs;
mod leftovers;
mod lifetimes;
mod limits;
mod long_work;
mod names;
mod order;
mod random_tenants;
mod statistics;
mod steps;
mod stored_levels;
mod subscriptions;
mod tenants;
mod waiting_parents;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ConnId, LogPos, NodeId, SessionId, ShardId};
use quorate_protocol::limits::{DEDUPE_WINDOW, FETCH_BYTES_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::*;
use crate::state::outcome::{Ctx, EndedBy, Outcomes, Requester, push_reply};
use crate::state::queues::JobAction;
use crate::state::queues::types::{DeliveryKey, MessageState, TopicNumber};
use crate::state::read_context::ReadContext;
use crate::state::table_id::TableId;
use crate::state::test_commands::{Random, Script, StateMachine, conn, copy_rows};
use crate::state::work_budget::WorkBudget;

/// Shard time 0 corresponds to this wall-clock time, in milliseconds since 1970.
const CLOCK: i64 = 1_000_000;

impl StateMachine for Queues {
    fn expire(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        self.set_counting(true);
        Queues::expire(self, ctx, CLOCK, |_| true, &mut WorkBudget::endless(), out);
    }

    fn apply(&mut self, ctx: &Ctx, requester: &Requester, op: Op, out: &mut Outcomes) {
        match op {
            Op::Pub(op) => self.publish(ctx, requester, *op, CLOCK, out),
            Op::Fetch(op) => self.fetch(ctx, requester, op, out),
            Op::Ack(op) => self.ack(ctx, requester, op, out),
            Op::Nack(op) => self.nack(ctx, requester, *op, out),
            Op::RemoveJobs(op) => self.change_jobs(ctx, requester, &op, JobAction::Remove, out),
            Op::RetryJobs(op) => self.change_jobs(ctx, requester, &op, JobAction::Retry, out),
            Op::Step(op) => self.step(ctx, requester, &op, out),
            Op::Signal(op) => self.signal(ctx, requester, &op, CLOCK, out),
            Op::AddToInbox(op) => self.add_to_inbox(ctx, requester, &op, out),
            Op::AwaitEntries(op) => self.await_entries(ctx, requester, &op, CLOCK, out),
            Op::Spawn(op) => self.spawn(ctx, requester, *op, out),
            Op::ListEntries(op) => {
                push_reply(out, *requester, self.view().list_entries(&ReadContext::at(ctx.time), CLOCK, &op))
            }
            Op::Pause(op) => self.set_paused(ctx, requester, &op, true, out),
            Op::Resume(op) => self.set_paused(ctx, requester, &op, false, out),
            Op::GetJob(op) => {
                push_reply(out, *requester, self.view().get_job(&ReadContext::at(ctx.time), CLOCK, &op))
            }
            Op::JobsPage(op) => push_reply(
                out,
                *requester,
                self.view().jobs_page(&ReadContext::at(ctx.time), ctx.level, CLOCK, &op),
            ),
            Op::FindName(op) => push_reply(out, *requester, self.view().find_name(&op)),
            Op::ListEvents(op) => push_reply(
                out,
                *requester,
                self.view().events_page(&ReadContext::at(ctx.time), ctx.level, &op),
            ),
            Op::Extend(op) => self.extend(ctx, requester, &op, out),
            Op::Sub(op) => self.sub(ctx, requester, op, out),
            Op::Unsub(op) => self.unsub(ctx, requester, &op, out),
            Op::Serve(op) => self.serve(ctx, requester, &op, out),
            Op::QInfo(topic) => {
                push_reply(out, *requester, self.view().info(&ReadContext::at(ctx.time), &topic))
            }
            Op::TopicStats(op) => {
                push_reply(out, *requester, self.view().stats(&ReadContext::at(ctx.time), &op))
            }
            Op::ListLeases(op) => {
                push_reply(out, *requester, self.view().leases(&ReadContext::at(ctx.time), &op))
            }
            Op::ListTopics(op) => push_reply(out, *requester, self.view().list(ctx.level, &op)),
            Op::ListTenants(op) => {
                push_reply(out, *requester, self.view().list_tenants(&ReadContext::at(ctx.time), &op))
            }
            Op::Peek(op) => push_reply(out, *requester, self.view().peek(&op)),
            op => self.apply_to_topic(ctx, requester, op, out),
        }
    }

    fn close(&mut self, ctx: &Ctx, conn: ConnId, out: &mut Outcomes) {
        Queues::close(self, ctx, conn, EndedBy::Client, out);
    }

    fn end_session(&mut self, ctx: &Ctx, node: NodeId, session: SessionId, out: &mut Outcomes) {
        Queues::end_session(self, ctx, node, session, out);
    }

    fn check(&mut self) {
        self.check_indexes();
        self.check_summaries();
        assert_eq!(self.dispatch.next_group(), None);
        for group in
            self.messages.backlogs().flat_map(|(topic, _)| self.topics.live_and_deleted_groups(topic))
        {
            let fetchers = self
                .consumers
                .waiters()
                .of_group(group)
                .map(|at| self.consumers.waiters().get(at).requester.conn);
            let mut consumers =
                fetchers.chain(self.consumers.subscriptions().with_credit(group).map(|rank| rank.conn));
            let new = self.view().next_new(group);
            assert!(
                consumers.all(|conn| self
                    .deliveries
                    .of(group)
                    .next(new, self.deliveries.accepts(conn, group))
                    .is_none())
                    || self.topics.group(group).is_interrupted
                    || self.view().is_backfilling(group)
                    || self.view().is_throttled(group),
                "no message is ready while a consumer waits"
            );
        }
        if self.topics.deleted_groups(0..=TopicNumber::MAX).next().is_none() && !self.topic_work.has_sweeps()
        {
            let is_needed = |id: &u64| {
                let topic = self.messages.get(*id).unwrap().topic;
                self.history.contains(topic)
                    || self
                        .topics
                        .groups_of(topic)
                        .iter()
                        .any(|group| self.view().is_unsettled(DeliveryKey { group: *group, id: *id }))
            };
            assert!(self.store().ids().iter().all(is_needed), "every stored message is needed");
        }
    }
}

impl Queues {
    fn check_indexes(&mut self) {
        self.take_deferred_drops(&mut DeferredDrop::default());
        for group in self.topics.deleted_groups(0..=TopicNumber::MAX) {
            self.deliveries.clear_tenant_throttles(group);
        }
        let copy = self.reloaded();
        assert_eq!(copy.digest(), self.digest());
        let indexes_match = [
            copy.topics == self.topics,
            copy.messages.has_indexes_of(&self.messages),
            copy.deliveries == self.deliveries,
            copy.consumers == self.consumers,
            copy.publisher_ids == self.publisher_ids,
            copy.throttles == self.throttles,
            copy.tenants == self.tenants,
            copy.history == self.history,
        ];
        assert_eq!(indexes_match, [true; 8], "the indexes match the rows");
    }

    /// Loads the state from the rows that a snapshot would contain.
    fn reloaded(&mut self) -> Self {
        let mut copy = self.reloaded_without_indexes();
        while !copy.finish_load(&mut 1) {}
        copy
    }

    fn reloaded_without_indexes(&mut self) -> Self {
        let mut copy = Self::new(1);
        copy.set_bug(self.bug);
        copy_rows(self, &mut copy);
        for chunk in self.store().chunks() {
            copy.load_chunk(chunk).expect("the chunk is intact");
        }
        copy
    }

    fn rows(&mut self, table: TableId) -> usize {
        self.table(table).unwrap().count()
    }

    fn stored(&self, topic: &'static str) -> usize {
        self.topics.number(&topic.into()).map_or(0, |topic| self.messages.backlog(topic).stored())
    }
}

fn queues() -> Script<Queues> {
    Script::new(Queues::new(1))
}

/// Sends FETCH, and returns the only message as `id attempt body`, or `(nil)` if there is none.
fn fetched(q: &mut Script<Queues>, client: u64, topic: &str) -> String {
    let reply = q.send(client, &format!("FETCH {topic}"));
    reply.strip_prefix("1) ").unwrap_or(&reply).to_string()
}

/// Sends QINFO, and returns one field of the reply.
fn field(q: &mut Script<Queues>, topic: &str, name: &str) -> String {
    let info = q.send(99, &format!("QINFO {topic}"));
    let line = info.lines().find_map(|line| line.trim().split_once(&format!("{name}: ")));
    line.map_or_else(|| info.clone(), |(_, value)| value.to_string())
}

#[test]
fn transcripts() {
    crate::state::transcript::check::<Queues>("queues");
}

#[test]
fn messages_are_delivered_in_order_until_they_are_acknowledged() {
    let mut q = queues();
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
    let ids: Vec<String> =
        ["a", "b", "c"].iter().map(|body| q.send(1, &format!("PUB jobs {body}"))).collect();
    assert_eq!(q.send(2, "FETCH jobs COUNT 2"), format!("1) {} 1 a\n2) {} 1 b", ids[0], ids[1]));
    assert_eq!(q.send(3, "FETCH jobs COUNT 9"), format!("1) {} 1 c", ids[2]));
    assert_eq!(
        q.send(9, &format!("ACK jobs {} {} 12345", ids[0], ids[1])),
        "2",
        "any connection can acknowledge"
    );
    assert_eq!(q.send(9, &format!("ACK jobs {}", ids[0])), "0", "the message was removed");
    assert_eq!(q.send(9, &format!("ACK jobs {}", ids[2])), "1");
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)", "an empty topic is removed");
    assert_eq!(q.state.digest(), {
        let mut fresh = Queues::new(1);
        fresh.counters.init_salt(q.state.counters.salt().unwrap());
        fresh.clock_changes.note(crate::shard_time::over_at(q.ctx.time), CLOCK);
        for _ in 0..2 {
            fresh.counters.next_number();
        }
        fresh.digest().wrapping_add(q.state.table(TableId::MessageTimes).unwrap().digest())
    });
}

#[test]
fn a_publisher_id_refers_to_one_message_until_its_window_ends() {
    let mut q = queues();
    let first = q.send(1, "PUB jobs a ID x");
    assert_eq!(q.send(2, "PUB jobs other ID x"), first);
    assert_ne!(q.send(2, "PUB elsewhere a ID x"), first, "IDs are separate for each topic");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{first} 1 a"));
    assert_eq!(q.send(1, &format!("ACK jobs {first}")), "1");
    assert_eq!(q.send(1, "PUB jobs a ID x"), first, "the ID is still stored after the ACK");
    q.advance(DEDUPE_WINDOW - 1);
    assert_eq!(q.send(1, "PUB jobs a ID x"), first, "each repetition renews the window");
    q.advance(DEDUPE_WINDOW - 1);
    assert_eq!(q.send(1, "PUB jobs a ID x"), first);
    q.advance(DEDUPE_WINDOW);
    assert_ne!(q.send(1, "PUB jobs a ID x"), first);
    assert_eq!(q.send(1, "QSET jobs DEDUP 10"), "+OK");
    let second = q.send(1, "PUB jobs a ID y");
    q.advance(10);
    assert_ne!(q.send(1, "PUB jobs a ID y"), second);
}

#[test]
fn a_delayed_or_rejected_message_is_delivered_later() {
    let mut q = queues();
    let a = q.send(1, "PUB jobs a DELAY 100");
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
    q.advance(100);
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 1 a"));
    assert!(q.send(2, &format!("NACK jobs {a}")).starts_with("-ERR another connection"));
    assert_eq!(q.send(2, &format!("NACK jobs {a}@7")), "0");
    assert_eq!(q.send(2, &format!("NACK jobs {a}@1")), "1");
    assert_eq!(q.send(1, &format!("NACK jobs {a}")), "0", "no consumer has the message");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 2 a"));
    assert_eq!(q.send(1, &format!("NACK jobs {a} DELAY 70")), "1");
    q.advance(69);
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
    q.advance(1);
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 3 a"));
    q.send(1, &format!("ACK jobs {a}"));
    let late = q.send(1, &format!("PUB jobs late AT {}", CLOCK + 10_000));
    q.advance(10_000 - 1170 - 1);
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
    q.advance(1);
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{late} 1 late"));
}

#[test]
fn only_failures_count_towards_maxdeliver() {
    let mut q = queues();
    assert_eq!(q.send(1, "QSET jobs MAXDELIVER 2 LEASE 10"), "+OK");
    let a = q.send(1, "PUB jobs a");
    for attempt in 1..=4 {
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} {attempt} a"));
        assert_eq!(q.send(1, &format!("NACK jobs {a} KEEP")), "1", "KEEP is no failure");
    }
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 5 a"));
    q.advance(10);
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 6 a"));
    assert_eq!(q.send(1, &format!("NACK jobs {a}")), "1");
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
    assert!(q.send(1, "PEEK jobs.dlq").contains("failures: 2"));
    let letter = fetched(&mut q, 1, "jobs.dlq");
    let id = letter.strip_suffix(" 1 a").expect("the dead letter has a new ID").to_string();
    assert_ne!(id, a);
    for _ in 0..20 {
        assert_eq!(q.send(1, &format!("NACK jobs.dlq {id}")), "1");
        assert!(
            fetched(&mut q, 1, "jobs.dlq").starts_with(&id),
            "dead letters stay until they are acknowledged"
        );
    }
    assert!(q.send(1, &format!("NACK jobs.dlq {id} DEAD")).starts_with("-ERR"));
    assert_eq!(q.send(1, &format!("ACK jobs.dlq {id}")), "1");
    assert_eq!(field(&mut q, "jobs", "maxdeliver"), "2", "an empty topic with settings is not removed");
    assert_eq!(q.send(1, "QSET jobs MAXDELIVER 16 LEASE 30000"), "+OK");
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)", "an empty topic with default settings is removed");
}

#[test]
fn a_lower_maxdeliver_takes_effect_at_once() {
    let mut q = queues();
    let a = q.send(1, "PUB jobs a KEY k");
    for _ in 0..3 {
        fetched(&mut q, 1, "jobs");
        q.send(1, &format!("NACK jobs {a} DELAY 0"));
    }
    assert_eq!(q.send(1, "QSET jobs MAXDELIVER 3"), "+OK");
    let letter = q.send(1, "PEEK jobs.dlq");
    for field in ["topic: jobs", "failures: 3", "key: k"] {
        assert!(letter.contains(field), "{letter}");
    }
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
}

#[test]
fn backoff_delays_the_next_attempts() {
    let mut q = queues();
    assert_eq!(q.send(1, "QSET jobs BACKOFF 10 20 LEASE 5"), "+OK");
    let a = q.send(1, "PUB jobs a");
    for (attempt, delay) in [(1, 10), (2, 20), (3, 20)] {
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} {attempt} a"));
        assert_eq!(q.send(1, &format!("NACK jobs {a}")), "1");
        q.advance(delay - 1);
        assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
        q.advance(1);
    }
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 4 a"));
    assert_eq!(q.send(1, &format!("NACK jobs {a} DELAY 0")), "1");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 5 a"), "NACK DELAY replaces BACKOFF");
}

#[test]
fn a_silent_subscriber_gets_nothing_until_it_answers() {
    let mut q = queues();
    assert_eq!(q.send(1, "SUB jobs PREFETCH 2 LEASE 100"), "+OK");
    let ids: Vec<String> = (0..4).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    assert_eq!(q.take_output().len(), 2);
    for _ in 0..20 {
        q.advance(100);
    }
    assert_eq!(q.take_output(), [""; 0], "each message had one attempt");
    assert_eq!(field(&mut q, "jobs", "ready"), "4");
    assert_eq!(q.send(1, &format!("ACK jobs {}@1", ids[0])), "1", "a late ACK counts");
    assert_eq!(q.send(1, "SUB jobs PREFETCH 2 LEASE 100"), "+OK");
    assert_eq!(q.take_output(), [""; 0], "the second delivery is still unanswered");
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{} 2 m1", ids[1]));
    assert_eq!(q.send(1, &format!("ACK jobs {}@1", ids[1])), "0");
    let served = |n: usize| format!("push 1: {} 1 m{n}", ids[n]);
    assert_eq!(q.take_output(), [served(2), served(3)], "a stale ACK is an answer");
}

#[test]
fn delays_end_in_time_while_a_long_topic_is_purged() {
    let mut q = queues();
    for _ in 0..2000 {
        q.send_unchecked(9, "PUB long m");
    }
    let id = q.send(9, "PUB other m DELAY 100");
    assert_eq!(q.send(1, "SUB other"), "+OK");
    q.event(|queues, ctx, out| {
        queues.purge(ctx, &Requester { conn: conn(9), request: 0, client: None }, &"long".into(), out);
        let later = Ctx { time: ctx.time + 101, ..*ctx };
        queues.expire(&later, CLOCK, |_| true, &mut WorkBudget::of_entry(0, 0), out);
        assert!(queues.store().len() > 1000, "most purged messages are still stored");
    });
    assert!(q.take_output().contains(&format!("push 1: {id} 1 m")));
}

#[test]
fn a_purged_message_does_not_become_a_dead_letter() {
    let mut q = queues();
    assert_eq!(q.send(9, "QSET jobs MAXDELIVER 1"), "+OK");
    for _ in 0..200 {
        q.send(9, "PUB jobs m");
    }
    q.send(1, "FETCH jobs COUNT 200");
    assert_eq!(q.send(9, "PURGE jobs"), "200");
    q.event(|queues, ctx, out| queues.close(ctx, conn(1), EndedBy::Client, out));
    assert_eq!(q.send(9, "FETCH jobs.dlq"), "(nil)");
}

#[test]
fn a_publisher_id_is_stored_even_if_the_unique_text_is_a_duplicate() {
    let mut q = queues();
    let id = q.send(9, "PUB jobs m UNIQUE u");
    assert_eq!(q.send(9, "PUB jobs m UNIQUE u ID i"), id);
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{id} 1 m"));
    assert_eq!(q.send(1, &format!("ACK jobs {id}")), "1");
    assert_eq!(q.send(9, "PUB jobs m UNIQUE u ID i"), id, "the client repeats the PUB after a lost reply");
    assert_eq!(fetched(&mut q, 1, "jobs"), "(nil)");
}

#[test]
fn messages_that_follow_moved_ones_in_the_same_log_entry_are_delivered() {
    let mut q = queues();
    let first = q.send(1, "PUB jobs first");
    assert_eq!(q.send(1, "FETCH jobs"), format!("1) {first} 1 first"));
    assert_eq!(q.send(1, &format!("NACK jobs {first} DEAD")), "1");
    assert!(q.send(1, "FETCH jobs.dlq LEASE 1000").ends_with(" 1 first"));
    q.send(1, "PUB jobs.dlq second");
    assert!(q.send(1, "FETCH jobs.dlq").ends_with(" 1 second"));
    for command in ["PURGE jobs.dlq", "GROUPADD jobs.dlq audit"] {
        q.send(1, command);
        q.send(1, "PUB jobs.dlq third");
        let group = if command.starts_with("PURGE") { "" } else { " GROUP audit" };
        assert!(q.send(1, &format!("FETCH jobs.dlq{group}")).ends_with(" 1 third"), "{command}");
    }
    // If all groups of a dead-letter topic were deleted, then the next dead letter creates the
    // default group again.
    assert_eq!(q.send(1, "GROUPDEL jobs.dlq default"), "1");
    assert_eq!(q.send(1, "GROUPDEL jobs.dlq audit"), "1");
    let fourth = q.send(1, "PUB jobs fourth");
    assert_eq!(q.send(1, "FETCH jobs"), format!("1) {fourth} 1 fourth"));
    assert_eq!(q.send(1, &format!("NACK jobs {fourth} DEAD")), "1");
    assert!(q.send(1, "FETCH jobs.dlq").ends_with(" 1 fourth"));
}

#[test]
fn purged_messages_do_not_come_back_while_they_are_removed() {
    let mut q = queues();
    for n in 0..200 {
        q.send(1, &format!("PUB jobs m{n}"));
    }
    for n in 0..200 {
        q.send(1, &format!("PUB jobs p{n} PRIORITY 5"));
    }
    let first = q.send(1, "PUB jobs u1 UNIQUE u PRIORITY 9");
    assert_eq!(q.send(1, "FETCH jobs"), format!("1) {first} 1 u1"));
    q.send(1, "PUB jobs u2 UNIQUE u");
    assert_eq!(q.send(1, "PURGE jobs"), "402");
    let third = q.send(1, "PUB jobs u3 UNIQUE u");
    assert_eq!(q.send(1, "GROUPADD jobs late FROM START"), "+OK");
    let last = q.send(1, "PUB jobs last");
    for _ in 0..100 {
        q.advance(1);
    }
    for group in ["default", "late"] {
        let both =
            [format!("1) {third} 1 u3\n2) {last} 1 last"), format!("1) {last} 1 last\n2) {third} 1 u3")];
        let fetched = q.send(1, &format!("FETCH jobs GROUP {group} COUNT 9"));
        assert!(both.contains(&fetched), "{group}: {fetched}");
    }
    assert_eq!(q.state.store().ids().len(), 2, "the purged messages are removed");
}

#[test]
fn a_unique_message_is_a_duplicate_even_if_its_publisher_id_was_forgotten() {
    let mut q = queues();
    q.send(1, "PUB jobs old ID x");
    assert_eq!(q.send(1, "QDEL jobs"), "1");
    let first = q.send(1, "PUB jobs a UNIQUE u");
    assert_eq!(q.send(1, "FETCH jobs"), format!("1) {first} 1 a"));
    let second = q.send(1, "PUB jobs b UNIQUE u");
    assert_eq!(q.send(1, "PUB jobs c UNIQUE u ID x"), second);
    assert_eq!(q.send(1, &format!("ACK jobs {first}")), "1");
    assert_eq!(q.send(1, "FETCH jobs"), format!("1) {second} 1 b"));
}

#[test]
fn a_deleted_topic_forgets_publisher_ids_and_a_new_group_keeps_delays() {
    let mut q = queues();
    let first = q.send(1, "PUB jobs one ID k");
    assert_eq!(q.send(1, "PUB jobs two ID k"), first);
    assert_eq!(q.send(1, "QDEL jobs"), "1");
    let second = q.send(1, "PUB jobs two ID k DELAY 100");
    assert_ne!(second, first);
    assert_eq!(q.send(1, "PUB jobs three ID k"), second);
    assert_eq!(q.send(1, "GROUPADD jobs late FROM START"), "+OK");
    assert_eq!(q.send(1, "FETCH jobs GROUP late"), "(nil)");
    q.advance(100);
    assert_eq!(q.send(1, "FETCH jobs GROUP late"), format!("1) {second} 1 two"));
}

#[test]
fn an_answer_restarts_the_leases_of_later_deliveries() {
    let mut q = queues();
    assert_eq!(q.send(1, "SUB jobs PREFETCH 4 LEASE 100"), "+OK");
    let ids: Vec<String> = (0..4).map(|n| q.send(9, &format!("PUB jobs m{n}"))).collect();
    q.take_output();
    q.advance(90);
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[1])), "1");
    q.advance(10);
    assert_eq!(field(&mut q, "jobs", "ready"), "1", "the lease of an earlier delivery does not change");
    q.advance(80);
    assert_eq!(q.send(1, &format!("NACK jobs {} DELAY 1000", ids[2])), "1");
    q.advance(99);
    assert_eq!(q.send(1, &format!("EXTEND jobs {} LEASE 100", ids[3])), "100");
}

#[test]
fn unacknowledged_pushes_are_limited_in_bytes_too() {
    let mut q = queues();
    let body = "x".repeat(6 << 20);
    let ids: Vec<String> = (0..5).map(|_| q.send(9, &format!("PUB jobs {body}"))).collect();
    assert_eq!(q.send(1, "SUB jobs PREFETCH 64"), "+OK");
    let pushed = |q: &mut Script<Queues>| {
        // One entry delivers only a part of the limit.
        q.next_entry();
        q.advance(0);
        q.take_output().iter().filter(|line| line.starts_with("push 1")).count()
    };
    assert_eq!(pushed(&mut q), 3, "the third message reaches 16 MiB");
    q.send(1, &format!("ACK jobs {}", ids[0]));
    assert_eq!(pushed(&mut q), 1);
    q.send(1, &format!("ACK jobs {} {} {}", ids[1], ids[2], ids[3]));
    assert_eq!(pushed(&mut q), 1);
}

#[test]
fn the_end_of_a_node_session_closes_all_its_connections_together() {
    let mut q = queues();
    assert_eq!(q.send(1, "SUB jobs"), "+OK");
    assert_eq!(q.send(2, "FETCH jobs BLOCK 1000"), "");
    let a = q.send(3, "PUB jobs a");
    assert_eq!(q.take_output().len(), 1);
    q.event(|queues, ctx, out| queues.end_session(ctx, NodeId(1), SessionId(1), out));
    let output = q.take_output();
    assert!(
        output.iter().all(|line| !line.starts_with("push")),
        "no connection of the session gets a message: {output:?}"
    );
    assert_eq!(fetched(&mut q, 7, "jobs"), format!("{a} 2 a"));
}

#[test]
fn a_message_expires_unless_a_consumer_has_it() {
    let mut q = queues();
    let a = q.send(1, "PUB jobs a TTL 100");
    let b = q.send(1, "PUB jobs b TTL 100");
    let c = q.send(1, "PUB jobs c DELAY 50 TTL 100");
    assert_eq!(q.send(1, "FETCH jobs LEASE 1000"), format!("1) {a} 1 a"));
    q.advance(100);
    assert_eq!(field(&mut q, "jobs", "expired"), "1");
    assert_eq!(fetched(&mut q, 2, "jobs"), format!("{c} 1 c"), "TTL begins with the first delivery");
    assert_eq!(q.send(2, &format!("ACK jobs {b}")), "0");
    assert_eq!(q.send(1, &format!("NACK jobs {a}")), "1");
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)", "a returned message can expire");
    assert_eq!(q.send(2, &format!("ACK jobs {c}")), "1");
    assert_eq!(field(&mut q, "jobs", "expired"), "2", "the empty topic stays for an hour");
    q.advance(3_600_001);
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)");
    q.send(1, "PUB jobs a TTL 100");
    q.advance(101);
    assert_eq!(q.send(1, "QDEL jobs"), "0");
    assert_eq!(q.send(1, "QINFO jobs"), "(nil)", "QDEL removes the topic at once");
}

#[test]
fn the_ttl_of_a_unique_message_starts_when_the_first_one_is_settled() {
    let mut q = queues();
    q.send(1, "PUB jobs other");
    q.send(1, "FETCH jobs LEASE 10000");
    for delay in ["", " DELAY 300"] {
        let first = q.send(1, "PUB jobs a UNIQUE u");
        assert_eq!(q.send(1, "FETCH jobs LEASE 10000"), format!("1) {first} 1 a"));
        q.send(1, &format!("PUB jobs b UNIQUE u TTL 100{delay}"));
        q.advance(200);
        assert_eq!(q.send(1, &format!("ACK jobs {first}")), "1");
        if !delay.is_empty() {
            q.advance(100);
        }
        q.advance(99);
        assert_eq!(field(&mut q, "jobs", "ready"), "1");
        q.advance(2);
        assert_eq!(field(&mut q, "jobs", "ready"), "0");
    }
    assert_eq!(field(&mut q, "jobs", "expired"), "2");
}

#[test]
fn a_message_that_expires_in_one_of_two_groups_is_counted_once() {
    for answer in ["ACK", "NACK"] {
        let mut q = queues();
        q.send(1, "GROUPADD jobs slow");
        let a = q.send(1, "PUB jobs a TTL 100");
        let b = q.send(1, "PUB jobs b");
        assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 1 a"));
        q.advance(101);
        assert_eq!(q.send(1, "FETCH jobs GROUP slow"), format!("1) {b} 1 b"));
        assert_eq!(field(&mut q, "jobs", "expired"), "1");
        assert_eq!(q.send(1, &format!("{answer} jobs {a}")), "1");
        assert_eq!(field(&mut q, "jobs", "expired"), "1");
        assert_eq!(field(&mut q, "jobs", "messages"), "1");
    }
}

#[test]
fn random_commands_never_lose_a_message() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut q = queues();
        let mut published: BTreeSet<String> = BTreeSet::new();
        let mut settled: BTreeSet<String> = BTreeSet::new();
        for step in 0..400 {
            let client = random.below(4);
            match random.below(13) {
                0..=3 => {
                    let options = ["", "", " DELAY 40", " KEY k", " KEY l", " PRIORITY 9"];
                    let option = options[usize::try_from(random.below(6)).expect("a small number")];
                    let id = q.send(client, &format!("PUB t body{option}"));
                    assert!(published.insert(id), "IDs are never reused");
                }
                4..=5 => drop(q.send(client, &format!("FETCH t COUNT {} LEASE 60", 1 + random.below(3)))),
                6 => drop(q.send(client, "FETCH t BLOCK 80 LEASE 60")),
                7 => drop(q.send(client, &format!("SUB t PREFETCH {} LEASE 90", 1 + random.below(3)))),
                8 => drop(q.send(client, "UNSUB t")),
                9 => q.event(|queues, ctx, out| queues.close(ctx, conn(client), EndedBy::Client, out)),
                10 => q.advance(random.below(50)),
                11 => q.event(|queues, _, _| files::move_to_files(queues, step + 1)),
                _ => {
                    let of = |id: &String| settled.contains(id);
                    let pick =
                        published.iter().filter(|id| !of(id)).nth(usize::try_from(random.below(3)).unwrap());
                    let Some(id) = pick.cloned() else { continue };
                    if random.below(3) == 0 {
                        drop(q.send(client, &format!("NACK t {id} KEEP")));
                    } else if q.send(client, &format!("ACK t {id}")) == "1" {
                        assert!(settled.insert(id.clone()), "a message is acknowledged once");
                    }
                }
            }
        }
        let of_topic: BTreeSet<String> = q.state.store().ids().iter().map(ToString::to_string).collect();
        let letters = q.state.stored("t.dlq");
        let left: BTreeSet<String> = of_topic.intersection(&published).cloned().collect();
        assert!(left.is_disjoint(&settled));
        let all = left.len() + settled.len() + letters;
        assert_eq!(all, published.len(), "seed {seed}: every message is stored or was acknowledged");
    }
}

#[test]
fn a_full_topic_refuses_messages_but_still_moves_dead_letters() {
    let mut q = queues();
    assert_eq!(q.send(1, "QSET jobs MAXLEN 2"), "+OK");
    let a = q.send(1, "PUB jobs a");
    q.send(1, "PUB jobs b");
    assert!(q.send(1, "PUB jobs c").starts_with("-QFULL"));
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 1 a"));
    assert_eq!(q.send(1, "QSET jobs.dlq MAXLEN 1"), "+OK");
    assert_eq!(q.send(1, &format!("NACK jobs {a} DEAD")), "1");
    assert!(fetched(&mut q, 1, "jobs.dlq").ends_with(" 1 a"));
    assert!(!q.send(1, "PUB jobs c").starts_with('-'));
    q.state.limits.items = 3;
    assert!(q.send(1, "PUB other c").starts_with("-QFULL"));
}

#[test]
fn dead_letters_return_to_the_group_in_which_they_failed() {
    let mut q = queues();
    assert_eq!(q.send(1, "GROUPADD jobs mail"), "+OK");
    let a = q.send(1, "PUB jobs a KEY k PRIORITY 7");
    assert_eq!(q.send(1, "FETCH jobs GROUP mail"), format!("1) {a} 1 a"));
    assert_eq!(q.send(1, &format!("NACK jobs {a} GROUP mail DEAD")), "1");
    assert_eq!(fetched(&mut q, 1, "jobs"), format!("{a} 1 a"), "the other group still has the message");
    assert_eq!(q.send(1, "REDRIVE jobs.dlq"), "1");
    assert_eq!(q.send(1, "QINFO jobs.dlq"), "(nil)");
    let shown = q.send(1, "PEEK jobs COUNT 9");
    assert!(shown.contains("key: k") && shown.contains("priority: 7"), "{shown}");
    assert_eq!(q.send(1, "FETCH jobs"), "(nil)");
    assert!(q.send(1, "FETCH jobs GROUP mail").ends_with(" 1 a"));
    assert_eq!(q.send(1, "REDRIVE jobs.dlq"), "0");
}

#[test]
fn redrive_counts_the_dead_letters_that_it_returns() {
    let mut q = queues();
    q.send(1, "GROUPADD jobs mail");
    q.send(1, "GROUPADD jobs old");
    for body in ["a", "b", "c", "d"] {
        let id = q.send(1, &format!("PUB jobs {body}"));
        for group in ["default", "mail", "old"] {
            q.send(1, &format!("FETCH jobs GROUP {group}"));
            assert_eq!(q.send(1, &format!("NACK jobs {id} GROUP {group} DEAD")), "1");
        }
    }
    q.send(1, "PUB jobs.dlq direct");
    assert_eq!(q.send(1, "GROUPDEL jobs old"), "1");
    let taken = q.send(1, "FETCH jobs.dlq COUNT 2");
    let id = taken.split(' ').nth(1).unwrap();
    assert_eq!(q.send(1, &format!("NACK jobs.dlq {id} DELAY 1000")), "1");
    assert_eq!(q.send(1, "REDRIVE jobs.dlq"), "7", "one is leased, four belong to a deleted group");
    q.advance(1);
    for (group, ready) in [("default", 4), ("mail", 3)] {
        let fetched = q.send(1, &format!("FETCH jobs GROUP {group} COUNT 9"));
        assert_eq!(fetched.lines().count(), ready);
    }
    assert_eq!(field(&mut q, "jobs.dlq", "messages"), "6");
    assert_eq!(q.send(1, "REDRIVE jobs.dlq"), "0");
    q.send(1, "GROUPADD jobs old");
    assert_eq!(q.send(1, "REDRIVE jobs.dlq"), "4");
}

#[test]
fn a_dead_letter_stays_in_its_topic_when_it_fails_again() {
    let mut q = queues();
    assert_eq!(q.send(1, "QSET jobs DLQ dead MAXDELIVER 1"), "+OK");
    assert_eq!(q.send(1, "QSET dead MAXDELIVER 1"), "+OK");
    let a = q.send(1, "PUB jobs a KEY k");
    fetched(&mut q, 1, "jobs");
    assert_eq!(q.send(1, &format!("NACK jobs {a}")), "1");
    let letter = fetched(&mut q, 1, "dead").strip_suffix(" 1 a").unwrap().to_string();
    assert!(q.send(1, &format!("NACK dead {letter} DEAD")).starts_with("-ERR"));
    assert_eq!(q.send(1, &format!("NACK dead {letter}")), "1");
    assert_eq!(fetched(&mut q, 1, "dead"), format!("{letter} 2 a"));
    assert_eq!(q.send(1, &format!("NACK dead {letter}")), "1");
    assert_eq!(q.send(1, "QSET dead MAXDELIVER 2"), "+OK");
    assert_eq!(q.send(1, "REDRIVE dead"), "1");
    assert!(q.send(1, "PEEK jobs").contains("key: k"));
}

#[test]
fn a_restore_removes_consumers_and_delivers_leased_messages_again() {
    let mut q = queues();
    assert_eq!(q.send(1, "QSET jobs DLQ dead MAXDELIVER 2"), "+OK");
    let ids: Vec<String> = ["a", "b"].iter().map(|body| q.send(1, &format!("PUB jobs {body}"))).collect();
    q.send(1, "FETCH jobs");
    q.send(2, "SUB listened");
    q.send(2, "FETCH awaited BLOCK 1000");
    q.event(|queues, ctx, _| queues.restore(ctx.level));
    assert_eq!((q.send(1, "QINFO listened"), q.send(1, "QINFO awaited")), ("(nil)".into(), "(nil)".into()));
    let again = q.send(3, "FETCH jobs COUNT 9");
    assert_eq!(again, format!("1) {} 2 a\n2) {} 1 b", ids[0], ids[1]));
}

#[test]
fn every_message_of_a_topic_has_a_place_in_the_counts() {
    let mut q = queues();
    q.send(1, "PUB jobs a");
    q.send(1, "PUB jobs b DELAY 50");
    q.send(1, "PUB jobs c");
    q.send(1, "FETCH jobs");
    let expected: BTreeMap<&str, &str> =
        [("messages", "3"), ("ready", "1"), ("delayed", "1"), ("unacknowledged", "1"), ("waiting", "0")]
            .into();
    for (name, value) in expected {
        assert_eq!(field(&mut q, "jobs", name), value, "{name}");
    }
    assert!(q.send(1, "QLIST MATCH jo*").contains("messages: 3"));
    assert_eq!(q.send(1, "QLIST MATCH x*"), "(empty)");
}
