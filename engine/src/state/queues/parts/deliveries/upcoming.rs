//! Estimates the order of the next deliveries, without making them.
//!
//! The replica loads these messages from their files in advance. A wrong estimate costs only time.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::cmp::Reverse;

/// The IDs and the priorities of messages, in the order in which they will probably be delivered.
pub(crate) type Upcoming<'a> = Box<dyn Iterator<Item = (u64, u8)> + 'a>;

/// The messages of a subqueue or of a tenant, and the number of deliveries that count against it.
pub(super) struct Lane<'a> {
    pub served: usize,
    pub messages: Upcoming<'a>,
}

/// The lanes that have a message, in the order in which they are served.
#[derive(Default)]
struct Turns<'a> {
    /// By the priority of the next message, `Lane::served`, and the time of waiting.
    lanes: BTreeMap<(Reverse<u8>, usize, usize), (u64, Upcoming<'a>)>,
    added: usize,
}

impl<'a> Turns<'a> {
    /// Returns the place of the lane in the order, or `None` if it has no message.
    fn add(&mut self, Lane { served, mut messages }: Lane<'a>) -> Option<usize> {
        let (id, priority) = messages.next()?;
        self.added += 1;
        self.lanes.insert((Reverse(priority), served, self.added), (id, messages));
        Some(self.added)
    }
}

/// Serves the lane with the highest priority, and among those the least served one. `others` must
/// be in this order. There may be millions, so each is opened only when the one before it is
/// served.
pub(super) fn in_turns<'a>(first: Lane<'a>, mut others: impl Iterator<Item = Lane<'a>> + 'a) -> Upcoming<'a> {
    let mut turns = Turns::default();
    turns.add(first);
    let mut newest = others.find_map(|lane| turns.add(lane));
    Box::new(core::iter::from_fn(move || {
        let ((Reverse(priority), served, place), (id, messages)) = turns.lanes.pop_first()?;
        if newest == Some(place) {
            newest = others.find_map(|lane| turns.add(lane));
        }
        turns.add(Lane { served: served + 1, messages });
        Some((id, priority))
    }))
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn lane(served: usize, priority: u8, ids: core::ops::Range<u64>) -> Lane<'static> {
        Lane { served, messages: Box::new(ids.map(move |id| (id, priority))) }
    }

    #[test]
    fn lanes_alternate_within_a_priority() {
        let others = [lane(0, 9, 10..12), lane(0, 4, 0..0), lane(0, 4, 20..22), lane(2, 4, 30..32)];
        let ids: Vec<u64> = in_turns(lane(0, 4, 1..4), others.into_iter()).map(|(id, _)| id).collect();
        assert_eq!(ids, [10, 11, 1, 20, 2, 21, 30, 3, 31]);
    }
}
