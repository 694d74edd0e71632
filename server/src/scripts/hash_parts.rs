//! The fields of large hashes that scripts use. A shard sends only those.
//!
//! The first read of a large hash has no field. A script that uses an unread field begins again, as
//! it does for an unread key.
//!
//! Invariant: a command on a part has the reply and the effect that it has on the whole hash.
//! Otherwise `HashPart::admit` refuses it, and the run does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::op::{HashQuery, Op, StoredFields};

/// A script gets the whole hash if more runs than this have each shown further fields.
const LEARNING_RUNS_MAX: usize = 4;
/// The size of the names of fields in one read. Further hashes are read whole.
const NAMES_BYTES_MAX: usize = 512 << 10;
/// What each name counts besides its length.
const NAME_BYTES: usize = 32;
/// So many arguments of a script, up to this length, are read as if they were names of fields.
const GUESSED_ARGS_MAX: usize = 8;
const GUESSED_ARG_BYTES_MAX: usize = 256;

type Names = Arc<BTreeSet<Bytes>>;

/// What a script knows of a hash besides the fields in its copy.
#[derive(Debug, Clone)]
pub(super) struct HashPart {
    /// The fields that were read. Those that the copy lacks do not exist.
    pub(super) read_names: Names,
    /// How many more fields the hash has than the copy.
    pub(super) further_fields: u64,
    /// The hash can grow at least by this size.
    pub(super) room_bytes: usize,
}

impl HashPart {
    /// Prepares for a command on this hash, or returns what must be read for it.
    pub(super) fn admit(&mut self, op: &Op) -> Result<(), Wanted> {
        match op {
            Op::HashRead(read) if read.query == HashQuery::Count => Ok(()),
            Op::HashRead(read) if !read.query.fields().is_empty() => self.check(read.query.fields().iter()),
            Op::HashWrite(write) => {
                let room_bytes = self.room_bytes.checked_sub(write.change.growth_bound_bytes());
                self.room_bytes = room_bytes.ok_or(Wanted::Whole)?;
                self.check(write.change.fields())
            }
            Op::Exists(_)
            | Op::Type(_)
            | Op::Ttl(_)
            | Op::ExpireTime(_)
            | Op::Expire(_)
            | Op::ExpireAt(_)
            | Op::Persist(_)
            | Op::Del(_) => Ok(()),
            _ => Err(Wanted::Whole),
        }
    }

    fn check<'a>(&self, names: impl Iterator<Item = &'a Bytes>) -> Result<(), Wanted> {
        let unread: BTreeSet<Bytes> =
            names.filter(|name| !self.read_names.contains(*name)).cloned().collect();
        if unread.is_empty() { Ok(()) } else { Err(Wanted::Fields(Arc::new(unread))) }
    }
}

/// What must be read of one hash.
#[derive(Debug, Clone)]
pub(super) enum Wanted {
    Fields(Names),
    Whole,
}

/// What must be read of each hash. Most scripts use no large one, and then this is empty.
#[derive(Debug, Default)]
pub(super) struct WantedFields {
    by_key: BTreeMap<Bytes, Wanted>,
    names_bytes: usize,
    learning_runs: usize,
}

impl WantedFields {
    /// Unites the needs of a batch. The arguments of its scripts often name their fields, so they
    /// are read too. Scripts that have not run yet can then share the commit.
    pub(super) fn of_batch<'a>(scripts: impl Iterator<Item = (&'a Self, &'a [Bytes])> + Clone) -> Self {
        let mut all = Self::default();
        for (key, wanted) in scripts.clone().flat_map(|(own, _)| &own.by_key) {
            all.add(key, wanted);
        }
        for key in Vec::from_iter(all.by_key.keys().cloned()) {
            let args = scripts.clone().flat_map(|(_, args)| args.iter().take(GUESSED_ARGS_MAX));
            let mut bytes = all.names_bytes;
            let fits = |arg: &&Bytes| {
                bytes += NAME_BYTES + arg.len();
                bytes <= NAMES_BYTES_MAX
            };
            let names = args.filter(|arg| arg.len() <= GUESSED_ARG_BYTES_MAX).take_while(fits).cloned();
            all.add(&key, &Wanted::Fields(Arc::new(names.collect())));
        }
        all
    }

    pub(super) fn add(&mut self, key: &Bytes, more: &Wanted) {
        let wanted = self.by_key.entry(key.clone()).or_insert_with(|| Wanted::Fields(Names::default()));
        if let (Wanted::Fields(names), Wanted::Fields(more)) = (&mut *wanted, more) {
            for name in more.iter() {
                if Arc::make_mut(names).insert(name.clone()) {
                    self.names_bytes += NAME_BYTES + name.len();
                }
            }
            if self.names_bytes <= NAMES_BYTES_MAX {
                return;
            }
        }
        *wanted = Wanted::Whole;
    }

    /// Adds what a run has lacked.
    pub(super) fn learn(&mut self, lacked: &Self) {
        let earlier_bytes = self.names_bytes;
        for (key, wanted) in &lacked.by_key {
            self.add(key, if self.learning_runs < LEARNING_RUNS_MAX { wanted } else { &Wanted::Whole });
        }
        self.learning_runs += usize::from(self.names_bytes > earlier_bytes);
    }

    /// The fields of a hash that `extend_read` requests.
    pub(super) fn names(&self, key: &Bytes) -> Names {
        if let Some(Wanted::Fields(names)) = self.by_key.get(key) {
            Arc::clone(names)
        } else {
            Names::default()
        }
    }

    /// Makes the commands of `Op::read_for_scripts` read these fields.
    pub(super) fn extend_read(&self, commands: &mut [Op]) {
        for op in commands {
            let Op::Stored(key) = op else { continue };
            let fields = match self.by_key.get(key) {
                None => continue,
                Some(Wanted::Whole) => None,
                Some(Wanted::Fields(names)) => Some(names.iter().cloned().collect()),
            };
            *op = Op::StoredFields(StoredFields { key: key.clone(), fields });
        }
    }
}
