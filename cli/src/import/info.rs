//! What the reply of the source to INFO means for an import.

use crate::fields::info_field;

/// Redis has a buffer of 16 KiB for the replies of each connection. It counts further replies
/// towards `maxmemory`, and so evicts keys for them, or refuses the writes of other clients.
const BATCH_BYTES_MIN: usize = 12 << 10;
const BATCH_BYTES_MAX: usize = 2 << 20;
/// What the smallest batches need in the source, with their commands.
const CONNECTION_BYTES: usize = 128 << 10;
/// A batch may take one part in this many of the free memory.
const FREE_MEMORY_PARTS: u64 = 8;

/// If INFO is forbidden, the text has only what HELLO and ROLE tell, in the same form.
#[derive(Debug, Default)]
pub(super) struct Info(pub(super) String);

impl Info {
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        info_field(&self.0, name)
    }

    /// An earlier field with this name wins.
    pub(super) fn add(&mut self, name: &str, value: &str) {
        self.0.extend(["\n", name, ":", value]);
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    pub(super) fn mode(&self) -> Option<&str> {
        self.field("redis_mode").or(self.field("server_mode"))
    }

    pub(super) fn evicted_keys(&self) -> Option<u64> {
        self.number("evicted_keys")
    }

    /// A source that hides its memory may be full.
    fn free_bytes(&self) -> u64 {
        match (self.number("maxmemory"), self.number("used_memory")) {
            (Some(0), _) => u64::MAX,
            (Some(max), Some(used)) => max.saturating_sub(used),
            _ => 0,
        }
    }

    /// Returns true if the source would evict keys to make room for the replies to the import. A
    /// node of Quorate does not count them towards its limit for keys.
    pub(super) fn is_evicting(&self) -> bool {
        let has_evicted = self.evicted_keys().is_some_and(|count| count > 0);
        let needed_bytes = if has_evicted { BATCH_BYTES_MAX } else { CONNECTION_BYTES };
        self.field("maxmemory_policy").is_some_and(|policy| policy != "noeviction")
            && self.field("quorate_node").is_none()
            && self.free_bytes() < needed_bytes as u64
    }

    /// Returns a value that changes with each write to the source, if the source has one.
    pub(super) fn write_marker(&self) -> Option<[u64; 2]> {
        // A save resets the count. In Quorate, these fields are only there for Redis clients.
        let marker = [self.number("rdb_changes_since_last_save")?, self.number("rdb_last_save_time")?];
        self.field("quorate_node").is_none().then_some(marker)
    }

    /// The size of the replies that may wait in the source.
    pub(super) fn batch_bytes(&self) -> usize {
        usize::try_from(self.free_bytes() / FREE_MEMORY_PARTS)
            .unwrap_or(usize::MAX)
            .clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX)
    }

    /// Returns true for a replica that does not say whether it has the keys of its primary.
    pub(super) fn hides_link(&self) -> bool {
        matches!(self.field("role"), Some("slave" | "replica")) && self.field("master_link_status").is_none()
    }

    /// Returns each database that has keys, with its counts.
    pub(super) fn keyspace(&self) -> Option<impl Iterator<Item = (u32, &str)>> {
        let lines = self.0.split_once("# Keyspace")?.1.lines();
        Some(lines.filter_map(|line| {
            let (number, counts) = line.strip_prefix("db")?.split_once(':')?;
            Some((number.parse().ok()?, counts))
        }))
    }

    fn is_at_least(&self, redis: [u32; 2], valkey: [u32; 2]) -> bool {
        [("redis_version", redis), ("valkey_version", valkey)].into_iter().any(|(name, first)| {
            self.field(name)
                .is_some_and(|text| text.split('.').map_while(|part| part.parse::<u32>().ok()).ge(first))
        })
    }

    pub(super) fn has_no_touch(&self) -> bool {
        self.is_at_least([7, 2], [7, 2])
    }

    pub(super) fn may_have_field_deadlines(&self) -> bool {
        let has_none = |(_, counts): (u32, &str)| {
            counts.split(',').any(|count| matches!(count, "subexpiry=0" | "keys_with_volatile_items=0"))
        };
        // A node of Quorate reports the version of a Redis that has them.
        self.is_at_least([7, 4], [9, 0])
            && self.field("quorate_node").is_none()
            && !self.keyspace().is_some_and(|mut databases| databases.all(has_none))
    }
}
