//! The keys of a batch of scripts: as they were read, and then as each script has left them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::limits::VALUE_MAX;
use quorate_protocol::reply::{Code, Reply};

use super::hash_parts::HashPart;

/// The maximum total size of the values of a script's keys.
pub(super) const VALUES_BYTES_MAX: usize = 64 << 20;

pub(super) fn too_large() -> Reply {
    let text = format!("the keys of a script can have at most {VALUES_BYTES_MAX} bytes; divide its work");
    Reply::error(Code::TooBig, text)
}

#[derive(Debug)]
pub(super) struct KeyValue {
    /// The version of the key when it was read; 0 if the key did not exist.
    pub(super) version: u64,
    /// `None` if the key does not exist.
    pub(super) value: Option<Bytes>,
    pub(super) is_hash: bool,
    /// `None` if `value` is complete.
    pub(super) part: Option<HashPart>,
    /// In milliseconds since 1970.
    pub(super) deadline_ms: Option<u64>,
    /// The deadline when the key was read.
    pub(super) read_deadline_ms: Option<u64>,
}

impl KeyValue {
    /// Takes the replies to `Op::Stored` and PEXPIRETIME. Returns `None` for an error.
    pub(super) fn new(stored: &Reply, deadline: &Reply) -> Option<Self> {
        let Reply::Array(fields) = stored else { return None };
        let [value, version, is_hash, sizes @ ..] = &fields[..] else { return None };
        let part = match sizes {
            [further_fields, bytes] => Some(HashPart {
                read_names: Arc::default(),
                further_fields: number(further_fields)?,
                room_bytes: VALUE_MAX.saturating_sub(number(bytes)?.try_into().ok()?),
            }),
            _ => None,
        };
        let value = if let Reply::Bulk(value) = value { Some(value.clone()) } else { None };
        let (version, is_hash, deadline_ms) = (number(version)?, number(is_hash)? == 1, number(deadline));
        Some(Self { version, value, is_hash, part, deadline_ms, read_deadline_ms: deadline_ms })
    }

    pub(super) fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

#[derive(Debug)]
pub(super) struct KeyValues {
    pub(super) by_key: BTreeMap<Bytes, KeyValue>,
    /// The time of the commands, in milliseconds since 1970. It stands still while the scripts run.
    pub(super) time_ms: u64,
}

impl KeyValues {
    /// `replies` are the elements of the reply to `Op::read_for_scripts`. A key whose value did not
    /// fit into it is left out.
    pub(super) fn new(keys: &[Bytes], replies: &[Reply], wall_ms: u64) -> Self {
        let replies = replies.as_chunks::<3>().0;
        // The shard's time of the read gives each key both its exact deadline and its exact TTL.
        let read_times =
            replies.iter().filter_map(|[_, ttl, deadline]| number(deadline)?.checked_sub(number(ttl)?));
        let time_ms = read_times.max().unwrap_or(wall_ms);
        let by_key = keys
            .iter()
            .cloned()
            .zip(replies)
            .filter_map(|(key, [stored, _, deadline])| Some((key, KeyValue::new(stored, deadline)?)));
        Self { by_key: by_key.collect(), time_ms }
    }
}

fn number(reply: &Reply) -> Option<u64> {
    if let Reply::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}
