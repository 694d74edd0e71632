//! Computes from the name of a lock, key or topic which shard holds it, with the hash function of
//! Redis Cluster.

use crate::database::split;
use crate::id::ShardId;

/// The number of hash slots in Redis Cluster. A name belongs to one of these slots, and each shard
/// holds a contiguous range of them.
const SLOTS: u32 = 16_384;

/// The shard of a lock, or of a key by its plain name.
///
/// Names with the same `{tag}` belong to the same shard, as in Redis Cluster: if a name contains
/// `{`, then at least one byte, and then `}`, only the bytes in between are hashed.
///
/// Source: Redis Cluster specification, "Hash tags"; CRC16 is CRC-16/XMODEM.
///
/// # Panics
/// When `shards` is 0.
#[must_use]
pub fn shard_of(name: &[u8], shards: u16) -> ShardId {
    assert!(shards > 0, "a cluster has at least one shard");
    if shards == 1 {
        return ShardId(0);
    }
    let shard = u32::from(slot_of(name)) * u32::from(shards) / SLOTS;
    ShardId(u16::try_from(shard).expect("the result is below the number of shards"))
}

/// The shard of a qualified key. It is the same in all databases.
#[must_use]
pub fn shard_of_key(key: &[u8], shards: u16) -> ShardId {
    shard_of(split(key).1, shards)
}

/// The suffix of the default topic for dead letters: those of the topic `jobs` go to `jobs.dlq`.
/// QSET DLQ can name another topic.
pub const DEAD_LETTERS: &[u8] = b".dlq";

/// The shard of a topic. A topic and its default topic for dead letters belong to the same shard.
#[must_use]
pub fn shard_of_topic(name: &[u8], shards: u16) -> ShardId {
    shard_of(name.strip_suffix(DEAD_LETTERS).unwrap_or(name), shards)
}

/// The hash slot of a name, computed as in Redis Cluster, from 0 to 16,383.
#[must_use]
pub fn slot_of(name: &[u8]) -> u16 {
    crc16(tag_of(name)) & 0x3fff
}

/// Returns the part of a name that is hashed: the text in the first braces, or the whole name.
pub(crate) fn tag_of(name: &[u8]) -> &[u8] {
    let Some(open) = name.iter().position(|&b| b == b'{') else { return name };
    let rest = &name[open + 1..];
    match rest.iter().position(|&b| b == b'}') {
        Some(len) if len > 0 => &rest[..len],
        _ => name,
    }
}

const CRC16: [u16; 256] = crc16_table();

#[allow(clippy::cast_possible_truncation, reason = "i stays below 256; TryFrom is not const")]
const fn crc16_table() -> [u16; 256] {
    let mut table = [0; 256];
    let mut i = 0;
    while i < 256 {
        let mut crc = (i as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        table[i] = crc;
        i += 1;
    }
    table
}

fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, &byte| (crc << 8) ^ CRC16[usize::from((crc >> 8) as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_agree_with_redis_cluster() {
        // The values are from `CLUSTER KEYSLOT` of Redis 7.
        assert_eq!(slot_of(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"{foo}bar"), 12182);
        assert_eq!(slot_of(b"{}foo"), crc16(b"{}foo") & 0x3fff);
    }

    #[test]
    fn names_are_spread_over_all_shards() {
        let mut seen = [0u32; 16];
        for n in 0..4096 {
            seen[shard_of(format!("key:{n}").as_bytes(), 16).slot()] += 1;
        }
        assert!(seen.iter().all(|&n| n > 128), "{seen:?}");
    }
}
