//! Fault injection: chooses random faults, begins them and ends them.
//!
//! Invariant: at most one node loses data in a run, either by flipped bits or with its whole disk.
//! So for every shard, a majority of the replicas keeps all data.

use quorate_engine::effect::{Input, NodeMemory};

use super::World;
use crate::clock::{FASTEST_RATE, SLOWEST_RATE};
use crate::parts::event::{Event, Fault};
use crate::parts::network::Quality;

/// If a node is frozen for longer than this, the cluster may consider it dead, and release the
/// locks of its clients.
const LONG_PAUSE_US: u64 = 5_000_000;

impl World {
    /// Schedules the first fault.
    pub fn schedule_faults(&mut self) {
        if self.plan.fault_interval_us > 0 {
            self.schedule(1_000_000, Event::Fault(Fault::Next));
        }
    }

    /// Begins or ends a fault.
    pub fn fault(&mut self, fault: Fault) {
        // A node that was asked to stop ends in any case. Otherwise it would avoid to lead for
        // ever.
        if self.load_stopped && !matches!(fault, Fault::Stopped(_)) {
            return;
        }
        match fault {
            Fault::Heal => self.network.blocked.iter_mut().for_each(|row| row.fill(false)),
            Fault::RestoreQuality => self.network.quality = Quality::GOOD,
            Fault::EndShortage(at) => self.end_shortage(at),
            Fault::Remount(at) => self.remount(at),
            Fault::Stopped(at) => {
                self.crash(at, false, false);
                let restart_at = self.time + 1000 + self.fault_rng.below(2_000_000);
                self.schedule(restart_at, Event::Start { node: at });
            }
            Fault::CrashInWrite(at) => self.crash_in_write(at),
            Fault::Next => {
                self.inject_fault();
                let pause = self.fault_rng.below(2 * self.plan.fault_interval_us);
                self.schedule(self.time + pause, Event::Fault(Fault::Next));
            }
        }
    }

    fn inject_fault(&mut self) {
        let at = self.fault_rng.index(self.nodes.len());
        if self.plan.rates.are_slewed {
            self.slew_clocks();
        }
        if self.plan.mostly_mapped_bit_flips && self.fault_rng.chance(500) {
            return self.try_corrupt_mapped_file(at);
        }
        match self.fault_rng.below(20) {
            0..=3 if self.plan.crashes && self.plan.crashes_in_writes => self.crash_in_write(at),
            0..=3 if self.plan.crashes => self.crash_and_restart(at),
            4 if self.plan.crashes => {
                for at in 0..self.nodes.len() {
                    self.crash_and_restart(at);
                }
            }
            5 | 6 if self.plan.pauses => self.pause(at),
            7..=9 if self.plan.partitions => self.block(at),
            10 if self.plan.link_cuts => self.cut_random_link(),
            11 | 12 if self.plan.lossy => self.degrade_network(),
            13 if self.plan.slow_disks => {
                self.nodes[at].slow_until = self.time + self.fault_rng.below(3_000_000);
                self.nodes[at].slow_sync_us =
                    self.fault_rng.pick(&[5_000..80_000, 5_000..500_000].each_ref()).clone();
            }
            14 if self.plan.disconnects => self.disconnect_random_client(),
            // If most clocks jump during a downtime, keys may expire early
            // (`scenarios/downtime.rs`).
            15 if self.plan.nodes >= 3 => {
                if let Some(wrong) = self.plan.wrong_clock {
                    self.nodes[wrong].clock.jump(&mut self.fault_rng);
                }
            }
            16 if self.plan.missing_volumes => self.unmount_all_but(at),
            16 if self.plan.disk_losses => self.lose_disk(at),
            17 if self.plan.full_disks => self.begin_shortage(at),
            18 if self.plan.node_stops => self.stop(at),
            19 if self.plan.mapped_bit_flips => self.try_corrupt_mapped_file(at),
            _ => {}
        }
    }

    /// Gives about half of the clocks a new rate, mostly an extreme one.
    fn slew_clocks(&mut self) {
        for at in 0..self.nodes.len() {
            let between = self.fault_rng.between(SLOWEST_RATE..FASTEST_RATE);
            let rate = self.fault_rng.pick(&[SLOWEST_RATE, FASTEST_RATE, between]);
            if self.fault_rng.chance(500) {
                self.note(at, &[56, rate], || format!("counts {rate} us in a second"));
                self.nodes[at].clock.slew(self.time, rate);
            }
        }
    }

    /// Syncs take a small part of the time, so a crash at a random time seldom tears a write.
    fn crash_in_write(&mut self, at: usize) {
        match self.nodes[at].is_writing() {
            Some(true) => self.crash_and_restart(at),
            Some(false) => self.schedule(self.time + 300, Event::Fault(Fault::CrashInWrite(at))),
            None => {}
        }
    }

    fn crash_and_restart(&mut self, at: usize) {
        let power = self.fault_rng.chance(600);
        let flip = self.plan.bit_flips
            && self.plan.nodes > 2
            && self.may_lose_data(at)
            && self.fault_rng.chance(300);
        if self.crash(at, power, flip).is_some() {
            self.checks.mark_damaged(at);
        }
        let longest = self.fault_rng.pick(&[20_000, 300_000, 2_000_000, 15_000_000]);
        let restart_at = self.time + 1000 + self.fault_rng.below(longest);
        self.schedule(restart_at, Event::Start { node: at });
    }

