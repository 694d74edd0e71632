//! A set of request numbers that stores each run of successive numbers as one element.
//!
//! The commands of one read from a socket are such a run. It grows at its end and is sent from its
//! beginning, both without a search. Only a request that waits or is sent again splits it.
//!
//! Invariant: the runs are sorted and not empty, and a gap lies between any two.

use alloc::collections::VecDeque;

#[derive(Debug, Clone, Copy)]
struct Run {
    first: u64,
    last: u64,
}

#[derive(Debug, Default)]
pub(super) struct IdRuns(VecDeque<Run>);

impl IdRuns {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.0.front().map(|run| run.first)
    }

    /// The position of the first run that does not end before `id`.
    #[inline]
    fn position(&self, id: u64) -> usize {
        if self.0.front().is_none_or(|run| id <= run.last) {
            0
        } else {
            self.0.partition_point(|run| run.last < id)
        }
    }

    /// The lowest number from `id` on.
    #[inline]
    pub(super) fn first_from(&self, id: u64) -> Option<u64> {
        self.0.get(self.position(id)).map(|run| run.first.max(id))
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.first_from(id) == Some(id)
    }

    #[inline]
    pub(super) fn insert(&mut self, id: u64) {
        match self.0.back_mut() {
            Some(run) if run.last + 1 == id => run.last = id,
            _ => self.insert_elsewhere(id),
        }
    }

    fn insert_elsewhere(&mut self, id: u64) {
        let at = self.position(id);
        let mut new = Run { first: id, last: id };
        match self.0.get(at) {
            Some(next) if next.first <= id => return,
            Some(next) if next.first == id + 1 => new.last = next.last,
            _ => {}
        }
        if new.last > id {
            self.0.remove(at);
        }
        match at.checked_sub(1).map(|before| &mut self.0[before]) {
            Some(before) if before.last + 1 == id => before.last = new.last,
            _ => self.0.insert(at, new),
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, id: u64) {
        let at = self.position(id);
        let Some(run) = self.0.get_mut(at).filter(|run| run.first <= id) else { return };
        match (run.first == id, run.last == id) {
            (true, false) => run.first += 1,
            (true, true) => drop(self.0.remove(at)),
            (false, true) => run.last -= 1,
            (false, false) => {
                let rest = Run { first: id + 1, last: core::mem::replace(&mut run.last, id - 1) };
                self.0.insert(at + 1, rest);
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|run| run.first..=run.last)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn runs_behave_like_a_set_and_are_joined() {
        let (mut runs, mut expected) = (IdRuns::default(), BTreeSet::new());
        for step in 0..5000u64 {
            let [id, action, ..] = xxh3_64(&step.to_le_bytes()).to_le_bytes();
            let id = u64::from(id % 24);
            assert_eq!(runs.first_from(id), expected.range(id..).next().copied());
            if action % 2 == 0 {
                runs.insert(id);
                expected.insert(id);
            } else {
                runs.remove(id);
                expected.remove(&id);
            }
            assert!(runs.iter().eq(expected.iter().copied()));
            assert_eq!(runs.0.len(), expected.iter().filter(|id| !expected.contains(&(*id + 1))).count());
        }
    }
}
