//! Compares the settings that should be the same on all members, and combines those about eviction.
//!
//! Invariant: a leader evicts only what every member would evict. Otherwise one forgotten flag
//! would empty a durable database as soon as its node leads. A member that is down counts with the
//! settings that it has last reported.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{NodeId, Replica};
use quorate_protocol::limits::{STORE_MEMORY, STORE_MEMORY_UNLIMITED};
use quorate_protocol::members::{MemberList, SharedSettings};
use quorate_protocol::peer::Work;

use crate::capacity::usage::MemoryLimit;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Level};

/// Returns the value of one setting as an operator writes it; `None` if it has no effect.
type Show = fn(&SharedSettings) -> Option<String>;

const SETTINGS: [(&str, Show); 5] = [
    ("store-eviction", |it| Some(if it.evictable.is_empty() { "none" } else { "lru" }.into())),
    ("store-evict-databases", |it| (!it.evictable.is_empty()).then(|| it.evictable.to_string())),
    ("store-max-memory", |it| Some(size_text(it.store_max_bytes))),
    ("lease-reads", |it| Some(if it.lease_reads { "on" } else { "off" }.into())),
    ("min-election-timeout", |it| Some(format!("{}ms", it.election_timeout_min_us / 1000))),
];

fn size_text(bytes: u64) -> String {
    if bytes == STORE_MEMORY_UNLIMITED {
        return "not set".into();
    }
    let unit =
        [(30, "g"), (20, "m"), (10, "k")].into_iter().find(|(bits, _)| bytes.trailing_zeros() >= *bits);
    unit.map_or_else(|| bytes.to_string(), |(bits, unit)| format!("{}{unit}", bytes >> bits))
}

/// The settings of this node, and the stored ones of the other members.
#[derive(Debug)]
pub(super) struct MemberSettings {
    me: NodeId,
    shard_count: u16,
    configured: SharedSettings,
    by_node: BTreeMap<NodeId, SharedSettings>,
    /// The differences that the log has named.
    logged: Vec<String>,
    bug: ActiveBug,
}

impl MemberSettings {
    pub(super) fn new(
        me: NodeId,
        shard_count: u16,
        configured: SharedSettings,
        list: &MemberList,
        bug: ActiveBug,
    ) -> Self {
        let mut by_node = list.settings.clone();
        let mut own = configured;
        // Otherwise the defaults of two releases would differ during a rolling upgrade.
        if own.store_max_bytes == STORE_MEMORY_UNLIMITED && !list.level.has(LevelChange::KeysUnlimited) {
            own.store_max_bytes = STORE_MEMORY;
        }
        by_node.insert(me, own);
        Self { me, shard_count, configured, by_node, logged: Vec::new(), bug }
    }

    fn own(&self) -> SharedSettings {
        self.by_node[&self.me]
    }

    /// Takes the settings of a new member list, and logs each new difference.
    pub(super) fn update(&mut self, list: &MemberList, fx: &mut Effects) {
        let old =
            core::mem::replace(self, Self::new(self.me, self.shard_count, self.configured, list, self.bug));
        self.logged = self.differences();
        // When the level rises, the nodes announce the new default one after the other.
        let is_default =
            |it: &SharedSettings| [STORE_MEMORY, STORE_MEMORY_UNLIMITED].contains(&it.store_max_bytes);
        if self.by_node.values().all(is_default) {
            self.logged.retain(|difference| !difference.starts_with("--store-max-memory"));
        }
        for difference in self.logged.iter().filter(|difference| !old.logged.contains(difference)) {
            let line =
                format!("the settings of the members differ: {difference}; give all nodes the same value");
            fx.push(Effect::Log(Level::Warn, line));
        }
        if self.logged.is_empty() && !old.logged.is_empty() {
            fx.push(Effect::Log(Level::Info, "the settings of the members are the same again".into()));
        }
    }

    /// Returns the request for shard 0, if the list lacks the present settings of this node.
    pub(super) fn announcement(&self, list: &MemberList) -> Option<Work> {
        let is_outdated = list.get(self.me).is_some() && list.settings.get(&self.me) != Some(&self.own());
        is_outdated.then(|| Work::SetSettings((self.me, self.own())))
    }

    /// Returns the highest limit of any member, and the databases that no member protects.
    pub(super) fn key_limit(&self) -> MemoryLimit {
        let members = self.by_node.values().filter(|_| !self.bug.is(Bug::OwnEvictionSettingsUsed));
        let combined = members.fold(self.own(), |all, one| SharedSettings {
            store_max_bytes: all.store_max_bytes.max(one.store_max_bytes),
            evictable: all.evictable.intersection(one.evictable),
            ..all
        });
        MemoryLimit::of_shard(combined, self.shard_count)
    }

    /// Returns true while the settings of most voters are still to come, as in a restored cluster.
    /// A majority is enough. Otherwise one founder that never starts would prevent all eviction.
    pub(super) fn are_awaited(&self, voters: &[Replica]) -> bool {
        let known = voters.iter().filter(|voter| self.by_node.contains_key(&voter.node));
        2 * known.count() <= voters.len()
    }

    /// Returns a text for each setting that differs, with its values and their nodes.
    pub(super) fn differences(&self) -> Vec<String> {
        // Each tick calls this, so equal settings must cost little.
        if self.by_node.values().zip(self.by_node.values().skip(1)).all(|(a, b)| a == b) {
            return Vec::new();
        }
        let describe = |(name, show): (&str, Show)| {
            let mut by_value: BTreeMap<String, Vec<String>> = BTreeMap::new();
            for (node, value) in self.by_node.iter().filter_map(|(node, it)| Some((node, show(it)?))) {
                by_value.entry(value).or_default().push(node.0.to_string());
            }
            let values = by_value.iter().map(|(value, nodes)| match &nodes[..] {
                [node] => format!("{value} on node {node}"),
                nodes => format!("{value} on nodes {}", nodes.join(",")),
            });
            (by_value.len() > 1).then(|| format!("--{name} is {}", values.collect::<Vec<_>>().join(" and ")))
        };
        SETTINGS.into_iter().filter_map(describe).collect()
    }
}
