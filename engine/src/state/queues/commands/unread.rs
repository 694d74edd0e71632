//! The dead letter that keeps the inbox messages which no job will receive: those that a completed
//! job has left unread, and one that a transaction sends too late.
//!
//! Invariant: this dead letter is no job. It has an ID of its own, so its job has still completed,
//! and it never returns to a topic (`View::is_unread_letter`).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::{DEFAULT_GROUP, Headers, SetEntry};
use quorate_protocol::wire::Added;

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::messages::{JobDetails, MessageOptions, Origin};
use crate::state::queues::parts::steps::job_key;
use crate::state::queues::types::{DeliveryKey, Order, Reason};

/// The headers with the number of messages, and with the first ID of their job.
const COUNT_HEADER: &str = "quorate-unread";
const JOB_HEADER: &str = "quorate-unread-job";
/// The reason shows only so much of a job's name, so that it stays within the limit of reasons.
const SHOWN_NAME_BYTES: usize = 256;

/// The job for which the messages were meant.
struct Recipient {
    topic: Bytes,
    first_id: u64,
    order: Order,
}

impl Queues {
    /// Called when a job completes, while it still has its entries.
    #[inline]
    pub(super) fn keep_unread(&mut self, ctx: &Ctx, key: DeliveryKey) {
        let messages = self.steps.unread(job_key(key));
        if messages.is_empty() || !ctx.level.has(LevelChange::UnreadMessagesKept) {
            return;
        }
        let (count, body) = (messages.len(), json_array(&messages));
        let recipient = Recipient {
            topic: self.topics.topic_name_of(key.group).clone(),
            first_id: self.messages.first_id(key.id).unwrap_or(key.id),
            order: self.deliveries.get(key).map_or(Order::MAIN, Delivery::order),
        };
        let what = format!("has completed with {count} unread message{}", if count == 1 { "" } else { "s" });
        if !self.bug.is(Bug::UnreadMessagesLost) {
            self.add_unread_letter(ctx, recipient, &what, count, body);
        }
    }

    /// Called when no job takes a message of a transaction. The sender cannot react to the reply,
    /// because its other commands have taken effect.
    pub(super) fn keep_late_message(&mut self, ctx: &Ctx, op: &SetEntry) {
        if !ctx.level.has(LevelChange::UnreadMessagesKept) || self.bug.is(Bug::LateMessageLost) {
            return;
        }
        let (view, id) = (self.view(), op.receipt.id);
        let recipient = Recipient {
            topic: Bytes::copy_from_slice(&op.topic),
            first_id: view.first_id_of_stored_job(&op.topic, id).unwrap_or(id),
            order: view.order_of_job(&op.topic, id).unwrap_or(Order::MAIN),
        };
        let what = "was gone, or had closed its inbox, when a transaction sent it a message";
        self.add_unread_letter(ctx, recipient, what, 1, json_array(&[(&op.name, &op.value)]));
    }

    fn add_unread_letter(&mut self, ctx: &Ctx, job: Recipient, what: &str, count: usize, body: Bytes) {
        let Recipient { topic, first_id, order } = job;
        // The sender of a late message may have named the ID of a job in another topic.
        let name =
            self.view().find_job(&topic, first_id).next().and(self.view().name_of_job(first_id).cloned());
        let name = name.map_or_else(String::new, |name| {
            format!(" ({})", name[..name.len().min(SHOWN_NAME_BYTES)].escape_ascii())
        });
        let text = format!("job {first_id}{name} {what}; the body lists what it has not received");
        let header = |name, number: String| (Bytes::from_static(str::as_bytes(name)), Bytes::from(number));
        let details = JobDetails {
            headers: Headers(
                [header(COUNT_HEADER, count.to_string()), header(JOB_HEADER, first_id.to_string())].into(),
            ),
            first_id: None,
            published: Some(ctx.time),
            reason: Some(Reason { text: text.into(), time: ctx.time }),
        };
        let origin = Origin {
            topic: topic.clone(),
            group: Bytes::from_static(DEFAULT_GROUP),
            failures: 0,
            priority: order.priority,
            tenant: Added(order.copy_of_tenant()),
            key: order.copy_of_key(),
        };
        let options = MessageOptions {
            origin: Some(Box::new(origin)),
            details: Added(Some(Box::new(details))),
            ..MessageOptions::default()
        };
        self.dispatch.count_moved(ctx, body.len());
        let (dlq, id) = self.open_dead_letter(ctx, &topic, &self.view().unread_letter_topic(&topic));
        self.store_dead_letter(ctx, (dlq, id), Box::new(options), body);
    }
}

/// Encodes the IDs and values of messages. The result is at most about twice as long as they are.
fn json_array(messages: &[(&[u8], &[u8])]) -> Bytes {
    let objects = messages
        .iter()
        .map(|(id, value)| format!("{{{},{}}}", json_field("id", id), json_field("value", value)));
    format!("[{}]", Vec::from_iter(objects).join(",")).into()
}

/// Bytes that are no plain text get another name, and base64.
fn json_field(name: &str, bytes: &[u8]) -> String {
    let is_plain = |text: &&str| text.bytes().all(|byte| byte >= b' ' || b"\n\r\t".contains(&byte));
    let Some(text) = str::from_utf8(bytes).ok().filter(is_plain) else {
        return format!("\"{name}_base64\":\"{}\"", STANDARD.encode(bytes));
    };
    let mut field = format!("\"{name}\":\"");
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => field.extend(character.escape_default()),
            _ => field.push(character),
        }
    }
    field + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_become_json() {
        let messages: [(&[u8], &[u8]); 3] =
            [(b"a", "json:\"\\n\u{e4}'\"\n".as_bytes()), (b"\xff", b"\0"), (b"c", b"")];
        let expected = r#"[{"id":"a","value":"json:\"\\nä'\"\n"},{"id_base64":"/w==","value_base64":"AA=="},{"id":"c","value":""}]"#;
        assert_eq!(json_array(&messages), expected);
    }
}
