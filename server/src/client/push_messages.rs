//! The form of push messages, which is the same in both protocols.

use quorate_protocol::live_messages::LiveDelivery;
use quorate_protocol::peer::{Delivery, EndedSubscription, LostLock, Push};
use quorate_protocol::reply::Reply;

pub(super) fn push_values(push: Push) -> Vec<Reply> {
    match push {
        Push::Live(LiveDelivery { pattern, message }) => {
            let kind = match &pattern {
                Some(_) => "pmessage",
                None if message.is_sharded => "smessage",
                None => "message",
            };
            let values = pattern.into_iter().chain([message.channel, message.body]);
            [Reply::text(kind)].into_iter().chain(values.map(Reply::Bulk)).collect()
        }
        Push::Message(Delivery { topic, group, id, attempt, body }) => {
            let attempt = Reply::int(u64::from(attempt));
            let values =
                [Reply::text("message"), Reply::Bulk(topic), Reply::int(id), attempt, Reply::Bulk(body)];
            values.into_iter().chain(group.map(Reply::Bulk)).collect()
        }
        Push::Lost(LostLock { name, token }) => {
            vec![Reply::text("lost"), Reply::Bulk(name), Reply::int(token)]
        }
        Push::Ended(EndedSubscription { topic, group }) => {
            let values = [Reply::text("ended"), Reply::Bulk(topic)];
            values.into_iter().chain(group.map(Reply::Bulk)).collect()
        }
    }
}
