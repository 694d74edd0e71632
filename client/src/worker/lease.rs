//! Asks the cluster about the lease of a job.

use quorate_protocol::limits::GROUPS_MAX;
use quorate_protocol::op::DEFAULT_GROUP;

use crate::arguments::option;
use crate::client::Client;
use crate::decode::{Fields, bytes, list, number};
use crate::error::Error;
use crate::message::Message;
use crate::transport::RetryPolicy;

/// Returns whether any consumer of its group has a lease of the message.
pub(super) async fn exists(client: &Client, message: &Message) -> Result<bool, Error> {
    // The message has a row for each group that works on it. Most topics have few.
    for count in [4, GROUPS_MAX] {
        let mut args = vec![message.topic.clone()];
        option(&mut args, "FROM", Some(message.id));
        option(&mut args, "COUNT", Some(count));
        for mut row in list(client.send("QLEASES", args, RetryPolicy::Read).await?, Fields::of)? {
            if number(row.take("id"))? != message.id {
                return Ok(false);
            }
            if bytes(row.take("group"))? == message.group.as_deref().unwrap_or(DEFAULT_GROUP) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
