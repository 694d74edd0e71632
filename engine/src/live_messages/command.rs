//! The commands about live messages in the form in which they wait, and the memory that they hold.

use core::mem::take;

use bytes::Bytes;
use quorate_protocol::live_messages::{ChannelNames, LiveCommand, LiveRequest};

use super::subscriptions::Scope;
use super::unanswered::ReplyForm;
use crate::collections::compact_bytes::compact_bytes;
use crate::router::LiveTask;

/// The approximate memory of the bookkeeping of a request, without its content.
pub(super) const OVERHEAD_BYTES: usize = 512;

/// A command of a client.
pub(super) enum Command {
    Change(Change),
    Request(LiveRequest, ReplyForm),
}

/// A command that concerns only this node.
pub(super) enum Change {
    Subscribe(ChannelNames, Scope),
    Unsubscribe(ChannelNames),
}

impl Command {
    pub(super) fn of(task: LiveTask) -> Self {
        let request = |request, form| Self::Request(compact_request(request), form);
        let command = match task {
            LiveTask::Command(command) => command,
            LiveTask::Committed(replies, messages) => {
                let (positions, messages) = messages.into_iter().unzip();
                return request(LiveRequest::Publish(messages), ReplyForm::Transaction(replies, positions));
            }
        };
        match command {
            LiveCommand::Subscribe(channels) => {
                Self::Change(Change::Subscribe(compact_names(channels), Scope::All))
            }
            LiveCommand::SubscribeToEvents(channels) => {
                Self::Change(Change::Subscribe(compact_names(channels), Scope::Events))
            }
            LiveCommand::Unsubscribe(channels) => Self::Change(Change::Unsubscribe(compact_names(channels))),
            LiveCommand::Publish(message) => {
                request(LiveRequest::Publish([message].into()), ReplyForm::Number)
            }
            LiveCommand::NumSub(channels) => {
                let channels = compact_names(channels);
                let names = channels.names.clone();
                Self::Request(LiveRequest::Subscribers(channels), ReplyForm::Pairs(names))
            }
            LiveCommand::Channels(filter) => request(LiveRequest::Channels(filter), ReplyForm::List),
            LiveCommand::NumPat => request(LiveRequest::Patterns, ReplyForm::Length),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let content_bytes = match self {
            Self::Change(Change::Subscribe(channels, _) | Change::Unsubscribe(channels)) => channels.weight(),
            Self::Request(request, form) => request.weight() + form.reply_bytes(),
        };
        OVERHEAD_BYTES + content_bytes
    }
}

/// Copies the small parts of a request. Each would keep a whole read buffer in memory.
pub(super) fn compact_request(mut request: LiveRequest) -> LiveRequest {
    match &mut request {
        LiveRequest::Publish(messages) => {
            for message in messages {
                compact(&mut message.channel);
                compact(&mut message.body);
            }
        }
        LiveRequest::Subscribers(channels) => {
            for name in &mut channels.names {
                compact(name);
            }
        }
        LiveRequest::Channels(filter) => {
            if let Some(pattern) = &mut filter.pattern {
                compact(pattern);
            }
        }
        LiveRequest::Patterns => {}
    }
    request
}

fn compact_names(mut channels: ChannelNames) -> ChannelNames {
    for name in &mut channels.names {
        compact(name);
    }
    channels
}

fn compact(bytes: &mut Bytes) {
    *bytes = compact_bytes(take(bytes));
}

#[cfg(test)]
mod tests {
    use quorate_protocol::live_messages::LiveMessage;
    use quorate_protocol::reply::Reply;

    use super::*;

    #[test]
    fn a_transaction_counts_with_the_replies_to_its_other_commands() {
        let message = LiveMessage { is_sharded: false, channel: "ch".into(), body: "m".into() };
        let value = Reply::Bulk(alloc::vec![0; 100_000].into());
        let bytes = Command::of(LiveTask::Committed([value].into(), [(1, message)].into())).bytes();
        assert!((100_000..101_000).contains(&bytes), "{bytes}");
    }
}
