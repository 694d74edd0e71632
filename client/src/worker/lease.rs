//! Asks the cluster about the lease of a job.

use quorate_protocol::limits::GROUPS_MAX;
use quorate_protocol::op::DEFAULT_GROUP;

use crate::arguments::option;
use crate::client::Client;
use crate::decode::{Fields, bytes, list, number, optional};
use crate::error::Error;
use crate::message::Message;
use crate::transport::RetryPolicy;

/// A row of QLEASES.
pub(super) struct Lease {
    /// `None` if the node is too old to say it.
    pub(super) failures: Option<u32>,
    pub(super) is_last_attempt: bool,
}

/// Returns the present lease of a message in its group, also that of another consumer.
pub(super) async fn find(client: &Client, message: &Message) -> Result<Option<Lease>, Error> {
    // The message has a row for each group that works on it. Most topics have few.
    for count in [4, GROUPS_MAX] {
        let mut args = vec![message.topic.clone()];
        option(&mut args, "FROM", Some(message.id));
        option(&mut args, "COUNT", Some(count));
        for mut row in list(client.send("QLEASES", args, RetryPolicy::Read).await?, Fields::of)? {
            if number(row.take("id"))? != message.id {
                return Ok(None);
            }
            if bytes(row.take("group"))? == message.group.as_deref().unwrap_or(DEFAULT_GROUP) {
                let failures = optional(row.take("failures"), number)?;
                let max_deliver = optional(row.take("max_deliver"), number)?;
                return Ok(Some(Lease {
                    failures: failures.and_then(|failures| failures.try_into().ok()),
                    is_last_attempt: failures.zip(max_deliver).is_some_and(|(n, max)| n + 1 >= max),
                }));
            }
        }
    }
    Ok(None)
}
