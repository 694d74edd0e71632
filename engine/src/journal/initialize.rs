//! Plans the first contents of a data directory.

use alloc::vec::Vec;
use quorate_protocol::id::{Boot, Replica, ShardId};
use quorate_protocol::wire::Wire;

use super::double_buffered_file;
use super::files::{File, Io};
use super::manifest::HardFile;
use crate::persistent_types::{Meta, ReplicaRecord};

/// Plans the operations that initialize an empty data directory. `life` says how often this node's
/// id was used with an earlier data directory; it is 0 for a new node. Afterwards, the first start
/// reads the directory with `recover`.
pub fn found(meta: &Meta, life: u32, out: &mut Vec<Io>) {
    let meta_before_start = Meta { boot: Boot::before(life), ..meta.clone() };
    // If the node's id was used before, other nodes may still know its old replicas. The new
    // replicas get other incarnation numbers, so that no node mistakes them for the old ones.
    let base_incarnation = Replica::new(meta.node, life, 0).incarnation;
    let empty_record =
        |shard| (ShardId(shard), ReplicaRecord { incarnation: base_incarnation, ..ReplicaRecord::default() });
    let records = if life > 0 { (0..meta.shards).map(empty_record).collect() } else { Vec::new() };
    double_buffered_file::replace(File::Meta, 1, &meta_before_start.to_wire(), out);
    let contents = HardFile::new(meta_before_start, records);
    double_buffered_file::replace(File::Manifest, 1, &contents.to_wire(), out);
}

/// Plans the operations that initialize a data directory from restored snapshots. The snapshot
/// files are already on stable storage, and `records` are the replica records that name them. The
/// manifest is written before the file `meta`. Otherwise an interrupted restore could leave a
/// directory that has an identity but no replica records.
pub fn found_with(meta: &Meta, records: Vec<(ShardId, ReplicaRecord)>, out: &mut Vec<Io>) {
    // The boot number is that of a directory after its first start. So if the manifest is lost, a
    // start reports damage and does not treat the directory as new.
    let meta = &Meta { boot: Boot(meta.boot.0 + 1), ..meta.clone() };
    let contents = HardFile::new(meta.clone(), records);
    double_buffered_file::replace(File::Manifest, 1, &contents.to_wire(), out);
    double_buffered_file::replace(File::Meta, 1, &meta.to_wire(), out);
}
