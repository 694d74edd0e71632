//! Moves replicas and leaders to the nodes that should have them.
//!
//! The member list determines which nodes should hold a shard. The leader of the shard adds and
//! removes replicas until this is so (`Shard::balance`), one change at a time.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::limits::REPLICAS;
use quorate_protocol::peer::Work;
use quorate_protocol::placement::PlacementRules;

use super::health::{Fitness, HealthWatch, Reach};
use super::local_shards::LocalShards;
use super::members::Members;
use super::peer_reports::{PeerReports, REPORT_TICKS};
use crate::effect::{Effect, Effects, Level};
use crate::journal::Meta;
use crate::persistent_types::UNKNOWN_INCARNATION;
use crate::placement::{is_in_leader_zone, rank};
use crate::router::{InternalRequest, Router};
use crate::shard::Shard;
use crate::spread::move_order::{Move, must_wait};

/// A node starts at most one transfer of leadership to a shard's preferred leader in this number of
/// ticks.
pub(super) const TRANSFER_TICKS: u64 = 24;
const _: () =
    assert!(TRANSFER_TICKS.is_multiple_of(REPORT_TICKS), "transfers are checked every `REPORT_TICKS`");

/// What this node knows about the nodes that could lead.
pub(super) struct Candidates<'a> {
    pub(super) me: NodeId,
    pub(super) fitness: Fitness,
    /// True if `reports` show whether other disks have stalled together with that of this node.
    pub(super) knows_other_disks: bool,
    pub(super) reports: &'a PeerReports,
    pub(super) health: &'a HealthWatch,
}

impl Candidates<'_> {
    fn is_willing(&self, node: NodeId) -> bool {
        !self.reports.avoids_leadership(node)
    }

    fn reaches_enough(&self, node: NodeId) -> bool {
        self.health.reach(node) != Reach::Less
    }

    /// Returns true if a shard could commit without this node, and without another impaired one.
    fn has_willing_majority(&self, voters: &[Replica]) -> bool {
        let willing = voters.iter().filter(|voter| voter.node != self.me && self.is_willing(voter.node));
        self.knows_other_disks && 2 * willing.count() > voters.len()
    }

    /// Returns the nodes that would be better leaders of a shard than this one, the best first.
    fn better_leaders(&self, id: ShardId, wanted: &[NodeId], rules: &PlacementRules) -> Vec<NodeId> {
        let willing = || wanted.iter().copied().filter(|node| self.is_willing(*node));
        let is_wanted = wanted.contains(&self.me);
        let gains_zone = |node| is_in_leader_zone(rules, node) && !is_in_leader_zone(rules, self.me);
        // As a rule, a second choice is not worth the pause of a transfer.
        let is_worthwhile = |(at, node): &(usize, NodeId)| *at == 0 || !is_wanted || gains_zone(*node);
        let is_chosen = rules.leader_zone.is_some() || rules.chosen_leaders.contains_key(&id);
        let stays = self.fitness == Fitness::SlowDisk && is_wanted && !is_chosen;
        let is_trusted = |node: &NodeId| is_chosen || !is_wanted || !self.health.may_stall_again(*node);
        let first = willing().filter(is_trusted).enumerate().find(|(_, node)| self.reaches_enough(*node));
        let preferred =
            first.filter(is_worthwhile).map(|(_, node)| node).filter(|node| *node != self.me && !stays);
        willing().filter(|node| self.health.reach(*node) == Reach::More).chain(preferred).collect()
    }
}

/// For the shards that this node leads: adds replicas on the nodes that should have one, removes
/// replicas from all other nodes, and transfers leadership.
pub(super) fn balance(
    now: u64,
    mut may_transfer: bool,
    shards: &mut LocalShards,
    members: &Members,
    candidates: &Candidates<'_>,
    fx: &mut Effects,
) {
    let Candidates { me, fitness, reports, .. } = *candidates;
    if reports.current_replicas(now, ShardId::FIRST, shards).is_none() {
        // Without a recent report of the leader of shard 0, the member list may be out of date.
        return;
    }
    let life = |node| members.life_of(node);
    let is_willing = |node| candidates.is_willing(node);
    let may_lead = |node| is_willing(node) && candidates.reaches_enough(node);
    let waiting = waiting_shards(now, shards, members, candidates);
    let mut handed_over = Vec::new();
    for (id, shard) in shards.iter_mut() {
        let wanted = members.placement().voters(id);
        shard.set_election_priority(rank(wanted, me), fitness.avoids_leadership());
        shard.compact();
        let is_lost = |replica: Replica| replica.life() < life(replica.node) || reports.is_lost(id, replica);
        let conf = shard.consensus().conf();
        let waits = waiting.contains(&id) && !conf.is_joint() && !conf.replicas().into_iter().any(is_lost);
        let has_changed =
            !waits && shard.balance(now, wanted, is_lost, life, |node| reports.is_in_contact(now, node));
        if fitness == Fitness::StalledDisk
            && !candidates.has_willing_majority(&shard.consensus().conf().voters)
        {
            continue;
        }
        let has_begun = if fitness.avoids_leadership() {
            // A leader that some members do not reach is better than none.
            shard.transfer_leadership(now, may_lead) || shard.transfer_leadership(now, is_willing)
        } else {
            let better_leaders = || candidates.better_leaders(id, wanted, &members.list().placement);
            !has_changed && may_transfer && shard.transfer_to_preferred(now, &better_leaders(), may_lead)
        };
        may_transfer &= !has_begun;
        handed_over.extend(has_begun.then(|| id.0.to_string()));
    }
    if !handed_over.is_empty() {
        fx.push(Effect::Log(Level::Info, format!("this node hands over shards {}", handed_over.join(", "))));
    }
}

