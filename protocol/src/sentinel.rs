//! What nodes exchange in order to answer as Redis Sentinels, and the channels of their events.

use crate::id::{Boot, NodeId};
use crate::live_messages::{ChannelKind, ChannelNames};
use crate::pattern::matches_pattern;
use crate::{wire_enum, wire_struct};

/// The channels on which a Sentinel of Redis publishes, or on which its clients listen.
#[rustfmt::skip]
const EVENT_CHANNELS: &[&str] = &[
    "+switch-master", "switch-master", "+redirect-to-master", "+reset-master", "+monitor", "-monitor", "+set",
    "+sdown", "-sdown", "+odown", "-odown", "+reboot", "+tilt", "-tilt", "+role-change", "-role-change",
    "+sentinel", "-dup-sentinel", "+sentinel-address-switch", "+sentinel-address-update", "+config-update-from",
    "+slave", "+replica", "+convert-to-slave", "+fix-slave-config", "fix-slave-config", "+selected-slave",
    "selected-slave", "+promoted-slave", "no-good-slave", "+slave-reconf-sent", "+slave-reconf-inprog",
    "+slave-reconf-done", "+replica-reconf-done", "+new-epoch", "+vote-for-leader", "+elected-leader",
    "+try-failover", "+failover-detected", "+failover-state-select-slave", "+failover-state-send-slaveof-noone",
    "+failover-state-wait-promotion", "+failover-state-reconf-slaves", "+failover-end", "failover-end",
    "+failover-end-for-timeout", "failover-end-for-timeout", "__sentinel__:hello",
];
/// Limits the work of `are_for_events`. No client has more names, or a longer pattern.
const EVENT_NAMES_MAX: usize = 64;
const EVENT_PATTERN_BYTES_MAX: usize = 40;

/// Returns true for a channel on which only a Sentinel may publish.
#[must_use]
pub fn is_event_channel(channel: &[u8]) -> bool {
    EVENT_CHANNELS.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(channel))
}

/// Returns true if each name is a channel of events, or a pattern for events. A pattern such as
/// `s*` is none: it is meant for other channels, and matches an event by chance.
#[must_use]
pub fn are_for_events(channels: &ChannelNames) -> bool {
    let matches_event = |pattern: &[u8]| {
        let mut comparisons_left = usize::MAX;
        pattern.len() <= EVENT_PATTERN_BYTES_MAX
            && matches!(pattern, b"*" | [b'+' | b'-' | b'[', ..])
            && EVENT_CHANNELS
                .iter()
                .any(|name| matches_pattern(pattern, name.as_bytes(), &mut comparisons_left))
    };
    channels.names.len() <= EVENT_NAMES_MAX
        && channels.names.iter().all(|name| match channels.kind {
            ChannelKind::Channel => is_event_channel(name),
            ChannelKind::Pattern => is_event_channel(name) || matches_event(name),
            ChannelKind::Sharded => false,
        })
}

wire_struct! {
    /// A node, as Sentinels announce it to clients.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AnnouncedNode {
        /// The node.
        pub node: NodeId,
        /// A name or an IP address, without brackets.
        pub host: String,
        /// The port for clients.
        pub port: u16,
    }
}

wire_struct! {
    /// Says that one node has not confirmed live messages that were published on another one.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct MessageGap {
        /// The node of the publishers.
        pub from: NodeId,
        /// The node of the subscribers.
        pub to: NodeId,
        /// The start of `from`, and the time of the last such message by its clock.
        pub version: (Boot, u64),
    }
}

wire_enum! {
    /// Whether a node can be the master. An earlier variant is preferred.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Availability {
        /// The node serves clients.
        Ready = 1,
        /// The node serves clients, but an operator drains or removes it.
        Draining = 2,
        /// The node starts, stops or is cut off.
        Unavailable = 3,
    }
}

wire_struct! {
    /// What a node with `--sentinel-master` reports to all others, regularly and after each change.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SentinelReport {
        /// The value of `--sentinel-master`.
        pub master_name: String,
        /// The sender.
        pub sender: AnnouncedNode,
        /// Whether the sender can be the master.
        pub availability: Availability,
        /// The node that the sender names as the master.
        pub master: Option<AnnouncedNode>,
        /// The newest gap that the sender knows for each pair of nodes.
        pub gaps: Vec<MessageGap>,
    }
}

impl SentinelReport {
    /// The approximate memory that the report holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.master_name.len() + 2 * self.sender.host.len() + size_of::<MessageGap>() * self.gaps.len()
    }
}
