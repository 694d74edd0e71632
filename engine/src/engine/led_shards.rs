//! The shards that this node leads, and when it must report them to the other nodes.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{ShardId, Term};

use super::peer_reports::REPORT_TICKS;
use crate::effect::{Effect, Effects, Level};
use crate::shard_time::TICK;

#[derive(Default)]
pub(super) struct LedShards {
    terms: BTreeMap<ShardId, Term>,
    has_changed: bool,
    reported_at_tick: u64,
    /// The tick in which the leadership of a shard has last ended.
    ended_at_tick: Option<u64>,
}

impl LedShards {
    /// Sets the term in which this node leads a shard. `None` if it does not lead.
    pub(super) fn set(&mut self, ticks: u64, id: ShardId, term: Option<Term>) {
        let before = match term {
            Some(term) => self.terms.insert(id, term),
            None => self.terms.remove(&id),
        };
        self.has_changed |= before != term;
        if before.is_some() && term.is_none() {
            self.ended_at_tick = Some(ticks);
        }
    }

    /// Returns true if the leadership of a shard has ended in the last `time_us`.
    pub(super) fn has_ended_within(&self, ticks: u64, time_us: u64) -> bool {
        self.ended_at_tick.is_some_and(|ended| (ticks - ended) * TICK <= time_us)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ShardId, Term)> {
        self.terms.iter().map(|(&id, &term)| (id, term))
    }

    /// Returns true if the caller must send a report now: after a change, which is also logged, or
    /// because the last regular report is old.
    pub(super) fn begin_report(&mut self, ticks: u64, fx: &mut Effects) -> bool {
        let has_changed = core::mem::take(&mut self.has_changed);
        if has_changed {
            fx.push(Effect::Log(Level::Info, self.describe()));
        }
        let is_due = ticks >= self.reported_at_tick + REPORT_TICKS;
        if is_due {
            self.reported_at_tick = ticks;
        }
        has_changed || is_due
    }

    fn describe(&self) -> String {
        if self.terms.is_empty() {
            return "this node leads no shard".into();
        }
        let shards: Vec<String> = self.iter().map(|(id, term)| format!("{} (term {term})", id.0)).collect();
        format!("this node leads shards {}", shards.join(", "))
    }
}
