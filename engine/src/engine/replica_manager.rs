//! The replica manager: decides which shards this node holds and leads, together with the other
//! nodes.
//!
//! For this, each node reports to the others which shards it leads, and which of its replicas have
//! lost data.
//!
//! Invariants:
//! - A replica takes part in its shard only while it has everything that it acknowledged (its
//!   standing is `Whole`). If it has lost data or was removed, it never takes part again. The
//!   leader can replace it by a new replica with a higher number (the *incarnation*).
//! - Only the leader of a shard adds a new replica to it. The new replica starts in the term of
//!   that leader, with its vote given to that leader. So a node never votes twice in a term, even
//!   if it has forgotten its earlier votes.
//! - The member list determines which nodes should hold a shard. The leader of the shard adds and
//!   removes replicas until this is so (`Shard::balance`), one change at a time.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{NodeId, Replica, ShardId, Term};
use quorate_protocol::members::MemberList;
use quorate_protocol::peer::{LedShard, RaftFrame, RaftMessage, Work};

use super::members::Contacts;
use super::{Engine, LEADING_TICKS};
use crate::consensus::is_of_leader;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Level};
use crate::journal::{Configuration, Damage, Entry, File, HardState, Meta, Refusal, ReplicaRecord, Standing};
use crate::placement::Ring;
use crate::router::InternalRequest;
use crate::shard::{LoadError, LoadedReplica, ReplicaConfig, Shard};
use crate::state::queues::FileNumber;

/// A node starts at most one transfer of leadership to a shard's preferred leader in this number of
/// ticks.
const TRANSFER_EVERY_TICKS: u64 = 24;
const _: () = assert!(
    TRANSFER_EVERY_TICKS.is_multiple_of(LEADING_TICKS),
    "transfers are checked every `LEADING_TICKS`"
);
/// After this time, the report of a leader about the replicas of its shard is too old to rely on.
const LEADER_REPORT_VALID_US: u64 = 1_000_000;

/// The inactive replicas of this node, and what other nodes have reported about their replicas.
#[derive(Default)]
pub(super) struct Replicas {
    /// The records of local replicas that have lost data or were removed. Each record contains the
    /// incarnation (the number) of its replica, so that the number is never used again.
    idle: BTreeMap<ShardId, ReplicaRecord>,
    /// Changed replica records, which the next `Persist` will write to the disk.
    rows: Vec<(ShardId, ReplicaRecord)>,
    /// Files of removed replicas, which can be deleted.
    pub(super) unneeded: Vec<File>,
    /// Shards whose message files were damaged or missing when the node started.
    unreadable: BTreeMap<ShardId, Damage>,
    /// The first data that this release could not decode when the node started.
    undecodable: Option<Refusal>,
    /// Replicas of other nodes that have lost acknowledged data.
    lost: BTreeSet<(ShardId, Replica)>,
    /// Shards that cannot elect a leader, because too many voters have lost their data.
    without_majority: BTreeSet<ShardId>,
    /// For each shard, the newest report of its leader, and the time at which this report arrived.
    led: BTreeMap<ShardId, (u64, LedShard)>,
    /// All other members of the cluster.
    peers: BTreeSet<NodeId>,
    /// Other nodes that have reported that they avoid leadership, for example because of a slow
    /// disk.
    avoids_leadership: BTreeSet<NodeId>,
    contacts: Contacts,
    pub(super) resigning: bool,
    ticks: u64,
    notices: Vec<(Level, alloc::string::String)>,
}

/// Returns the first set of replicas of a shard in a new cluster.
#[must_use]
pub(crate) fn founding(shard: ShardId, meta: &Meta) -> Configuration {
    let ring = Ring::new(meta.founders.iter().map(|(node, _)| *node));
    let founder = |node: NodeId| Replica { node, incarnation: 0 };
    Configuration::founding(ring.voters(shard).into_iter().map(founder).collect(), Vec::new())
}

