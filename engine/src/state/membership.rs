//! The membership of the cluster: its members, and the feature level that all of them support. Only
//! shard 0 stores the membership.
//!
//! Invariant: `Membership::new` and `raise_level` never change, because nodes of all releases
//! execute them in one cluster.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Identity, Index, NodeId, ShardId};
use quorate_protocol::members::{Member, MemberList, SharedSettings};
use quorate_protocol::op::{MemberAdd, MemberOp};
use quorate_protocol::peer::{OpenSession, Work};
use quorate_protocol::placement::{LeaderChoice, PlacementRules, Zone};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::spread::Spread;
use quorate_protocol::wire::Malformed;
use quorate_protocol::wire_struct;

use crate::persistent_types::{Entry, Meta};
use crate::state::command_batch::Batch;
use crate::state::member_list::{MemberRow, MemberStanding, Members};
use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};

wire_struct! {
    /// What a member reported when it last opened a session with shard 0.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct NodeRow {
        /// The random number that identifies the member's data directory.
        pub identity: Identity,
        /// The highest feature level to which the member lets the cluster rise.
        pub level: FeatureLevel,
        /// The address to which clients of this member connect.
        pub client_address: String,
    }
}

tables! {
    /// The membership of the cluster.
    pub struct Membership {
        replicated {
            pub members: Members,
            nodes: Table<NodeId, NodeRow> = Table::new(TableId::Nodes),
            /// The feature level that the releases of all members support.
            level: Table<u8, FeatureLevel> = Table::with_rows(TableId::ClusterLevel, [(0, FeatureLevel::FIRST)]),
            /// Has no row while the rules are the default ones.
            placement: Table<u8, PlacementRules> = Table::new(TableId::PlacementRules),
            settings: Table<NodeId, SharedSettings> = Table::new(TableId::MemberSettings),
            /// Has no row until MEMBER SPREAD is used.
            spread: Table<u8, Spread> = Table::new(TableId::Spread),
        }
        local {
            changed: bool,
            shard_count: u16,
        }
    }
}

/// Reads from the log of shard 0 which data directory each node uses. Returns the identity of the
/// directory, and how often the node had started again without its earlier data when it created
/// this directory (`Boot::life`). A node needs this after a restart, because it must check
/// connections from other nodes before it knows which log entries are committed. If a node was
/// removed from the cluster, then its earlier directory is ignored, because the node may have
/// returned with another one.
#[must_use]
pub fn identities(log: &[Entry]) -> BTreeMap<NodeId, (Identity, u32)> {
    let entries = log.iter().filter(|entry| !entry.data.is_empty());
    let batches = entries.filter_map(|entry| Batch::read(entry.data.clone()).ok());
    let mut nodes = BTreeMap::new();
    for logged in batches.flat_map(|batch| batch.commands) {
        match logged.work {
            Work::OpenSession(open) => {
                let named = (open.identity, open.boot.life());
                nodes.entry(open.node).or_insert(named);
            }
            Work::Forget(node) => _ = nodes.remove(&node),
            _ => {}
        }
    }
    nodes
}

impl Membership {
    /// The membership of a new cluster.
    #[must_use]
    pub fn new(meta: &Meta) -> Self {
        Self { members: Members::new(&meta.founders), shard_count: meta.shards, ..Self::default() }
    }

    /// The membership of a restored cluster: new members, and the feature level of the old cluster.
    #[must_use]
    pub fn restored(self, meta: &Meta) -> Self {
        Self { level: self.level, ..Self::new(meta) }
    }

    /// Applies a MEMBER command of an operator, or the request of a new node to join the cluster.
    /// The reply to such a node says how often it has lost its data (`MemberRow::life`).
    pub fn change(&mut self, op: MemberOp) -> Reply {
        let joins = if let MemberOp::Join(add) = &op { Some(add.node) } else { None };
        self.changed = true;
        let result = self.members.change(op);
        self.store_placement(self.placement());
        match (result, joins) {
            (Ok(()), None) => Reply::OK,
            (Ok(()), Some(node)) => Reply::int(u64::from(self.members.life(node))),
            (Err(why), _) => Reply::error(Code::Err, why),
        }
    }

