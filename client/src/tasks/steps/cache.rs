//! Keeps the entries of long jobs between their deliveries.
//!
//! Invariant: a `Known` has exactly the closed entries that its mark stands for. So only a reply to
//! QSTEPS with this mark adds to it, and it is outside of the cache during a delivery.

use bytes::Bytes;
use lru::LruCache;

use super::entries::Entries;

const CACHE_BYTES_MAX: usize = 32 << 20;
/// About the memory of an entry without its name and value.
const ENTRY_BYTES: usize = 192;

/// The closed entries of one job, which QSTEPS with KNOWN need not send again.
#[derive(Default)]
pub(crate) struct Known {
    pub(crate) mark: Option<Bytes>,
    pub(crate) entries: Entries,
}

impl Known {
    fn size_bytes(&self) -> usize {
        self.entries.counted_bytes() + self.entries.count() * ENTRY_BYTES
    }
}

/// The topic and the id of a job. Jobs of two topics can have the same id.
pub(crate) type JobKey = (Bytes, u64);

pub(crate) struct EntryCache {
    jobs: LruCache<JobKey, Known>,
    size_bytes: usize,
}

impl EntryCache {
    pub(crate) fn new() -> Self {
        Self { jobs: LruCache::unbounded(), size_bytes: 0 }
    }

    pub(crate) fn take(&mut self, job: &JobKey) -> Known {
        let known = self.jobs.pop(job).unwrap_or_default();
        self.size_bytes -= known.size_bytes();
        known
    }

    pub(crate) fn put(&mut self, job: JobKey, known: Known) {
        if known.entries.count() == 0 {
            return;
        }
        self.take(&job);
        self.size_bytes += known.size_bytes();
        self.jobs.put(job, known);
        while self.size_bytes > CACHE_BYTES_MAX
            && let Some((_, oldest)) = self.jobs.pop_lru()
        {
            self.size_bytes -= oldest.size_bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::entries::{Entry, Kind, State};
    use super::*;

    #[test]
    fn a_full_cache_drops_the_job_that_has_waited_longest() {
        let value = Bytes::from(vec![0; CACHE_BYTES_MAX / 3]);
        let mut cache = EntryCache::new();
        for job in [1, 2, 1, 3] {
            let mut known = Known::default();
            known.entries.insert(
                "a".into(),
                Entry {
                    kind: Kind::Step,
                    state: State::Done,
                    value: Some(value.clone()),
                    id: 0,
                    topic: None,
                    body_crc: None,
                },
            );
            cache.put((Bytes::new(), job), known);
        }
        assert_eq!([1, 2, 3].map(|job| cache.take(&(Bytes::new(), job)).entries.count()), [1, 0, 1]);
        assert_eq!(cache.size_bytes, 0);
    }
}