/// Returns the rank of a node in the elections of a shard: its index in the list of voters that the
/// hash ring assigns to the shard. The preferred leader has rank 0.
#[must_use]
pub(super) fn rank(voters: &[NodeId], node: NodeId) -> usize {
    voters.iter().position(|voter| *voter == node).unwrap_or(voters.len())
}

/// In tests with deliberate bugs: changes the record with which a replica starts.
pub(super) fn apply_start_bugs(
    row: Option<ReplicaRecord>,
    shard: ShardId,
    meta: &Meta,
    bug: ActiveBug,
) -> Option<ReplicaRecord> {
    let row = row.filter(|row| !bug.is(Bug::LostReplicaActs) || row.standing != Standing::Lost)?;
    Some(if bug.is(Bug::ConfigurationForgotten) {
        ReplicaRecord { conf: founding(shard, meta), ..row }
    } else {
        row
    })
}

impl Replicas {
    pub(super) fn new(members: &MemberList, me: NodeId) -> Self {
        let mut replicas = Self::default();
        replicas.set_peers(members, me);
        replicas
    }

    /// Returns true if another node has reported that it avoids leadership.
    pub(super) fn avoids_leadership(&self, node: NodeId) -> bool {
        self.avoids_leadership.contains(&node)
    }

    /// Sets the nodes to which this node (`me`) sends its regular reports: all other members.
    pub(super) fn set_peers(&mut self, members: &MemberList, me: NodeId) {
        self.peers = members.members.iter().map(|member| member.node).filter(|node| *node != me).collect();
    }

    /// Starts the replica of a shard from the data directory. Returns `None` if this node has no
    /// replica of the shard, or only one that was removed or has lost data.
    pub(super) fn revive(
        &mut self,
        now: u64,
        replica_config: ReplicaConfig,
        row: Option<ReplicaRecord>,
        (snapshot, messages): (Bytes, BTreeMap<FileNumber, Bytes>),
        entries: Vec<Entry>,
        meta: &Meta,
    ) -> Option<Shard> {
        let Some(row) = row else {
            let conf = founding(replica_config.shard, meta);
            let founder = conf.replicas().iter().any(|replica| replica.node == meta.node);
            return founder.then(|| Shard::newborn(now, replica_config, 0, HardState::default(), conf, meta));
        };
        if row.standing != Standing::Whole {
            self.idle.insert(replica_config.shard, row);
            return None;
        }
        let loaded = LoadedReplica { row: row.clone(), snapshot, messages, entries };
        match Shard::recovered(now, replica_config, loaded, meta) {
            Ok(shard) => Some(shard),
            Err(LoadError::Undecodable(what)) => {
                self.undecodable.get_or_insert(Refusal::Undecodable(what));
                None
            }
            Err(LoadError::Damaged(malformed)) => {
                let text = format!(
                    "cannot read the snapshot of shard {} ({malformed}): the local replica is inactive until the \
                     leader of the shard replaces it",
                    replica_config.shard.0
                );
                self.notices.push((Level::Warn, text));
                let file = File::Snapshot(replica_config.shard, row.snapshot.0);
                let damage = Damage { file, offset: 0, what: malformed.0.into() };
                self.unreadable.insert(replica_config.shard, damage);
                self.lose(replica_config.shard, row);
                None
            }
        }
    }

    fn lose(&mut self, shard: ShardId, row: ReplicaRecord) {
        let row = ReplicaRecord { standing: Standing::Lost, snapshot: (0, 0), ..row };
        self.rows.push((shard, row.clone()));
        self.idle.insert(shard, row);
    }

    /// Returns the shards whose local replica has lost acknowledged data and is not replaced yet.
    pub(super) fn lost_here(&self) -> impl Iterator<Item = ShardId> {
        self.idle.iter().filter(|(_, row)| row.standing == Standing::Lost).map(|(&shard, _)| shard)
    }

