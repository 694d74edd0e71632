//! The row of a message.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::PRIORITY;
use quorate_protocol::op::Headers;
use quorate_protocol::wire::Added;
use quorate_protocol::wire_struct;

use crate::collections::compact_bytes::COPY_BELOW_BYTES;
use crate::state::queues::types::{Order, Reason};

wire_struct! {
    /// A message. The row never changes. Its key is the message's ID: the log position of its PUB
    /// as a number, or a higher number if the message was moved from another topic.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Message {
        /// The number of its topic. An event has that of its history, and is encoded in `body`.
        pub topic: u64,
        /// `None` if all options have their default values, as for most messages.
        pub options: Option<Box<MessageOptions>>,
        pub body: Bytes,
    }
}

wire_struct! {
    /// The options of a PUB that are stored with the message.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MessageOptions {
        pub priority: u8,
        /// The option TENANT. A dead letter has it only in its `origin`.
        pub tenant: Added<Bytes>,
        /// The option KEY: messages with the same key are delivered in order.
        pub key: Option<Bytes>,
        /// The option UNIQUE: while a message with this text waits for its first delivery, no
        /// second one is stored.
        pub unique: Option<Bytes>,
        /// True if the message was not ready in all groups immediately, for example because it was
        /// published with a delay. Then it is not in the main subqueue.
        pub is_separate: bool,
        /// The option TTL, in milliseconds. This time starts when the message can first be
        /// delivered.
        pub ttl: Option<u64>,
        /// If the message is a dead letter: where it comes from.
        pub origin: Option<Box<Origin>>,
        pub details: Added<Box<JobDetails>>,
        /// True if REDRIVE has returned the message to the group in which it had failed. Other
        /// groups do not get it.
        pub is_redriven: bool,
    }
}

impl Default for MessageOptions {
    fn default() -> Self {
        Self {
            priority: PRIORITY,
            tenant: Added(None),
            key: None,
            unique: None,
            is_separate: false,
            ttl: None,
            origin: None,
            details: Added(None),
            is_redriven: false,
        }
    }
}

wire_struct! {
    /// The topic and group in which a dead letter has failed. REDRIVE returns it to them.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Origin {
        pub topic: Bytes,
        pub group: Bytes,
        pub failures: u32,
        pub priority: u8,
        pub tenant: Added<Bytes>,
        pub key: Option<Bytes>,
    }
}

wire_struct! {
    /// What stays with a message when it moves to another topic. Only messages that have headers or
    /// have moved store this.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct JobDetails {
        pub headers: Headers,
        /// The ID that PUB has returned, if the message has moved.
        pub first_id: Option<u64>,
        /// The shard time of that PUB.
        pub published: Option<u64>,
        /// The last reason before the move.
        pub reason: Option<Reason>,
    }
}

impl JobDetails {
    fn bytes(&self) -> usize {
        self.headers.bytes() + self.reason.as_ref().map_or(0, |reason| reason.text.len())
    }
}

impl Message {
    /// The priority, the tenant and the key of the message.
    pub(crate) fn order(&self) -> Order {
        match self.options.as_deref() {
            None => Order::MAIN,
            Some(options) => Order::new(options.priority, &options.tenant, &options.key),
        }
    }

    /// Returns true if the message is in the main subqueue: it has no tenant, key, priority or
    /// delay, and belongs to all groups.
    pub(crate) fn is_main(&self) -> bool {
        self.options.as_deref().is_none_or(|options| {
            options.priority == PRIORITY
                && options.tenant.is_none()
                && options.key.is_none()
                && !options.is_separate
        })
    }

    /// The size of the body, the headers and the reason. All budgets of bytes count this.
    pub(crate) fn payload_bytes(&self) -> u32 {
        u32::try_from(self.body.len() + self.details().map_or(0, JobDetails::bytes))
            .expect("each part has a limit")
    }

    pub(crate) fn details(&self) -> Option<&JobDetails> {
        self.options.as_ref()?.details.as_deref()
    }

    /// Copies the headers and the reason, so that they keep no larger buffer in memory.
    pub(crate) fn compact_details(&mut self) {
        let Some(details) = self.options.as_mut().and_then(|options| options.details.0.as_deref_mut()) else {
            return;
        };
        let headers = details.headers.0.iter_mut().flat_map(|(name, value)| [name, value]);
        for text in headers.chain(details.reason.as_mut().map(|reason| &mut reason.text)) {
            *text = Bytes::copy_from_slice(text);
        }
    }

    /// Copies what the store would share with the buffer from which the message was decoded.
    pub(crate) fn copy_out_of_snapshot(&mut self) {
        let copy = |text: &mut Bytes| *text = Bytes::copy_from_slice(text);
        if self.body.len() >= COPY_BELOW_BYTES {
            copy(&mut self.body);
        }
        let Some(options) = &mut self.options else { return };
        [&mut options.tenant.0, &mut options.key, &mut options.unique].into_iter().flatten().for_each(copy);
        if let Some(Origin { topic, group, tenant, key, .. }) = options.origin.as_deref_mut() {
            [topic, group].into_iter().chain(&mut tenant.0).chain(key).for_each(copy);
        }
    }

    pub(crate) fn first_id(&self) -> Option<u64> {
        self.details()?.first_id
    }

    /// Returns true for the dead letter of `commands/unread.rs`. No other one with `JobDetails`
    /// lacks a first ID. A header would be no proof, because each publisher can set it.
    pub(crate) fn is_unread_letter(&self) -> bool {
        self.origin().is_some() && self.details().is_some_and(|details| details.first_id.is_none())
    }

    pub(crate) fn reason(&self) -> Option<&Reason> {
        self.details()?.reason.as_ref()
    }

    /// Like `order`, but for a dead letter the one that REDRIVE will restore.
    pub(crate) fn first_order(&self) -> Order {
        self.origin()
            .map_or_else(|| self.order(), |origin| Order::new(origin.priority, &origin.tenant, &origin.key))
    }

    pub(crate) fn unique(&self) -> Option<&Bytes> {
        self.options.as_ref()?.unique.as_ref()
    }

    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.options.as_ref()?.origin.as_deref()
    }
}
