//! Maps the message files of nodes into memory, and damages them while an engine uses them.

use bytes::Bytes;
use quorate_engine::effect::{Input, PageLoad};
use quorate_engine::journal::File;

use super::World;
use crate::parts::event::Event;

impl World {
    /// Starts to map a file into memory. `complete_map` does the mapping after a delay.
    pub fn request_map(&mut self, at: usize, file: File) {
        let life = self.nodes[at].life;
        let done = self.time + self.nodes[at].background.latency();
        self.schedule(done, Event::Map { node: at, life, file });
    }

    /// Maps a file into memory, and passes the mapped bytes to the engine. Passes `None` if the
    /// file no longer exists.
    pub fn complete_map(&mut self, at: usize, life: u64, file: File) {
        let node = &mut self.nodes[at];
        if node.life != life {
            return;
        }
        node.mapped_files.close_removed(&node.disk);
        let bytes = node.disk.bytes(file).map(|bytes| node.mapped_files.map(file, bytes));
        let length = bytes.as_ref().map_or(0, Bytes::len);
        self.checks.mapped += 1;
        self.note(at, &[9, length as u64], || format!("maps {}: {length} bytes", file.path()));
        self.post(at, Input::Mapped { file, bytes });
    }

    /// Starts to load pages of mapped files. Loads end in any order.
    pub fn request_page_load(&mut self, at: usize, load: PageLoad) {
        let node = &mut self.nodes[at];
        let (life, done) = (node.life, self.time + node.background.latency() + node.page_load_us);
        self.schedule(done, Event::PagesLoaded { node: at, life, load: load.into() });
    }

    pub fn complete_page_load(&mut self, at: usize, life: u64, load: PageLoad) {
        if self.nodes[at].life == life {
            let slices = load.slices.len();
            self.note(at, &[11, slices as u64], || {
                format!("loads {slices} slices of shard {}", load.shard.0)
            });
            self.post(at, Input::PagesLoaded(load));
        }
    }

    /// Damages a file that a running node has mapped into memory: flips bits in the mapped bytes
    /// and on the simulated disk.
    pub fn corrupt_mapped_file(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if !node.is_up() {
            return;
        }
        let Some((name, places)) = node.mapped_files.corrupt(&mut node.disk, &mut self.fault_rng) else {
            return;
        };
        self.checks.mark_damaged(at);
        self.note(at, &[54, places.len() as u64], || format!("bits of {} flip at {places:?}", name.path()));
    }

    /// Restarts a node whose engine has stopped because it found damage on the disk. If the
    /// simulator has not damaged this disk, the stop is a violation.
    pub fn engine_stopped(&mut self, at: usize, why: &str) {
        self.note(at, &[55], || format!("stops: {why}"));
        if !self.checks.may_be_damaged(at) {
            self.fail("journal recovery", format!("node {} stops, but its disk is intact: {why}", at + 1));
        }
        self.checks.stops += 1;
        self.crash(at, false, false);
        let restart_at = self.time + 1000 + self.fault_rng.below(2_000_000);
        self.schedule(restart_at, Event::Start { node: at });
    }
}
