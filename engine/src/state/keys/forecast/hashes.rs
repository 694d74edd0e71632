//! Forecasts the commands on hashes.
//!
//! Their results depend on single fields, so the forecast executes them. It only estimates if the
//! hash is unknown, or if the commands are refused anyway.

use bytes::Bytes;
use quorate_protocol::limits::{MULTI_WORK_MAX, NUMBER_BYTES_MAX, VALUE_MAX};
use quorate_protocol::op::{HashChange, HashQuery, HashWrite};

use super::{COMPUTED_DIGITS_MAX, Forecast, Key, MGET_ELEMENT_BYTES, sum_work};
use crate::hash::{self, Hash};
use crate::numbers::decimal;
use crate::state::work_budget::NEW_BYTE_WORK;

/// A command runs once in the forecast, and once for its effect.
const RUNS: usize = 2;

impl Key<'_> {
    pub(super) fn with_hash(stored: Hash) -> Self {
        let key =
            if stored.flat_bytes() == 0 { return Self::MISSING } else { Self::with_len(stored.flat_bytes()) };
        Self { fields: stored.count(), hash: Some(stored), ..key }
    }

    fn is_string(&self) -> bool {
        self.exists == Some(true) && self.fields == 0
    }
}

impl<'a> Forecast<'a> {
    /// The hash on which the forecast may execute a command.
    fn computable(&self, key: &Key<'_>, added_bytes: usize) -> Option<Hash> {
        let stored = key.hash.clone().or_else(|| (key.exists == Some(false)).then_some(Hash::MISSING));
        stored
            .filter(|_| self.work <= MULTI_WORK_MAX && key.len + added_bytes <= self.computed_hash_bytes_max)
    }

    /// The tree that a command will search. The weights for admission need not be exact, so they
    /// take the applied tree if earlier commands were only estimated.
    fn tree(&self, name: &Bytes, key: &Key<'_>) -> Option<Hash> {
        let is_for_admission = self.computed_hash_bytes_max < usize::MAX;
        match &key.hash {
            Some(Hash::Tree(_)) => key.hash.clone(),
            None if is_for_admission && key.fields > 0 => {
                self.applied(name).hash.filter(|hash| matches!(hash, Hash::Tree(_)))
            }
            _ => None,
        }
    }

    pub(super) fn read_hash(&mut self, name: &Bytes, query: &HashQuery) {
        let key = self.get(name);
        if key.is_string() {
            return;
        }
        let searched_bytes = self.tree(name, &key).and_then(|tree| tree.searched_bytes(query.fields()));
        self.work += RUNS * hash::query_work(query, key.fields, key.len, searched_bytes);
        let bound_bytes = hash::reply_bound_bytes(query, key.fields, searched_bytes.unwrap_or(key.len));
        let exact_bytes =
            self.computable(&key, bound_bytes).map(|stored| hash::answer_stored(&stored, query).weight());
        self.is_exact &= exact_bytes.is_some();
        self.reply_bytes += exact_bytes.unwrap_or(bound_bytes);
        self.work += NEW_BYTE_WORK * exact_bytes.unwrap_or(0);
    }

    pub(super) fn write_hash(&mut self, HashWrite { key: name, change }: &'a HashWrite) {
        let old = self.get(name);
        if old.is_string() {
            return;
        }
        let added_bytes = change.growth_bound_bytes();
        let tree = self.tree(name, &old);
        let searched_bytes = tree.as_ref().and_then(|tree| tree.searched_bytes(change.fields()));
        let flat_work =
            RUNS * hash::search_work(old.fields, old.len, change.count()) + NEW_BYTE_WORK * old.len;
        let tree_work = searched_bytes.map(|bytes| RUNS * hash::tree_search_work(change.count(), bytes));
        // The lower of the two estimates counts. Otherwise a rise of the feature level could refuse
        // a transaction that was accepted before.
        self.work += flat_work.min(tree_work.unwrap_or(usize::MAX));
        let mut stored = self.computable(&old, added_bytes);
        if let HashChange::AddFloat((field, by)) = change {
            let old_digits = |stored: &Hash| stored.get(field).map_or(0, decimal::digits);
            let digits = stored
                .as_ref()
                .or(tree.as_ref())
                .map_or(NUMBER_BYTES_MAX, old_digits)
                .max(decimal::digits(by));
            self.work += sum_work(digits);
            stored.take_if(|_| digits > COMPUTED_DIGITS_MAX);
        }
        let returns_values = matches!(change, HashChange::Take(_));
        if let Some(stored) = stored {
            let (reply, new) = hash::apply(&stored, change, self.keys.level);
            self.reply_bytes += if returns_values { reply.weight() } else { 0 };
            if let Some(new) = new {
                self.write(name, |_| Some(true), Key::with_hash(new.stored_at(self.keys.level)));
            }
            return;
        }
        self.reply_bytes += if returns_values {
            searched_bytes.unwrap_or(old.len) + change.count() * MGET_ELEMENT_BYTES
        } else {
            0
        };
        let fields = (old.fields + change.count()).min(hash::fields_max(self.keys.level));
        let largest = Key { fields, ..Key::with_len((old.len + added_bytes).min(VALUE_MAX)) };
        self.write(name, |_| None, if change.removes() { Key::MISSING } else { largest });
    }
}
