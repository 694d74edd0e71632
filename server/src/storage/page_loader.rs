//! Loads pages of message files before the engine reads them. So these threads wait for the disk,
//! and not the event loop.
//!
//! Invariants:
//! - Each load is reported once, unless the node stops.
//! - A load for which writes may wait has another thread than searches have.
//! - The loads of a thread take turns, so a long one does not delay one whose pages are cached.
//! - A thread has at most `PARALLEL_READS` reads in progress, behind which a commit may have to
//!   wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use quorate_engine::effect::PageLoad;

use super::listener::Listener;
use super::mmap;
use crate::os::{clock, threads};

const PARALLEL_READS: usize = 8;
/// After this time, the next load has its turn.
const TURN_US: u64 = 2000;

/// The threads end when this value is dropped.
#[derive(Debug)]
pub(super) struct PageLoader {
    urgent: Sender<PageLoad>,
    others: Sender<PageLoad>,
}

impl PageLoader {
    pub(super) fn start<L: Listener>(listener: &Arc<L>) -> Self {
        let start = |name| {
            let (sender, loads) = channel();
            let listener = Arc::clone(listener);
            threads::start(name, move || run(&loads, &*listener));
            sender
        };
        Self { urgent: start("load-entries"), others: start("load-searches") }
    }

    pub(super) fn submit(&self, load: PageLoad) {
        let thread = if load.is_urgent() { &self.urgent } else { &self.others };
        // The thread ends only by a panic, which ends the process.
        let _ = thread.send(load);
    }
}

/// A load, and the reads that it still needs.
struct Unfinished {
    load: PageLoad,
    reads: VecDeque<Bytes>,
}

impl Unfinished {
    fn new(load: PageLoad) -> Self {
        let split = |bytes: &Bytes| -> Vec<Bytes> {
            bytes.chunks(mmap::READ_BYTES_MAX).map(|part| bytes.slice_ref(part)).collect()
        };
        Self { reads: load.slices.iter().flat_map(|slice| split(&slice.bytes)).collect(), load }
    }

    fn run_turn(&mut self) {
        let end_us = clock::mono() + TURN_US;
        while !self.reads.is_empty() && clock::mono() < end_us {
            let count = self.reads.len().min(PARALLEL_READS);
            for part in self.reads.range(..count) {
                mmap::request_pages(part);
            }
            for part in self.reads.drain(..count) {
                mmap::await_pages(&part);
            }
        }
    }
}

fn run(loads: &Receiver<PageLoad>, listener: &impl Listener) {
    let mut unfinished = VecDeque::new();
    while let Some(mut next) = unfinished.pop_front().or_else(|| loads.recv().ok().map(Unfinished::new)) {
        next.run_turn();
        unfinished.extend(loads.try_iter().map(Unfinished::new));
        if next.reads.is_empty() {
            listener.pages_loaded(next.load);
        } else {
            unfinished.push_back(next);
        }
    }
}