    /// Checks that a node may open a session.
    ///
    /// # Errors
    /// If the node may not open a session. The error is the reply, and says what the operator can
    /// do.
    pub fn check_session(&self, open: &OpenSession) -> Result<(), Reply> {
        let refused = |text: String| Err(Reply::error(Code::Err, text));
        if let Some(why) = self.members.session_refusal(open.node, open.identity) {
            return refused(why);
        }
        if self.nodes.get(&open.node).is_some_and(|row| row.identity != open.identity) {
            return refused(format!(
                "node {} is known with another data directory; restore that directory, or remove \
                 the member and add it again",
                open.node.0
            ));
        }
        if open.level < self.level() {
            return refused(format!(
                "the cluster has feature level {}, but this node allows only level {}; start it without \
                 --max-feature-level, or with a newer release",
                self.level(),
                open.level
            ));
        }
        Ok(())
    }

    /// Notes the data directory, release and client address of a node that has opened a session.
    pub fn note_session(&mut self, open: OpenSession) {
        let OpenSession { node, identity, level, client_address, .. } = open;
        self.nodes.insert(node, NodeRow { identity, level, client_address });
        self.changed = true;
        self.raise_level();
    }

    /// Called when a node has lost the terms and votes of its replicas. The shards then replace
    /// these replicas. The node gets a new `life`, a number that tells its old replicas from its
    /// new ones. Returns this number, or `None` if the node is unknown or the number has reached
    /// its limit.
    pub fn renounce(&mut self, node: NodeId) -> Option<u32> {
        self.changed = true;
        self.members.renounce(node)
    }

    /// Changes the address at which other nodes reach a member.
    pub fn set_address(&mut self, member: &MemberAdd) {
        self.changed |= self.members.set_address(member);
    }

    /// Stores the settings with which a member runs, unless it was removed meanwhile.
    pub fn set_settings(&mut self, node: NodeId, settings: SharedSettings) {
        if self.nodes.contains(&node) {
            self.settings.insert(node, settings);
            self.changed = true;
        }
    }

    /// Prevents further renewals of a leaving member's session. The member can be removed when the
    /// session has ended.
    pub fn close(&mut self, node: NodeId) {
        self.members.close(node);
        self.changed = true;
    }

    /// Removes a leaving member. Returns false if the member was not leaving.
    pub fn forget(&mut self, serial: u64, node: NodeId) -> bool {
        let identity = self.nodes.get(&node).map(|row| row.identity);
        let was_leaving = self.members.forget(serial, node, identity);
        if was_leaving {
            self.nodes.remove(&node);
            self.settings.remove(&node);
            self.store_placement(self.placement());
            self.changed = true;
            self.raise_level();
        }
        was_leaving
    }

    /// The cluster's feature level. All members support the features of this level.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        *self.level.get(&0).expect("the row always exists")
    }

    /// Raises the feature level to the highest one that the releases of all members support.
    fn raise_level(&mut self) {
        let of = |node| self.nodes.get(&node).map_or(FeatureLevel::FIRST, |row| row.level);
        self.raise_level_to(self.members.present().map(|(node, _)| of(node)).min().unwrap_or_default());
    }

    /// Sets the feature level, unless it is higher already.
    pub(super) fn raise_level_to(&mut self, level: FeatureLevel) {
        if level > self.level() {
            self.level.insert(0, level);
            self.changed = true;
        }
    }

    /// The level that a member reported when it last opened a session. `None` if it has opened
    /// none.
    #[must_use]
    pub fn reported_level(&self, node: NodeId) -> Option<FeatureLevel> {
        self.nodes.get(&node).map(|row| row.level)
    }

    /// Returns the list of members if it may have changed since the last call. `applied` is the
    /// index of the last applied log entry, and becomes the version of the list.
    pub fn take_list(&mut self, applied: Index) -> Option<MemberList> {
        if !core::mem::take(&mut self.changed) {
            return None;
        }
        let member = |(node, row): (NodeId, &MemberRow)| {
            let known = self.nodes.get(&node);
            Member {
                node,
                identity: known.map(|known| known.identity),
                life: row.life,
                standing: row.standing,
                client_address: known.map(|known| known.client_address.clone()).unwrap_or_default(),
                peer_address: row.peer_address.clone(),
            }
        };
        let removed = self.members.iter().filter(|(_, row)| row.standing == MemberStanding::Gone);
        Some(MemberList {
            version: applied,
            level: self.level(),
            members: self.members.present().map(member).collect(),
            removed: removed.map(|(node, row)| (node, row.life)).collect(),
            retired: self.members.retired().collect(),
            placement: self.placement(),
            spread: self.spread.get(&0).cloned(),
            settings: self.settings.iter().map(|(node, settings)| (*node, *settings)).collect(),
        })
    }

    /// The ids of the data directories with which the members have opened their sessions.
    pub fn directory_ids(&self) -> impl Iterator<Item = Identity> {
        self.nodes.iter().map(|(_, row)| row.identity)
    }

    /// The state of a member; `None` if the node was never a member.
    #[must_use]
    pub fn standing(&self, node: NodeId) -> Option<MemberStanding> {
        self.members.standing(node)
    }
}