    /// Returns the changed records of lost and removed replicas, which must be written to the disk.
    /// The caller must put them before the records of all other replicas: if this node has got a
    /// new replica of the same shard in this turn, the new record must come last.
    pub(super) fn take_rows(&mut self) -> Vec<(ShardId, ReplicaRecord)> {
        core::mem::take(&mut self.rows)
    }
}

impl Engine {
    /// Returns why the caller must discard this engine before its first turn, and leave the data
    /// directory unchanged: this release cannot decode a part of it.
    #[must_use]
    pub fn directory_refusal(&self) -> Option<&Refusal> {
        self.replicas.undecodable.as_ref()
    }

    /// Returns the shards whose message files were damaged when the node started. If there are
    /// any, the server discards this engine before its first turn and opens the data directory
    /// again, with these shards in `Options::unreadable`. The journal then treats the snapshots as
    /// damaged files and does not delete them, because each may be the only copy. If the server
    /// continues with this engine instead, the engine treats these replicas as lost.
    #[must_use]
    pub fn unreadable(&self) -> &BTreeMap<ShardId, Damage> {
        &self.replicas.unreadable
    }

    pub(super) fn raft(&mut self, mono: u64, from: NodeId, frame: RaftFrame, fx: &mut Effects) {
        let is_waiting =
            self.founding_check.is_waiting() && !self.replica_config.bug.is(Bug::NewDirectoryVotes);
        if is_waiting || self.founding_check.is_refused() {
            return;
        }
        self.replicas.peers.insert(from);
        if frame.unix_ms > 0 {
            self.wall_clocks.heard(mono, from, frame.unix_ms);
        }
        if let Some(version) = frame.members_version {
            self.send_members(from, version, fx);
            self.replicas.contacts.record_report(mono, from, version >= self.members.version);
            if frame.avoids_leadership {
                self.replicas.avoids_leadership.insert(from);
            } else {
                self.replicas.avoids_leadership.remove(&from);
            }
            // This frame is a report with all lost replicas of its sender. So the former list is
            // deleted here: replicas that are missing in the new list were replaced or repaired.
            self.replicas.lost.retain(|(_, lost)| lost.node != from);
        }
        if let Some(members) = frame.members {
            self.update_members(members, fx);
        }
        for (shard, incarnation) in frame.lost {
            self.replicas.lost.insert((shard, Replica { node: from, incarnation }));
        }
        for message in frame.messages {
            if message.from.node != from || message.to.node != self.me {
                continue;
            }
            self.make_replica(mono, &message);
            let shard = self.shards.get_mut(&message.shard);
            if let Some(shard) = shard.filter(|shard| self.resources.may_store(shard, &message)) {
                let id = message.shard;
                self.ready_shards.insert(id);
                shard.receive(mono, message, &self.meta);
                if shard.consensus().has_lost_entries() {
                    self.lose_replica(id);
                }
            }
        }
        for word in frame.cache {
            self.receive_cache_word(mono, from, word);
        }
        for led in frame.leading {
            if led.shard.0 < self.meta.shards {
                self.receive_leader_report(mono, from, led);
            }
        }
    }

    /// Creates a local replica if the leader of a shard has added one on this node. The node learns
    /// this from the leader's first message to the new replica: the message names an incarnation (a
    /// replica number) that the node does not know.
    fn make_replica(&mut self, mono: u64, message: &RaftMessage) {
        let (id, incarnation) = (message.shard, message.to.incarnation);
        if id.0 >= self.meta.shards || !is_of_leader(message.kind) || incarnation == 0 {
            return;
        }
        let held = self.shards.get(&id).map(|shard| shard.consensus().me().incarnation);
        let last = held.or(self.replicas.idle.get(&id).map(|row| row.incarnation));
        if last.is_some_and(|last| last >= incarnation) {
            return;
        }
        self.drop_replica(id);
        self.replicas.idle.remove(&id);
        let replica_config = ReplicaConfig { shard: id, ..self.replica_config };
        let hard = HardState { term: message.term, vote: message.from };
        let conf = founding(id, &self.meta);
        let shard = Shard::newborn(mono, replica_config, incarnation, hard, conf, &self.meta);
        self.shards.insert(id, shard);
        self.router.hold_replica(id);
        let text = format!("this node now holds a replica of shard {} (incarnation {incarnation})", id.0);
        self.replicas.notices.push((Level::Info, text));
    }