    /// Returns true if the simulator may destroy data of this node. This is allowed only if no
    /// other node has lost data. Otherwise, a shard might lose committed entries.
    fn may_lose_data(&self, at: usize) -> bool {
        (0..self.nodes.len()).all(|other| other == at || !self.checks.may_be_damaged(other))
    }

    fn lose_disk(&mut self, at: usize) {
        if self.may_lose_data(at) && self.nodes[at].is_up() {
            self.checks.mark_damaged(at);
            self.wipe(at);
        }
    }

    fn try_corrupt_mapped_file(&mut self, at: usize) {
        if self.nodes.len() > 2 && self.may_lose_data(at) {
            self.corrupt_mapped_file(at);
        }
    }

    fn begin_shortage(&mut self, at: usize) {
        let until = self.time + self.fault_rng.below(3_000_000);
        let memory =
            |is_exhausted| Input::Memory(NodeMemory { free_bytes: 0, is_exhausted, ..NodeMemory::UNLIMITED });
        let shortage = match until % 6 {
            0 | 1 => Input::DiskSpace(0),
            2 | 3 => Input::DiskSpace(16 << 20),
            kind => memory(kind == 5),
        };
        self.note(at, &[52], || format!("is short of resources: {shortage:?}"));
        self.post(at, shortage);
        self.schedule(until, Event::Fault(Fault::EndShortage(at)));
    }

    fn end_shortage(&mut self, at: usize) {
        self.post(at, Input::DiskSpace(u64::MAX));
        self.post(at, Input::Memory(NodeMemory::UNLIMITED));
    }

    /// Stops a node as an operator does. The node gets some time to transfer its leadership before
    /// its process ends.
    fn stop(&mut self, at: usize) {
        self.note(at, &[53], || "is asked to stop".into());
        self.post(at, Input::Resign);
        if self.plan.users && self.admin.rng.chance(500) {
            self.post(at, Input::Stopped);
        }
        let until = self.time + self.fault_rng.below(1_000_000);
        self.schedule(until, Event::Fault(Fault::Stopped(at)));
    }

    fn pause(&mut self, at: usize) {
        let longest = self.fault_rng.pick(&[50_000, 600_000, 2_000_000, 12_000_000]);
        // A node whose clock stands still may rely on its session for too long, which only fencing
        // tokens make harmless. The checks of locks would fail after long pauses of this kind.
        let longest = if self.plan.stopping_clocks { 600_000 } else { longest };
        let until = (self.time + self.fault_rng.below(longest)).min(self.plan.end);
        if self.plan.stopping_clocks {
            self.nodes[at].clock.stop(self.time, until);
        }
        if until > self.time + LONG_PAUSE_US {
            // While the node is frozen, the cluster may consider it dead, and release the locks of
            // its clients. The clients do not notice this. So from now on, the checks must not
            // assume that these clients hold their locks.
            for conn in self.nodes[at].conns.values() {
                self.checks.conn_ended(*conn, self.time);
            }
        }
        self.note(at, &[50, until], || "freezes".into());
        self.nodes[at].paused_until = self.nodes[at].paused_until.max(until);
    }

    /// Begins a random network partition. Node `at` cannot send to one other node, cannot send to
    /// any node, cannot receive, or is cut off in both directions.
    fn block(&mut self, at: usize) {
        let count = self.nodes.len();
        let other = self.fault_rng.index(count);
        let kind = self.fault_rng.below(4);
        let mut blocked = self.network.blocked.clone();
        for peer in (0..count).filter(|&peer| peer != at) {
            match kind {
                0 if peer == other => blocked[at][peer] = true,
                1 => (blocked[at][peer], blocked[peer][at]) = (true, true),
                2 => blocked[at][peer] = true,
                3 => blocked[peer][at] = true,
                _ => {}
            }
        }
        self.network.blocked = blocked;
        self.note(at, &[51, kind, other as u64], || {
            ["cannot send to one node", "is cut off", "cannot send", "cannot receive"]
                [usize::try_from(kind).unwrap_or(0)]
            .into()
        });
        let longest = self.fault_rng.pick(&[100_000, 1_000_000, 6_000_000]);
        let heal = self.time + 10_000 + self.fault_rng.below(longest);
        self.schedule(heal, Event::Fault(Fault::Heal));
    }

    fn degrade_network(&mut self) {
        let rng = &mut self.fault_rng;
        self.network.quality = Quality {
            loss: rng.pick(&[0, 10, 100, 400]),
            duplicated: rng.pick(&[0, 20, 200]),
            slow: rng.pick(&[0, 20, 200]),
            delay: rng.pick(&[300, 5_000, 60_000]),
        };
        let calm = self.time + self.fault_rng.below(4_000_000);
        self.schedule(calm, Event::Fault(Fault::RestoreQuality));
    }

    /// Ends all faults, and starts all nodes that are stopped.
    pub fn end_faults(&mut self) {
        self.load_stopped = true;
        self.network.heal();
        for at in 0..self.nodes.len() {
            self.remount(at);
            self.nodes[at].paused_until = 0;
            self.nodes[at].slow_until = 0;
            if self.plan.rates.are_slewed {
                self.nodes[at].clock.slew(self.time, 1_000_000);
            }
            self.end_shortage(at);
            let soon = self.time + 1000;
            self.schedule(soon, Event::Start { node: at });
        }
    }
}
