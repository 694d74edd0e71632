//! Simulated upgrades: an operator moves the nodes from the previous release to this one, and some
//! of them back, while faults happen.
//!
//! A node of the old release is this engine with the limit of its level. The recorded log of the
//! real release (`tests/releases/recorded_releases.rs`) shows that both apply entries alike. As the
//! server does, a node that knows a higher level exchanges no frames with an old one.
//!
//! Checks:
//! - An old node never learns of a higher level, by a message or from its data directory.
//! - No entry contains a command of a higher level than its own.
//! - The level does not rise while a member runs the old release.
//! - A node writes no entry of a level that its manifest does not get first.
//! - No manifest gets the floor while all logs are older.
//! - When all members allow it, every replica reaches the newest level.

use quorate_engine::command_batch::Batch;
use quorate_engine::effect::Input;
use quorate_engine::engine::Engine;
use quorate_engine::journal::{COMMANDS, Persist};
use quorate_engine::state::member_list::MemberStanding;
use quorate_protocol::feature_level::FeatureLevel;

use super::World;
use crate::check::verdicts::Verdict;
use crate::parts::event::Event;
use crate::parts::releases::Release;

const PROPERTY: &str = "feature levels";
/// The longest time between two actions of the operator.
const STEP_MAX_US: u64 = 600_000;

impl World {
    /// Schedules the first action of the operator, if the run has an upgrade.
    pub fn schedule_upgrade(&mut self) {
        if self.plan.upgrade {
            self.schedule(1_200_000, Event::Upgrade);
        }
    }

    /// Lets the operator restart one node with another release or setting.
    pub fn upgrade_step(&mut self) {
        if self.load_stopped {
            return;
        }
        let upgrades = &mut self.upgrades;
        let at = upgrades.rng.index(self.nodes.len());
        let reported = self.nodes[at].engine.as_ref().and_then(Engine::reported_level);
        let may_go_back = self.time < upgrades.finish_at && upgrades.rng.chance(600);
        let next = match upgrades.releases[at] {
            Release::Old | Release::New if may_go_back => Release::Limited,
            Release::Limited
                if may_go_back && reported == Some(FeatureLevel::FLOOR) && !upgrades.has_risen =>
            {
                upgrades.downgrades += 1;
                Release::Old
            }
            Release::Limited if may_go_back => Release::Limited,
            _ => Release::New,
        };
        self.restart_with(at, next);
        let pause = self.upgrades.rng.below(STEP_MAX_US);
        self.schedule(self.time + pause, Event::Upgrade);
    }

    /// Replaces the release of a node. If its process runs, it ends and starts again soon.
    pub fn restart_with(&mut self, at: usize, release: Release) {
        if self.upgrades.releases[at] == release {
            return;
        }
        self.note(at, &[70, release as u64], || format!("gets the release {release:?}"));
        self.crash(at, false, false);
        self.upgrades.releases[at] = release;
        let start_at = self.time + 1000 + self.upgrades.rng.below(100_000);
        self.schedule(start_at, Event::Start { node: at });
    }

    /// Passes the greeting of node `from` to node `to`, if these processes have not met yet.
    pub fn greet(&mut self, from: usize, to: usize) {
        let lives = (self.nodes[from].life, self.nodes[to].life);
        if self.nodes[to].is_up() && std::mem::replace(&mut self.upgrades.greetings[to][from], lives) != lives
        {
            let (peer, allowed) = (self.nodes[from].id, self.upgrades.allowed(from));
            let boot = self.nodes[from].engine.as_ref().map(|engine| engine.boot()).unwrap_or_default();
            self.post(to, Input::Greeted { peer, boot, allowed });
        }
    }

    /// Called when a node starts, and when its engine announces a higher level.
    pub fn set_known_level(&mut self, at: usize, level: FeatureLevel) {
        self.upgrades.levels[at] = level;
        if level <= FeatureLevel::FLOOR {
            return;
        }
        if self.upgrades.releases[at] == Release::Old {
            return self
                .fail(PROPERTY, format!("node {} has the old release, but got level {level}", at + 1));
        }
        let is_first = !std::mem::replace(&mut self.upgrades.has_risen, true);
        for old in 0..self.nodes.len() {
            if self.upgrades.releases[old] != Release::Old {
                continue;
            }
            let node = &self.nodes[old];
            let standing = self.nodes[at].engine.as_ref().and_then(|engine| engine.standing_of(node.id));
            let is_founder = node.id.0 <= self.plan.nodes && node.directories == 0;
            if is_first
                && self.upgrades.is_old_cluster
                && is_founder
                && standing == Some(MemberStanding::Active)
            {
                self.fail(PROPERTY, format!("the level rises although node {} has the old release", old + 1));
            }
            // The node is refused from now on. The operator reads this in its log, and upgrades it.
            self.close_links(old);
            let noticed_at = self.time + self.upgrades.rng.below(STEP_MAX_US);
            self.schedule(noticed_at, Event::Refused { node: old });
        }
    }

    /// Checks the levels of the entries that a node is about to write.
    pub fn check_written_levels(&mut self, at: usize, batch: &Persist) {
        let commands = batch.entries.iter().filter(|entry| entry.kind == COMMANDS);
        let old = commands.clone().filter(|entry| Batch::level_of(&entry.data) == Some(FeatureLevel::FLOOR));
        for entry in old.filter_map(|entry| Batch::read(entry.data.clone()).ok()) {
            if let Some(new) = entry.commands.iter().find(|logged| logged.work.level() > entry.level) {
                self.fail(PROPERTY, format!("an entry of level {} contains {:?}", entry.level, new.work));
            }
        }
        let highest = commands.filter_map(|entry| Batch::level_of(&entry.data)).max();
        self.upgrades.has_only_old_entries &= highest < Some(FeatureLevel::FLOOR);
        if self.upgrades.has_only_old_entries && batch.level >= FeatureLevel::FLOOR {
            self.fail(PROPERTY, format!("node {} marks its manifest before any new entry exists", at + 1));
        }
        if let Some(level) = highest
            && level > batch.level.min(self.upgrades.levels[at])
        {
            self.fail(
                PROPERTY,
                format!("node {} writes an entry of level {level} before it announces it", at + 1),
            );
        }
    }

    /// At the end of a run: checks that all replicas have the newest level, if every member has
    /// allowed it. Returns false if the check fails.
    pub fn levels_have_risen(&mut self) -> bool {
        // A member that was added or has lost its disk may never have reported a level.
        let have_all_reported =
            !self.plan.membership && !self.plan.disk_losses && self.nodes.iter().all(|node| node.is_up());
        let mut reports = self.nodes.iter().filter_map(|node| node.engine.as_ref()).flat_map(Engine::report);
        let is_upgraded =
            have_all_reported && self.upgrades.releases.iter().all(|release| *release == Release::New);
        let verdict = match reports.find(|report| report.level != FeatureLevel::NEWEST) {
            None => Verdict::Passed,
            Some(behind) if is_upgraded => {
                Verdict::Failed(format!("all nodes are upgraded, but a replica stays behind: {behind:?}"))
            }
            Some(_) => Verdict::NotApplicable,
        };
        self.record_verdict(PROPERTY, verdict)
    }
}
