//! Lets a few connections wait with an incomplete request while the node's memory is critical.
//!
//! That state often lasts only until a snapshot ends, or until freed memory has returned to the
//! system. A waiting connection reads nothing, so it does not grow. The number and the time are
//! limited, because the requests themselves may be what fills the node.

const READERS_MAX: usize = 32;
const PAUSE_MAX_US: u64 = 1_000_000;
/// A connection that has not asked for this time has continued or ended.
const FORGET_AFTER_US: u64 = 50_000;

#[derive(Debug)]
struct Pause {
    conn: u64,
    since_us: u64,
    asked_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct PausedReaders(Vec<Pause>);

impl PausedReaders {
    /// Returns true if the connection may wait a moment, and then ask again.
    pub(super) fn may_wait(&mut self, conn: u64, now_us: u64) -> bool {
        self.0.retain(|pause| now_us < pause.asked_us + FORGET_AFTER_US);
        if let Some(pause) = self.0.iter_mut().find(|pause| pause.conn == conn) {
            pause.asked_us = now_us;
            return now_us < pause.since_us + PAUSE_MAX_US;
        }
        let has_room = self.0.len() < READERS_MAX;
        self.0.extend(has_room.then_some(Pause { conn, since_us: now_us, asked_us: now_us }));
        has_room
    }
}
