//! The methods of `Client` that pause the deliveries of a topic, and show what limits them.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::client::Client;
use crate::decode::{Fields, boolean, bytes, duration, list, number, ok, optional, small_number, unexpected};
use crate::error::Error;
use crate::message::OnExpiry;
use crate::transport::RetryPolicy;

/// What limits the deliveries of a topic. [`TopicInfo`](crate::TopicInfo) has the rest of QINFO.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicFlow {
    /// See [`TopicSettings::rate`](crate::TopicSettings::rate).
    pub rate: Option<(u32, Duration)>,
    /// See [`TopicSettings::max_leased`](crate::TopicSettings::max_leased).
    pub max_leased: Option<u32>,
    /// The consumer groups.
    pub groups: Vec<GroupFlow>,
    /// See [`TopicSettings::on_expiry`](crate::TopicSettings::on_expiry).
    pub on_expiry: OnExpiry,
}

/// Whether a consumer group gets deliveries.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupFlow {
    /// The name; `default` is the group of calls without a group.
    pub name: Bytes,
    /// True from a pause until the group is resumed.
    pub is_paused: bool,
    /// The connections that subscribe, wait or hold a lease.
    pub consumers: u64,
}

impl Client {
    /// QPAUSE: stops the deliveries to all groups of a topic. Publishing goes on, and consumers
    /// keep the messages that they have.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn pause_topic(&self, topic: impl Into<Bytes>) -> Result<(), Error> {
        ok(self.send("QPAUSE", vec![topic.into()], RetryPolicy::InSession).await?)
    }

    /// QRESUME: ends the pause of all groups of a topic.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn resume_topic(&self, topic: impl Into<Bytes>) -> Result<(), Error> {
        ok(self.send("QRESUME", vec![topic.into()], RetryPolicy::InSession).await?)
    }

    /// Like [`Client::pause_topic`], for one consumer group.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn pause_group(&self, topic: impl Into<Bytes>, group: impl Into<Bytes>) -> Result<(), Error> {
        let args = vec![topic.into(), "GROUP".into(), group.into()];
        ok(self.send("QPAUSE", args, RetryPolicy::InSession).await?)
    }

    /// Like [`Client::resume_topic`], for one consumer group.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn resume_group(&self, topic: impl Into<Bytes>, group: impl Into<Bytes>) -> Result<(), Error> {
        let args = vec![topic.into(), "GROUP".into(), group.into()];
        ok(self.send("QRESUME", args, RetryPolicy::InSession).await?)
    }

    /// QINFO: returns the limits, pauses and consumers of a topic, or `None` if it does not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn topic_flow(&self, topic: impl Into<Bytes>) -> Result<Option<TopicFlow>, Error> {
        optional(self.send("QINFO", vec![topic.into()], RetryPolicy::Read).await?, |reply| {
            let mut fields = Fields::of(reply)?;
            Ok(TopicFlow {
                rate: optional(fields.take("rate"), rate)?,
                max_leased: optional(fields.take("maxleased"), small_number)?,
                groups: list(fields.take("groups"), group_flow)?,
                on_expiry: optional(fields.take("on_expiry"), OnExpiry::decode)?.unwrap_or(OnExpiry::Drop),
            })
        })
    }
}

fn rate(reply: Reply) -> Result<(u32, Duration), Error> {
    let [count, window] = list(reply, Ok)?.try_into().map_err(|rate| unexpected(Reply::Array(rate)))?;
    Ok((small_number(count)?, duration(window)?))
}

fn group_flow(reply: Reply) -> Result<GroupFlow, Error> {
    let mut fields = Fields::of(reply)?;
    Ok(GroupFlow {
        name: bytes(fields.take("group"))?,
        is_paused: optional(fields.take("paused"), boolean)?.unwrap_or(false),
        consumers: number(fields.take("consumers"))?,
    })
}