    /// Ends a replica that has lost acknowledged entries. The leader then replaces it.
    fn lose_replica(&mut self, id: ShardId) {
        let Some(row) = self.drop_replica(id) else { return };
        self.replicas.lose(id, row);
        let text = format!(
            "the data directory has lost log entries of shard {} that this node had acknowledged: it is an older copy, \
             or the disk has dropped synced data. The other nodes replace this replica; check the disk",
            id.0
        );
        self.replicas.notices.push((Level::Warn, text));
    }

    pub(super) fn drop_replica(&mut self, id: ShardId) -> Option<ReplicaRecord> {
        let mut shard = self.shards.remove(&id)?;
        self.final_outputs.append(&mut shard.give_up_all());
        self.replicas.unneeded.append(&mut shard.all_message_files());
        let row = shard.into_row(&mut self.deferred);
        self.router.skipped(id);
        self.router.drop_replica(id);
        self.leading_changed |= self.leading.remove(&id).is_some();
        Some(row)
    }

    /// Processes the report of a shard's leader, which lists the replicas of the shard. If the
    /// local replica is no longer among them, removes it.
    fn receive_leader_report(&mut self, mono: u64, from: NodeId, led: LedShard) {
        let id = led.shard;
        if let Some(shard) = self.shards.get(&id) {
            let consensus = shard.consensus();
            let me = consensus.me();
            let removed =
                led.term >= consensus.term() && led.next > me.serial() && !led.replicas.contains(&me);
            if removed {
                let row = self.drop_replica(id).expect("the shard exists");
                let row = ReplicaRecord { standing: Standing::Absent, snapshot: (0, 0), ..row };
                self.replicas.rows.push((id, row.clone()));
                self.replicas.idle.insert(id, row);
                let text = format!("this node no longer holds a replica of shard {}", id.0);
                self.replicas.notices.push((Level::Info, text));
            }
        }
        if !self.shards.contains_key(&id) {
            self.router.set_route(mono, id, Some(from), led.term);
        }
        let newest = self.replicas.led.get(&id).map_or(0, |(_, known)| known.term);
        if led.term >= newest {
            self.required_nodes.store(mono, id, led.required.clone());
            self.replicas.led.insert(id, (mono, led));
        }
    }

    /// Reports to all other nodes which shards this node leads, and which of its replicas have lost
    /// data.
    pub(super) fn report_to_peers(&self, fx: &mut Effects) {
        let led = |(&shard, &term): (&ShardId, &Term)| {
            let conf = self.shards.get(&shard)?.consensus().conf();
            let required = self.required_nodes.of(shard).to_vec();
            Some(LedShard { shard, term, next: conf.next, replicas: conf.replicas(), required })
        };
        let leading: Vec<LedShard> = self.leading.iter().filter_map(led).collect();
        let lost = self.replicas.lost_here().map(|shard| (shard, self.replicas.idle[&shard].incarnation));
        let lost: Vec<_> = lost.collect();
        for &to in &self.replicas.peers {
            let (leading, lost) = (leading.clone(), lost.clone());
            let frame = RaftFrame {
                leading,
                lost,
                avoids_leadership: self.avoids_leadership(),
                unix_ms: self.wall_clocks.own_unix_ms(),
                members_version: Some(self.members.version),
                ..RaftFrame::default()
            };
            fx.push(Effect::Raft { to, frame });
        }
    }

    fn avoids_leadership(&self) -> bool {
        self.replicas.resigning || self.resources.disk.is_full() || self.disk_speed.is_stalled()
    }

