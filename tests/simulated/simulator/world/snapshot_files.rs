//! Simulated disk work besides the commits of the journal: a node writes, reads and removes
//! snapshot files.
//!
//! The engine requests this work with `Effect::Background`, which contains a plan: a list of disk
//! operations. A node executes its plans one after the other, and reports the end of each with
//! `Input::BackgroundDone`. The delays are random, so writes of snapshots and writes of the journal
//! happen in any order. A crash stops the plans, and a power failure may also lose their unsynced
//! bytes.

use bytes::Bytes;
use quorate_engine::effect::Input;
use quorate_engine::journal::{File, FilePart, Io};
use quorate_protocol::peer::{SnapshotFrame, SnapshotPiece};

use super::World;
use crate::parts::background::PieceReceiver;
use crate::parts::event::Event;

impl World {
    /// Adds a plan (a list of disk operations) that the engine of node `at` has submitted. Checks
    /// that the plan has the next number, and that it concerns only snapshots and message files,
    /// because the journal writes all other files.
    pub fn submit_background(&mut self, at: usize, number: u64, ios: Vec<Io>) {
        self.note(at, &[6, number, ios.len() as u64], || format!("background plan ({number}): {ios:?}"));
        let background = &mut self.nodes[at].background;
        let alone = background.is_idle();
        let expected = background.push(number, &ios);
        if number != expected {
            self.fail(
                "effects follow their contract",
                format!("plan {number} arrives, but {expected} is next"),
            );
        }
        if let Some(io) =
            ios.iter().find(|io| !matches!(file_of(io), File::Snapshot(..) | File::Messages(..)))
        {
            self.fail(
                "effects follow their contract",
                format!("{io:?} does not concern a snapshot or a message file"),
            );
        }
        if alone {
            self.schedule_background(at);
        }
    }

    fn schedule_background(&mut self, at: usize) {
        let time = self.time;
        let node = &mut self.nodes[at];
        let latency =
            if node.background.syncs_next() { node.sync_latency(time) } else { node.background.latency() };
        let life = node.life;
        self.schedule(time + latency, Event::Background { node: at, life });
    }

    /// Executes the operations of the current plan, a list of disk operations, up to the next sync.
    /// The sync takes time, so the rest of the plan follows in a later event.
    pub fn continue_background(&mut self, at: usize, life: u64) {
        let time = self.time;
        let node = &mut self.nodes[at];
        if node.life != life {
            return;
        }
        if time < node.paused_until {
            let until = node.paused_until;
            return self.schedule(until, Event::Background { node: at, life });
        }
        if node.background.is_idle() {
            return;
        }
        let done = node.background.advance(&mut node.disk);
        let more = !node.background.is_idle();
        if let Some(number) = done {
            self.post(at, Input::BackgroundDone(number));
        }
        if more {
            self.schedule_background(at);
        }
    }

    /// Starts to read a piece of a snapshot. `piece_read` sends the piece when the read is
    /// complete.
    pub fn read_piece(&mut self, node: usize, to: PieceReceiver, parts: Vec<FilePart>) {
        let life = self.nodes[node].life;
        let done = self.time + self.nodes[node].background.latency();
        self.schedule(done, Event::Piece { node, life, to, parts });
    }

    /// Sends a piece of a snapshot to the node or client that has requested it. If a file has
    /// disappeared since the request, the answer contains no bytes.
    pub fn piece_read(&mut self, node: usize, life: u64, to: PieceReceiver, parts: &[FilePart]) {
        if self.nodes[node].life != life {
            return;
        }
        let read = |part: &FilePart| {
            let file = self.nodes[node].disk.bytes(part.file)?;
            let place = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(file.len());
            Some(&file[place(part.offset)..place(part.offset.saturating_add(part.length))])
        };
        let bytes: Option<Vec<&[u8]>> = parts.iter().map(read).collect();
        let bytes = bytes.map(|parts| Bytes::from(parts.concat()));
        let length = bytes.as_ref().map_or(0, Bytes::len);
        self.note(node, &[7, length as u64], || format!("sends {length} bytes of {parts:?}"));
        match to {
            PieceReceiver::Node(to, at) => {
                self.nodes[to].fetched_bytes += length as u64;
                let piece = SnapshotPiece { at, bytes: bytes.unwrap_or_default() };
                self.send_snapshot(node, to, SnapshotFrame::Piece(piece));
            }
            PieceReceiver::Client(conn, request) => {
                self.post(node, Input::PieceRead { conn, request, bytes: Ok(bytes) });
            }
        }
    }
}

fn file_of(io: &Io) -> File {
    match io {
        Io::Create { file, .. } | Io::Write { file, .. } | Io::Sync { file } | Io::Remove { file } => *file,
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::effect::Effect;
    use quorate_protocol::id::ShardId;

    use super::*;
    use crate::parts::node::ProcessState;
    use crate::run_plan::{Plan, Settings};

    /// Returns a simulation in which the first node has a disk but no engine. So only the test uses
    /// this disk.
    fn world() -> World {
        let settings = Settings { nodes: Some(3), seconds: 60, idle: true, ..Settings::default() };
        let mut world = World::new(Plan::new(1, &settings), 0);
        world.nodes[0].state = ProcessState::Damaged("the node has no engine".into());
        world
    }

    #[test]
    fn plans_run_in_order_and_take_time() {
        let mut world = world();
        let file = |index| File::Snapshot(ShardId(1), index);
        let plan = |index| {
            let create = Io::Create { file: file(index), size: 0 };
            let write = Io::Write { file: file(index), offset: 0, bytes: vec![7; 3000].into() };
            vec![create, write, Io::Sync { file: file(index) }]
        };
        let plans = (1..=2).map(|number| Effect::Background { number, ios: plan(number) });
        let last = Effect::Background { number: 3, ios: vec![Io::Remove { file: file(1) }] };
        world.perform(0, plans.chain([last]).collect());
        assert!(world.nodes[0].disk.bytes(file(1)).is_none(), "plans take time");
        assert!(world.run_until(1_000_000));
        assert!(world.nodes[0].background.is_idle());
        world.nodes[0].disk.lose_power();
        let length = |index| world.nodes[0].disk.bytes(file(index)).map(<[u8]>::len);
        assert_eq!((length(1), length(2)), (None, Some(3000)), "synced bytes survive");
    }

    #[test]
    fn a_plan_that_breaks_the_contract_is_a_violation() {
        for (number, file) in [(1, File::Meta), (2, File::Snapshot(ShardId(1), 1))] {
            let mut world = world();
            world.perform(0, vec![Effect::Background { number, ios: vec![Io::Remove { file }] }]);
            assert!(world.checks.violation.is_some(), "plan {number} of {file:?}");
        }
    }
}
