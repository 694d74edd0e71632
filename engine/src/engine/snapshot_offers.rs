//! The snapshots that leaders offer to this node, and the replicas that wait for room for theirs.
//! `capacity/admission/offers.rs` decides.
//!
//! A replica waits by ignoring the offer, which its leader repeats every few seconds.

use alloc::collections::BTreeMap;

use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::resources::SnapshotNeeds;

use super::local_shards::LocalShards;
use crate::capacity::admission::offers::{Fetching, Lack};
use crate::shard::Shard;

/// An offer that is neither fetched nor repeated within this time is forgotten.
const OFFER_VALID_US: u64 = 10_000_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Offer {
    pub at_us: u64,
    pub index: Index,
    pub needs: SnapshotNeeds,
    pub lack: Option<Lack>,
}

/// The newest offer for each replica that has not installed its snapshot.
#[derive(Debug, Default)]
pub(super) struct SnapshotOffers(BTreeMap<ShardId, Offer>);

impl SnapshotOffers {
    pub(super) fn insert(&mut self, id: ShardId, offer: Offer) {
        self.0.insert(id, offer);
    }

    pub(super) fn forget_old(&mut self, now: u64, shards: &LocalShards) {
        self.0.retain(|id, offer| {
            let Some(shard) = shards.get(*id) else { return false };
            shard.applied() < offer.index && (shard.awaits_snapshot() || now < offer.at_us + OFFER_VALID_US)
        });
    }

    pub(super) fn fetching(&self, shards: &LocalShards) -> Fetching {
        let mut sum = Fetching::default();
        for (id, Offer { needs, .. }) in &self.0 {
            let Some(shard) = shards.get(*id).filter(|shard| shard.has_fetch()) else { continue };
            let unfetched_bytes =
                shard.fetch_progress().map_or(0, |(bytes, _)| needs.disk_bytes.saturating_sub(bytes));
            sum.unfetched_bytes = sum.unfetched_bytes.saturating_add(unfetched_bytes);
            sum.estimated_bytes = sum.estimated_bytes.saturating_add(needs.estimated_bytes);
            sum.memory_bytes = sum.memory_bytes.saturating_add(needs.memory_bytes);
        }
        sum
    }

    /// The least memory of all replicas, once those that fetch a snapshot have loaded it.
    pub(super) fn least_memory_bytes(&self, shards: &LocalShards) -> u64 {
        let least_bytes = |(id, shard): (ShardId, &Shard)| {
            let fetched = self.0.get(&id).filter(|_| shard.has_fetch());
            fetched.and_then(|offer| *offer.needs.least_bytes).unwrap_or_else(|| shard.least_memory_bytes())
        };
        shards.iter().map(least_bytes).fold(0, u64::saturating_add)
    }

    /// Returns true if the shard must make room for the snapshot: the replica takes it, or the
    /// shard needs the replica and can free disk space for it.
    pub(super) fn is_binding(&self, id: ShardId) -> bool {
        self.0.get(&id).is_some_and(|offer| match offer.lack {
            None => true,
            Some(Lack::Disk(_)) => offer.needs.is_needed(),
            Some(Lack::Memory(_)) => false,
        })
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = (ShardId, (SnapshotNeeds, Lack))> {
        self.0.iter().filter_map(|(id, offer)| Some((*id, (offer.needs, offer.lack?))))
    }
}