    /// For the shards that this node leads: adds replicas on the nodes that should have one,
    /// removes replicas from all other nodes, and transfers leadership to the preferred leader.
    pub(super) fn manage_replicas(&mut self, mono: u64) {
        let oldest_write = self.awaiting_sync.front().map(|awaiting_sync| awaiting_sync.since);
        self.replicas.notices.extend(self.disk_speed.tick(mono, oldest_write));
        self.replicas.ticks += 1;
        if !self.replicas.ticks.is_multiple_of(LEADING_TICKS) {
            return;
        }
        self.update_stop_risk(mono);
        if self.replicas.ticks.is_multiple_of(TRANSFER_EVERY_TICKS) {
            self.forget_members(mono);
            self.warn_of_lost_majorities();
        }
        self.renounce_unknown(mono);
        let avoids_leadership = self.avoids_leadership();
        let mut may_transfer = self.replicas.ticks.is_multiple_of(TRANSFER_EVERY_TICKS);
        if self.current_replicas(mono, ShardId::FIRST).is_none() {
            // This node has no recent report of the leader of shard 0. So its member list may be
            // out of date, and it must not change any replicas.
            return;
        }
        let current_lives = self.current_lives();
        for (&id, shard) in &mut self.shards {
            let wanted = self.ring.voters(id);
            shard.set_election_priority(rank(&wanted, self.me), avoids_leadership);
            shard.compact();
            let (lost, avoiding) = (&self.replicas.lost, &self.replicas.avoids_leadership);
            let life = |node: NodeId| current_lives.get(&node).copied().unwrap_or(0);
            let is_lost =
                |replica: Replica| replica.life() < life(replica.node) || lost.contains(&(id, replica));
            // On a slow disk, an election costs more than a preferred leader is worth.
            let stays = self.disk_speed.is_slow()
                && wanted.contains(&self.me)
                && !shard.consensus().has_given_lease_up();
            let is_in_contact = |node| self.replicas.contacts.is_confirmed(mono, node);
            let changed = shard.balance(mono, &wanted, is_lost, life, is_in_contact);
            if avoids_leadership {
                shard.transfer_leadership(mono, |node| avoiding.contains(&node));
            } else if !changed && may_transfer && !stays {
                may_transfer = !shard.transfer_to_preferred(mono, &wanted, |node| avoiding.contains(&node));
            }
        }
    }

    /// Returns, for each member, how often the node has declared all its earlier replicas lost.
    /// This number (the "life") is part of each incarnation (replica number). So a replica with a
    /// lower life is known to be lost.
    fn current_lives(&self) -> BTreeMap<NodeId, u32> {
        self.members.members.iter().map(|member| (member.node, member.life)).collect()
    }

    /// If the record of a replica is unreadable, this node cannot know what that replica has
    /// acknowledged or voted. The node then asks shard 0 to declare all its earlier replicas lost.
    /// After that, the leaders of the shards remove these replicas and give the node new ones.
    fn renounce_unknown(&mut self, mono: u64) {
        let unknown = |row: &ReplicaRecord| row.standing == Standing::Lost && row.incarnation == u32::MAX;
        if !self.replicas.idle.values().any(unknown) {
            return;
        }
        let Some(life) = self.sessions.renounce(mono, &mut self.router) else { return };
        for (id, row) in self.replicas.idle.iter_mut().filter(|(_, row)| unknown(row)) {
            // The incarnations of all earlier replicas of this node are lower than this number, so
            // none of them is used again.
            row.standing = Standing::Absent;
            row.incarnation = Replica::new(self.me, life, 0).incarnation;
            self.replicas.rows.push((*id, row.clone()));
        }
    }