/// Zones, chosen leaders and the spread.
impl Membership {
    /// Stores the zone with which a member runs.
    pub fn set_zone(&mut self, node: NodeId, zone: Option<Zone>) {
        let mut rules = self.placement();
        rules.zones.remove(&node);
        rules.zones.extend(zone.map(|zone| (node, zone)));
        self.store_placement(rules);
    }

    /// Applies MEMBER LEAD.
    pub fn choose_leaders(&mut self, choice: LeaderChoice) -> Reply {
        let mut rules = self.placement();
        if let Some(why) = self.choice_refusal(&choice, &rules) {
            return Reply::error(Code::Err, why);
        }
        let PlacementRules { chosen_leaders: nodes, leader_zone: zone, .. } = &mut rules;
        match choice {
            LeaderChoice::Node((node, Some(shard))) => _ = nodes.insert(shard, node),
            LeaderChoice::Auto(Some(shard)) => _ = nodes.remove(&shard),
            LeaderChoice::Node((node, None)) => {
                *nodes = (0..self.shard_count).map(|id| (ShardId(id), node)).collect();
                *zone = None;
            }
            LeaderChoice::Zone(chosen) => {
                *nodes = BTreeMap::new();
                *zone = Some(chosen);
            }
            LeaderChoice::Auto(None) => {
                *nodes = BTreeMap::new();
                *zone = None;
            }
        }
        self.store_placement(rules);
        Reply::OK
    }

    /// Applies MEMBER SPREAD. The leader of shard 0 then logs a plan.
    pub fn start_spread(&mut self) -> Reply {
        if !self.spread.contains(&0) {
            self.spread.insert(0, Spread::default());
        }
        self.request_plan();
        Reply::OK
    }

    /// Stores the first plan that was made for the present members and rules.
    pub fn set_spread(&mut self, plan: Spread) {
        if self.spread.get(&0).is_some_and(|stored| !stored.is_current && stored.revision == plan.revision) {
            self.spread.insert(0, plan);
            self.changed = true;
        }
    }

    fn request_plan(&mut self) {
        self.spread.change(&0, |spread| {
            spread.revision += 1;
            spread.is_current = false;
        });
        self.changed = true;
    }

    fn choice_refusal(&self, choice: &LeaderChoice, rules: &PlacementRules) -> Option<String> {
        let mut active = self.members.with_standing(MemberStanding::Active);
        match choice {
            LeaderChoice::Node((_, Some(shard))) | LeaderChoice::Auto(Some(shard))
                if shard.0 >= self.shard_count =>
            {
                Some(format!("this cluster has no shard {}; SHARDS lists them", shard.0))
            }
            LeaderChoice::Node((node, _)) => active
                .all(|other| other != *node)
                .then(|| format!("node {} is not an active member; MEMBERS lists them", node.0)),
            LeaderChoice::Zone(_) if !rules.uses_zones => active
                .find(|node| !rules.zones.contains_key(node))
                .map(|node| format!("node {} has no zone; start all nodes with --zone first", node.0)),
            LeaderChoice::Zone(zone) => active
                .all(|node| rules.zones.get(&node) != Some(zone))
                .then(|| format!("no active member is in zone {zone}; MEMBERS shows their zones")),
            LeaderChoice::Auto(_) => None,
        }
    }

    fn placement(&self) -> PlacementRules {
        self.placement.get(&0).cloned().unwrap_or_default()
    }

    /// Adapts the rules to the present members, and stores them.
    fn store_placement(&mut self, mut rules: PlacementRules) {
        let is_present = |node| self.standing(node).is_some_and(|standing| standing != MemberStanding::Gone);
        rules.zones.retain(|node, _| is_present(*node));
        rules.chosen_leaders.retain(|_, node| is_present(*node));
        let active = || self.members.with_standing(MemberStanding::Active);
        let with_zone = active().filter(|node| rules.zones.contains_key(node)).count();
        rules.uses_zones = with_zone > 0 && (rules.uses_zones || with_zone == active().count());
        if rules == PlacementRules::default() {
            self.placement.remove(&0);
        } else {
            self.placement.insert(0, rules);
        }
        self.request_plan();
        self.changed = true;
    }
}

impl Part for Membership {
    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        self.changed = true;
        self.load_unindexed(table, input)
    }

    fn has_counters(&self) -> bool {
        self.level.contains(&0)
    }
}
