//! Starts the replicas of this node, and keeps the records of those that have stopped.
//!
//! Invariants:
//! - A replica takes part in its shard only while it has everything that it acknowledged (its
//!   standing is `Whole`). If it has lost data or was removed, it never takes part again. The
//!   leader can replace it by a new replica with a higher incarnation.
//! - Only the leader of a shard adds a new replica to it. The new replica starts in the term of
//!   that leader, with its vote given to that leader. So a node never votes twice in a term, even
//!   if it has forgotten its earlier votes.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::peer::{LedShard, RaftMessage};

use super::local_shards::{LocalShards, StoppedReplica, incarnation_of};
use super::pending_writes::PendingWrites;
use crate::consensus::is_of_leader;
use crate::deliberate_bugs::Bug;
use crate::effect::{Effect, Effects, Level};
use crate::journal::{
    Configuration, Damage, File, HardState, Meta, Recovered, Refusal, ReplicaRecord, Standing,
};
use crate::persistent_types::UNKNOWN_INCARNATION;
use crate::placement::{Placement, Ring, rank};
use crate::shard::{LoadError, LoadedReplica, ReplicaConfig, Shard};

pub(super) struct ReplicaManager {
    meta: Meta,
    config: ReplicaConfig,
    /// The records of replicas that have lost data or were removed. They stay, so that their
    /// incarnations are never used again.
    inactive: BTreeMap<ShardId, ReplicaRecord>,
    unwritten: Vec<(ShardId, ReplicaRecord)>,
    unneeded_files: Vec<File>,
    /// Shards whose message files were damaged or missing when the node started.
    unreadable: BTreeMap<ShardId, Damage>,
    /// The first data that this release could not decode when the node started.
    undecodable: Option<Refusal>,
}

/// Returns the first set of replicas of a shard in a new cluster.
#[must_use]
pub(crate) fn founding(shard: ShardId, meta: &Meta) -> Configuration {
    let ring = Ring::new(meta.founders.iter().map(|(node, _)| *node));
    founded_by(&ring.voters(shard))
}

fn founded_by(nodes: &[NodeId]) -> Configuration {
    let founder = |&node: &NodeId| Replica { node, incarnation: 0 };
    Configuration::founding(nodes.iter().map(founder).collect(), Vec::new())
}

/// Returns true if the report of a shard's leader shows that the local replica was removed.
pub(super) fn is_removed(shard: &Shard, led: &LedShard) -> bool {
    let me = shard.consensus().me();
    led.term >= shard.consensus().term() && led.next > me.serial() && !led.replicas.contains(&me)
}

impl ReplicaManager {
    pub(super) fn new(meta: Meta, config: ReplicaConfig) -> Self {
        Self {
            meta,
            config,
            inactive: BTreeMap::new(),
            unwritten: Vec::new(),
            unneeded_files: Vec::new(),
            unreadable: BTreeMap::new(),
            undecodable: None,
        }
    }

    pub(super) fn unreadable(&self) -> &BTreeMap<ShardId, Damage> {
        &self.unreadable
    }

    pub(super) fn undecodable(&self) -> Option<&Refusal> {
        self.undecodable.as_ref()
    }

    /// Starts the replicas of the data directory, and those that this node holds as a founder.
    pub(super) fn start_all(
        &mut self,
        now: u64,
        mut stored: Recovered,
        placement: &Placement,
        log: &mut Effects,
    ) -> LocalShards {
        let mut running = BTreeMap::new();
        for id in (0..self.meta.shards).map(ShardId) {
            let config =
                ReplicaConfig { shard: id, rank: rank(placement.voters(id), self.meta.node), ..self.config };
            let started = match stored.records.remove(&id).and_then(|record| self.with_bugs(id, record)) {
                None => self.bootstrap(now, config, placement),
                Some(record) if record.standing != Standing::Whole => {
                    self.inactive.insert(id, record);
                    None
                }
                Some(record) => {
                    let loaded = LoadedReplica {
                        record,
                        snapshot: stored.snapshots.remove(&id).unwrap_or_default(),
                        messages: stored.messages.remove(&id).unwrap_or_default(),
                        kept_terms: stored.kept_terms.remove(&id).unwrap_or_default(),
                        entries: stored.entries.remove(&id).unwrap_or_default(),
                    };
                    self.restart(now, config, loaded, log)
                }
            };
            running.extend(started.map(|shard| (id, shard.into())));
        }
        LocalShards::new(running, self.meta.shards)
    }

    fn with_bugs(&self, id: ShardId, mut record: ReplicaRecord) -> Option<ReplicaRecord> {
        if self.config.bug.is(Bug::ConfigurationForgotten) {
            record.conf = founding(id, &self.meta);
        }
        (!self.config.bug.is(Bug::LostReplicaActs) || record.standing != Standing::Lost).then_some(record)
    }

    fn bootstrap(&self, now: u64, config: ReplicaConfig, placement: &Placement) -> Option<Shard> {
        let mut conf = founding(config.shard, &self.meta);
        if config.bug.is(Bug::FoundedBySpread) {
            conf = founded_by(placement.voters(config.shard));
        }
        let is_founder = conf.replicas().iter().any(|replica| replica.node == self.meta.node);
        is_founder.then(|| Shard::bootstrap(now, config, 0, HardState::default(), conf, &self.meta))
    }