/// After MEMBER SPREAD: returns the shards that must not add their new replicas yet.
fn waiting_shards(
    now: u64,
    shards: &LocalShards,
    members: &Members,
    candidates: &Candidates<'_>,
) -> BTreeSet<ShardId> {
    let mut waiting = BTreeSet::new();
    if members.list().spread.is_none() {
        return waiting;
    }
    let is_up = |node: &NodeId| candidates.health.hears(*node);
    let mut moves = Vec::new();
    for (shard, wanted) in (0..).map(ShardId).zip(&members.placement().0) {
        let Some(replicas) = candidates.reports.current_replicas(now, shard, shards) else { continue };
        let holders = Vec::from_iter(replicas.iter().map(|replica| replica.node));
        let mut to = Vec::from_iter(wanted.iter().copied().filter(|node| !holders.contains(node)));
        let mut from = Vec::from_iter(holders.iter().copied().filter(|node| !wanted.contains(node)));
        if holders.len() < wanted.len().min(REPLICAS) || !from.iter().all(is_up) {
            // The replacement of a failed replica never waits.
            to.clear();
        }
        if to.iter().any(|node| members.awaits_zone(*node)) {
            waiting.insert(shard);
        }
        if !wanted.iter().all(is_up) {
            // This move may never finish, so no other waits for it.
            from.clear();
        }
        moves.push(Move { shard, to, from });
    }
    waiting.extend(moves.iter().filter(|own| must_wait(own, &moves)).map(|own| own.shard));
    waiting
}

/// Returns true if the leaders of all shards report replicas on exactly their target nodes.
pub(super) fn are_all_in_place(
    now: u64,
    shards: &LocalShards,
    members: &Members,
    reports: &PeerReports,
) -> bool {
    (0..).map(ShardId).zip(&members.placement().0).all(|(id, wanted)| {
        reports.current_replicas(now, id, shards).is_some_and(|replicas| {
            replicas.len() == wanted.len() && replicas.iter().all(|replica| wanted.contains(&replica.node))
        })
    })
}

/// Removes those members from the cluster that are leaving and hold no replica any more. Only the
/// leader of shard 0 calls this.
pub(super) fn forget_drained_members(
    now: u64,
    meta: &Meta,
    shards: &LocalShards,
    members: &Members,
    reports: &PeerReports,
    router: &mut Router,
) {
    let is_drained = |node: &NodeId| {
        let mut all = (0..meta.shards).map(|id| reports.current_replicas(now, ShardId(id), shards));
        all.all(|replicas| {
            replicas.is_some_and(|replicas| replicas.iter().all(|replica| replica.node != *node))
        })
    };
    let leaving = members.list().members.iter().filter(|member| member.standing.is_leaving());
    for node in leaving.map(|member| member.node).filter(is_drained) {
        router.request_internally(
            now,
            ShardId::FIRST,
            Work::Forget(node),
            InternalRequest::ForgetMember(node),
        );
    }
}

/// The shards that cannot elect a leader, because at least half of their voters have lost
/// acknowledged data. They stay unavailable until an operator restores the data, because the
/// remaining replicas may lack acknowledged writes.
#[derive(Default)]
pub(super) struct LostMajorities(BTreeSet<ShardId>);

impl LostMajorities {
    /// Returns a warning for the log if there are such shards, and they have changed.
    pub(super) fn update(
        &mut self,
        shards: &LocalShards,
        members: &Members,
        reports: &PeerReports,
    ) -> Option<String> {
        let is_lost = |id: ShardId, replica: Replica| {
            replica.life() < members.life_of(replica.node)
                || reports.is_lost(id, replica)
                || reports.is_lost(id, Replica { incarnation: UNKNOWN_INCARNATION, ..replica })
        };
        let is_short = |id: ShardId, voters: &[Replica]| {
            let left = voters.iter().filter(|replica| !is_lost(id, **replica)).count();
            !voters.is_empty() && 2 * left <= voters.len()
        };
        let lacks_majority = |&(id, shard): &(ShardId, &Shard)| {
            let conf = shard.consensus().conf();
            shard.consensus().leader().is_none()
                && (is_short(id, &conf.voters) || is_short(id, &conf.outgoing))
        };
        let before =
            core::mem::replace(&mut self.0, shards.iter().filter(lacks_majority).map(|(id, _)| id).collect());
        (self.0 != before && !self.0.is_empty()).then(|| {
            let ids: Vec<_> = self.0.iter().map(|id| id.0.to_string()).collect();
            format!(
                "most replicas of shards {} have lost acknowledged data: these shards are unavailable; \
                 restore the original data directories of the lost replicas",
                ids.join(", ")
            )
        })
    }
}
