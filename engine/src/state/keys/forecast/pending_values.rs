//! The long values that keys will have after the commands that a leader has accepted. Without them,
//! a short command could create a long value, and the commands behind it would seem cheap.
//!
//! Invariant: these forecasts steer admission, and never decide a reply.

use alloc::collections::BTreeMap;
use bytes::Bytes;
use quorate_protocol::op::Op;

use super::{Forecast, Key, Keys};

/// Strings of at most this length are ignored.
const SHORT_VALUE_BYTES: usize = 1024;
/// To weigh a command must take little time.
const COMPUTED_HASH_BYTES_MAX: usize = 8 << 10;

#[derive(Debug)]
struct Pending {
    key: Key<'static>,
    /// The version of the applied key when `key` was recorded. Only hashes need it.
    applied_version: Option<u64>,
}

impl Pending {
    /// The estimate of a hash takes each field for a new one, so that of a busy key would grow for
    /// ever. Therefore its lead over the applied key is halved whenever that has changed.
    fn estimate(&self, forecast: &Forecast<'_>, name: &Bytes) -> Key<'static> {
        let mut key = self.key.clone();
        if key.fields > 0 && key.hash.is_none() {
            let applied = forecast.applied(name);
            if applied.version != self.applied_version {
                key.len = applied.len.max(key.len.midpoint(applied.len));
                key.fields = applied.fields.max(key.fields.midpoint(applied.fields + 1));
            }
        }
        key
    }
}

#[derive(Debug, Default)]
pub(crate) struct PendingValues(BTreeMap<Bytes, Pending>);

impl PendingValues {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns what a command would do after the recorded ones.
    pub(crate) fn forecast<'a>(&self, keys: &'a Keys, op: &'a Op, time: u64) -> Forecast<'a> {
        let mut forecast = keys.forecast(&[], time);
        forecast.computed_hash_bytes_max = COMPUTED_HASH_BYTES_MAX;
        if !self.is_empty() {
            for (name, pending) in op.keys().into_iter().filter_map(|name| Some((name, self.0.get(name)?))) {
                forecast.changed.insert(name, pending.estimate(&forecast, name));
            }
        }
        for op in op.commands() {
            forecast.add(op);
        }
        forecast
    }

    /// Notes an accepted command with its forecast.
    pub(crate) fn note(&mut self, op: &Op, mut forecast: Forecast<'_>) {
        if op.writes_all() {
            for Pending { key, .. } in self.0.values_mut() {
                key.is_shared = true;
                key.hash = None;
            }
        }
        for (name, Key { len, is_shared, lacks_checksum, fields, hash, .. }) in
            core::mem::take(&mut forecast.changed)
        {
            let old = self.0.get(name).map(|old| &old.key);
            // Many short commands can make a hash long.
            if len > SHORT_VALUE_BYTES || old.is_some() || (fields > 0 && forecast.growth_bytes > 0) {
                let key = match old {
                    Some(old) if old.len > len && op.may_be_aborted() && (fields == 0 || hash.is_some()) => {
                        Key { fields: old.fields, ..Key::with_len(old.len) }
                    }
                    _ => Key { is_shared, lacks_checksum, fields, hash, ..Key::with_len(len) },
                };
                let applied_version = if key.fields > 0 { forecast.applied(name).version } else { None };
                self.0.insert(name.clone(), Pending { key: Key { exists: None, ..key }, applied_version });
            }
        }
    }

    /// Forgets the keys whose writes are all applied.
    pub(crate) fn retain(&mut self, is_being_written: impl Fn(&Bytes) -> bool) {
        self.0.retain(|name, _| is_being_written(name));
    }
}