    fn restart(
        &mut self,
        now: u64,
        config: ReplicaConfig,
        loaded: LoadedReplica,
        log: &mut Effects,
    ) -> Option<Shard> {
        let (id, record) = (config.shard, loaded.record.clone());
        match Shard::recovered(now, config, loaded, &self.meta) {
            Ok(shard) => return Some(shard),
            Err(LoadError::Undecodable(what)) => {
                self.undecodable.get_or_insert(Refusal::Undecodable(what));
            }
            Err(LoadError::Damaged(malformed)) => {
                let text = format!(
                    "cannot read the snapshot of shard {} ({malformed}): the local replica is inactive until the \
                     leader of the shard replaces it",
                    id.0
                );
                log.push(Effect::Log(Level::Warn, text));
                let file = File::Snapshot(id, record.snapshot.0);
                self.unreadable.insert(id, Damage { file, offset: 0, what: malformed.0.into() });
                self.deactivate(id, StoppedReplica { record, message_files: Vec::new() }, Standing::Lost);
            }
        }
        None
    }

    /// Returns true if the leader of a shard has added a replica on this node: its message names an
    /// incarnation that the node does not know.
    pub(super) fn is_for_new_replica(&self, message: &RaftMessage, shards: &LocalShards) -> bool {
        let (id, incarnation) = (message.shard, message.to.incarnation);
        let last =
            || shards.get(id).map(incarnation_of).or(self.inactive.get(&id).map(|record| record.incarnation));
        id.0 < self.meta.shards && is_of_leader(message.kind) && incarnation > last().unwrap_or(0)
    }

    /// Creates the new replica that a leader's message names, in place of the `former` one.
    pub(super) fn create(
        &mut self,
        now: u64,
        message: &RaftMessage,
        former: Option<StoppedReplica>,
        log: &mut Effects,
    ) -> Shard {
        let (id, incarnation) = (message.shard, message.to.incarnation);
        self.unneeded_files.extend(former.into_iter().flat_map(|former| former.message_files));
        self.inactive.remove(&id);
        let text = format!("this node now holds a replica of shard {} (incarnation {incarnation})", id.0);
        log.push(Effect::Log(Level::Info, text));
        let config = ReplicaConfig { shard: id, ..self.config };
        let hard = HardState { term: message.term, vote: message.from };
        Shard::bootstrap(now, config, incarnation, hard, founding(id, &self.meta), &self.meta)
    }

    /// Notes that a replica has lost acknowledged entries. The leader then replaces it.
    pub(super) fn mark_lost(&mut self, id: ShardId, replica: StoppedReplica, log: &mut Effects) {
        self.deactivate(id, replica, Standing::Lost);
        let text = format!(
            "the data directory has lost log entries of shard {} that this node had acknowledged: it is an older copy, \
             or the disk has dropped synced data. The other nodes replace this replica; check the disk",
            id.0
        );
        log.push(Effect::Log(Level::Warn, text));
    }

    /// Notes that the leader has removed a replica.
    pub(super) fn mark_removed(&mut self, id: ShardId, replica: StoppedReplica, log: &mut Effects) {
        self.deactivate(id, replica, Standing::Absent);
        log.push(Effect::Log(Level::Info, format!("this node no longer holds a replica of shard {}", id.0)));
    }

    fn deactivate(&mut self, id: ShardId, replica: StoppedReplica, standing: Standing) {
        let record = ReplicaRecord { standing, snapshot: (0, 0), ..replica.record };
        self.unneeded_files.extend(replica.message_files);
        self.unwritten.push((id, record.clone()));
        self.inactive.insert(id, record);
    }

    /// Returns the replicas that have lost acknowledged data and are not replaced yet, as shard and
    /// incarnation.
    pub(super) fn lost(&self) -> impl Iterator<Item = (ShardId, u32)> {
        let lost = self.inactive.iter().filter(|(_, record)| record.standing == Standing::Lost);
        lost.map(|(&id, record)| (id, record.incarnation))
    }

    /// Returns true if the record of a replica was unreadable. The node cannot know what that
    /// replica has acknowledged or voted, so it must ask shard 0 for a new life.
    pub(super) fn needs_new_life(&self) -> bool {
        self.inactive.values().any(is_unknown)
    }

    /// Called when shard 0 has declared all earlier replicas of this node lost. The leaders of the
    /// shards then remove them and give the node new ones.
    pub(super) fn begin_life(&mut self, life: u32) {
        for (id, record) in self.inactive.iter_mut().filter(|(_, record)| is_unknown(record)) {
            // The incarnations of all earlier replicas of this node are lower than this number, so
            // none of them is used again.
            record.standing = Standing::Absent;
            record.incarnation = Replica::new(self.meta.node, life, 0).incarnation;
            self.unwritten.push((*id, record.clone()));
        }
    }

    pub(super) fn flush(&mut self, writes: &mut PendingWrites) {
        writes.add_stopped(core::mem::take(&mut self.unwritten), core::mem::take(&mut self.unneeded_files));
    }
}

fn is_unknown(record: &ReplicaRecord) -> bool {
    record.standing == Standing::Lost && record.incarnation == UNKNOWN_INCARNATION
}