    /// Logs a warning if a shard cannot elect a leader because at least half of its voters have
    /// lost acknowledged data. Such a shard stays unavailable until an operator restores the data,
    /// because the remaining replicas may lack acknowledged writes.
    fn warn_of_lost_majorities(&mut self) {
        let (lost, current_lives) = (&self.replicas.lost, self.current_lives());
        let is_lost = |shard: ShardId, replica: Replica| {
            let any = Replica { incarnation: u32::MAX, ..replica };
            // True if the node has declared all its earlier replicas lost, and this is one of them.
            let renounced = current_lives.get(&replica.node).is_some_and(|life| replica.life() < *life);
            renounced || lost.contains(&(shard, replica)) || lost.contains(&(shard, any))
        };
        let short = |shard: ShardId, voters: &[Replica]| {
            let left = voters.iter().filter(|replica| !is_lost(shard, **replica)).count();
            !voters.is_empty() && 2 * left <= voters.len()
        };
        let lacks_majority = |id: ShardId, shard: &Shard| {
            let conf = shard.consensus().conf();
            shard.consensus().leader().is_none() && (short(id, &conf.voters) || short(id, &conf.outgoing))
        };
        let without_majority = self.shards.iter().filter(|(id, shard)| lacks_majority(**id, shard));
        let without_majority: BTreeSet<ShardId> = without_majority.map(|(id, _)| *id).collect();
        if without_majority == self.replicas.without_majority {
            return;
        }
        if !without_majority.is_empty() {
            let shards: Vec<_> = without_majority.iter().map(|shard| format!("{}", shard.0)).collect();
            let text = format!(
                "most replicas of shards {} have lost acknowledged data: these shards are unavailable; \
                 restore the original data directories of the lost replicas",
                shards.join(", ")
            );
            self.replicas.notices.push((Level::Warn, text));
        }
        self.replicas.without_majority = without_majority;
    }

    /// Removes those members from the cluster that are leaving and hold no replica any more. Only
    /// the leader of shard 0 does this.
    fn forget_members(&mut self, mono: u64) {
        if !self.leads_first_shard() {
            return;
        }
        let leaving = self.members.members.iter().filter(|member| member.standing.is_leaving());
        let holds_none = |node: &NodeId| {
            (0..self.meta.shards).map(ShardId).all(|shard| {
                let Some(replicas) = self.current_replicas(mono, shard) else { return false };
                replicas.iter().all(|replica| replica.node != *node)
            })
        };
        let free: Vec<NodeId> = leaving.map(|member| member.node).filter(holds_none).collect();
        for node in free {
            self.router.request_internally(
                mono,
                ShardId::FIRST,
                Work::Forget(node),
                InternalRequest::ForgetMember(node),
            );
        }
    }

    /// Returns the replicas of a shard. If this node leads the shard, they come from its own data,
    /// otherwise from the last report of the leader. `None` if that report is too old.
    fn current_replicas(&self, mono: u64, shard: ShardId) -> Option<Vec<Replica>> {
        if let Some(led) = self.shards.get(&shard).filter(|shard| shard.leading().is_some()) {
            return Some(led.consensus().conf().replicas());
        }
        let (heard, led) = self.replicas.led.get(&shard)?;
        (mono < heard + LEADER_REPORT_VALID_US).then(|| led.replicas.clone())
    }

    /// Passes the collected log lines to the server, which writes them to its log output.
    pub(super) fn log_notices(&mut self, fx: &mut Effects) {
        fx.extend(self.replicas.notices.drain(..).map(|(level, line)| Effect::Log(level, line)));
    }

    /// Returns the nodes that hold a replica of a shard, as far as this node knows.
    pub(super) fn replicas_of(&self, shard: ShardId) -> Vec<NodeId> {
        let replicas = match (self.shards.get(&shard), self.replicas.led.get(&shard)) {
            (Some(shard), _) => shard.consensus().conf().replicas(),
            (None, Some((_, led))) => led.replicas.clone(),
            (None, None) => Vec::new(),
        };
        replicas.into_iter().map(|replica| replica.node).collect()
    }
}
