//! Notices that no job of a topic can end for lack of room, so that only an operator can help.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::op::Op;

use super::context::Context;
use crate::capacity::usage::Shortage;

/// A topic is stuck when its jobs have got nothing but refusals for this time.
const STUCK_AFTER_US: u64 = 10_000_000;
/// Workers try a returned job again well within this time.
const FORGET_AFTER_US: u64 = 120_000_000;

#[derive(Debug)]
struct Refusals {
    topic: Bytes,
    first_us: u64,
    last_us: u64,
    is_stuck: bool,
}

#[derive(Debug, Default)]
pub(super) struct StuckTopic(Option<Refusals>);

/// For the log and for STATUS.
pub(in crate::shard) fn describe_stuck_topic(shortage: Shortage, topic: &[u8]) -> String {
    let resource = if matches!(shortage, Shortage::Disk(_)) { "disk space" } else { "memory" };
    format!(
        "{shortage}, and no job of the topic '{}' can end; remove some jobs that have begun (quorate job remove) \
         or other data, or give the node more {resource}",
        topic.escape_ascii()
    )
}

/// The topic of the job whose handler has sent this command.
fn topic_of(op: &Op) -> Option<&Bytes> {
    op.commands().iter().find_map(|op| match op {
        Op::Step(op) => Some(&op.topic),
        Op::Spawn(op) => Some(&op.topic),
        Op::AwaitEntries(op) => Some(&op.topic),
        Op::Ack(op) => Some(&op.topic),
        _ => None,
    })
}

impl StuckTopic {
    pub(super) fn has_refused(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn topic(&self) -> Option<Bytes> {
        self.0.as_ref().filter(|refusals| refusals.is_stuck).map(|refusals| refusals.topic.clone())
    }

    pub(super) fn note_refused(&mut self, now: u64, op: &Op) {
        let Some(topic) = topic_of(op) else { return };
        let first = || Refusals {
            topic: Bytes::copy_from_slice(topic),
            first_us: now,
            last_us: now,
            is_stuck: false,
        };
        let refusals = self.0.get_or_insert_with(first);
        if refusals.topic == topic {
            refusals.last_us = now;
        }
    }

    /// A replay repeats its waits, so they show no progress.
    pub(super) fn note_accepted(&mut self, op: &Op) {
        self.0
            .take_if(|refusals| topic_of(op) == Some(&refusals.topic) && !matches!(op, Op::AwaitEntries(_)));
    }

    /// `may_get_room` is true if a job will soon go on, and may then end.
    pub(super) fn examine(&mut self, cx: &mut Context<'_>, may_get_room: bool) {
        self.0.take_if(|refusals| {
            cx.now >= refusals.last_us + FORGET_AFTER_US || cx.resources.shortage().is_none()
        });
        if let (Some(refusals), Some(shortage)) = (&mut self.0, cx.resources.shortage())
            && !refusals.is_stuck
            && !may_get_room
            && cx.now >= refusals.first_us + STUCK_AFTER_US
        {
            refusals.is_stuck = true;
            cx.output.notice(describe_stuck_topic(shortage, &refusals.topic));
        }
    }
}
