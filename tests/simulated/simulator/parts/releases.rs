//! The releases that simulated nodes run.

use quorate_engine::engine::Config;
use quorate_harness::rng::Rng;
use quorate_protocol::feature_level::FeatureLevel;

use crate::run_plan::Plan;

/// The program and the setting with which a node starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// The previous release, which supports only the floor.
    Old,
    /// This release with `--max-feature-level` set to that level.
    Limited,
    /// This release.
    New,
}

/// The releases of the nodes, and what the nodes know of each other's levels.
#[derive(Debug)]
pub struct Upgrades {
    /// True from the start on stored logs below the floor, until a node writes a newer entry.
    pub has_only_old_entries: bool,
    /// The release of each node.
    pub releases: Vec<Release>,
    /// The cluster's level as the server of each node knows it.
    pub levels: Vec<FeatureLevel>,
    /// `greetings[to][from]` is the value of `Node::life` of both nodes at their last greeting.
    pub greetings: Vec<Vec<(u64, u64)>>,
    /// True if the old release has founded the cluster. Otherwise the first leader may raise the
    /// level although an old founder has not connected yet.
    pub is_old_cluster: bool,
    /// From this time on, the operator moves no node back.
    pub finish_at: u64,
    /// True if any node has learned of a higher level than the old one.
    pub has_risen: bool,
    /// How often a node went back to the old release.
    pub downgrades: u64,
    pub rng: Rng,
}

impl Upgrades {
    /// Chooses the first release of each node.
    #[must_use]
    pub fn new(plan: &Plan, nodes: usize) -> Self {
        let mut rng = Rng::new(plan.seed, 14);
        let is_old_cluster = plan.upgrade && rng.chance(750);
        let mut first = || match (plan.upgrade, is_old_cluster) {
            (false, _) => Release::New,
            (true, true) => Release::Old,
            (true, false) => rng.pick(&[Release::Old, Release::Limited, Release::New, Release::New]),
        };
        Self {
            has_only_old_entries: false,
            releases: (0..nodes).map(|_| first()).collect(),
            levels: vec![FeatureLevel::FLOOR; nodes],
            greetings: vec![vec![(0, 0); nodes]; nodes],
            is_old_cluster,
            finish_at: rng.below(plan.end + 1),
            has_risen: false,
            downgrades: 0,
            rng,
        }
    }

    /// The highest level that a node allows.
    #[must_use]
    pub fn allowed(&self, at: usize) -> FeatureLevel {
        if self.releases[at] == Release::New { FeatureLevel::NEWEST } else { FeatureLevel::FLOOR }
    }

    /// Changes the configuration of a node's engine, so that it behaves as the node's release.
    #[must_use]
    pub fn configure(&self, at: usize, config: Config) -> Config {
        Config { max_level: self.allowed(at), ..config }
    }

    /// Returns true if one of two nodes knows a level that the release of the other one lacks.
    #[must_use]
    pub fn refuse_each_other(&self, a: usize, b: usize) -> bool {
        let refuses =
            |a: usize, b: usize| self.levels[a] > FeatureLevel::FLOOR && self.releases[b] == Release::Old;
        refuses(a, b) || refuses(b, a)
    }
}
