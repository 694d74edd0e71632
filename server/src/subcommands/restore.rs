//! `quorate-server restore`: creates the data directory of a node of a new cluster from a backup.
//!
//! The command checks the whole file, converts the snapshot of every shard into the first snapshot
//! of the new cluster (`quorate_engine::backup_restore`), and writes the directory. It must run
//! once for each node of the new cluster, with the same file, `--initial-cluster`, `--generation`
//! and `--elapsed-time`. Each run creates the same snapshots and the same id of the new cluster.
//!
//! Invariants:
//! - Nothing is written before the whole file has been checked.
//! - Only one shard at a time is in memory.
//! - When the command reports success, everything is on stable storage.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use bytes::Bytes;
use quorate_engine::backup_restore::{
    count_elapsed_time, exceeds_doubles, holds, ignore_elapsed_time, record, restore_shard,
};
use quorate_engine::journal::{File as Name, Meta};
use quorate_engine::snapshot::{Header, Writer};
use quorate_engine::state::State;
use quorate_protocol::backup::format_utc;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId, ShardId};
use quorate_protocol::snapshot_chunks::MessageChunks;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::backup_reader::{Backup, load};
use super::flags::{ElapsedTime, NewNode, RestoreFlags};
use super::progress;
use crate::config::founders_spec;
use crate::os::clock;
use crate::storage::{OpenError, RestoreTarget};

/// Queue messages are copied in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;
/// They are cut into files of about this size, because a node frees only whole files. Each file
/// takes a mapping, so a very large shard gets longer ones.
const FILE_BYTES: u64 = 16 << 20;
const FILES_MAX: u64 = 1024;
/// The clocks of two machines may differ by this much without a warning.
const CLOCK_TOLERANCE_MS: u64 = 1000;
const LARGE_IDS: &str = "warning: some IDs will exceed 2^53; clients that store numbers as doubles, as in JavaScript, must keep them as text";
const HAS_USERS: &str =
    "the backup has users, so the nodes start only with --secret-file; the secret may be a new one";

/// Creates the data directory from the backup and prints a summary.
///
/// # Errors
/// Returns one line that says what to do. After an error, all files that the command has created
/// are removed.
pub fn run(flags: &RestoreFlags) -> Result<(), String> {
    let mut out = Vec::new();
    restore(flags, &mut out)?;
    // The error is ignored: it only means that the program that reads the output has closed the
    // pipe.
    let _ = io::stdout().lock().write_all(&out);
    Ok(())
}

fn restore(flags: &RestoreFlags, out: &mut Vec<u8>) -> Result<(), String> {
    let NewNode { id: node, data_dir, founders, shards } = flags.new_node()?;
    let backup = Backup::open(&flags.file)?;
    check_shards(shards, backup.head.shards)?;
    let generation = flags.generation;
    let spec = founders_spec(&founders);
    let meta = new_meta(flags, &backup, node, founders)?;
    let mut directory = RestoreTarget::begin(&data_dir).map_err(|error| error.to_string())?;
    let failed = |error| write_error(&data_dir, error);
    let write = |out: &mut Vec<u8>, line: String| out.extend(format!("{line}\n").bytes());
    for line in backup.describe(&flags.file) {
        write(out, line);
    }
    let (mut records, mut bytes, mut has_large_ids) = (Vec::new(), 0, false);
    let (counts_time, mut state_ms) = (counts_elapsed_time(flags), 0);
    // A node without a replica of shard 0 also needs to know whether there are users.
    let is_needed = |shard| shard == ShardId::FIRST || holds(shard, &meta);
    let parts: Vec<_> = backup.parts.into_iter().filter(|(part, _)| is_needed(part.shard)).collect();
    let progress = progress::of_restore(parts.iter().map(|(part, _)| part.bytes).sum());
    for (part, snapshot) in parts {
        let (header, state, messages) = load(&part, &snapshot, &meta, &flags.file)?;
        if state.has_users() {
            directory.require_secret().map_err(failed)?;
            write(out, HAS_USERS.to_owned());
        }
        if !holds(part.shard, &meta) {
            continue;
        }
        let (header, mut state) = restore_shard(&header, state, &meta, generation).map_err(|why| {
            format!(
                "{}: cannot restore shard {} with --generation {generation}: {why}",
                flags.file.display(),
                part.shard.0
            )
        })?;
        if counts_time {
            state_ms = state_ms.max(count_elapsed_time(&header, &mut state, backup.head.saved));
        } else {
            ignore_elapsed_time(&mut state);
        }
        has_large_ids |= exceeds_doubles(&header, &state);
        let token = state.locks.last_token();
        let length = write_shard(&mut directory, &data_dir, &header, &mut state, &messages)?;
        let (shard, index, term, first) = (part.shard.0, part.index, part.term, header.index);
        write(
            out,
            format!(
                "shard {shard}: saved at index {index} (term {term}), continues after index {first}, {length} bytes; \
                 fencing tokens continue after {token}"
            ),
        );
        records.push((part.shard, record(&header)));
        bytes += length;
    }
    drop(progress);
    let shards = records.len();
    let _progress = progress::of_phase("writing the directory to the disk");
    directory.finish(&meta, records).map_err(failed)?;
    if has_large_ids {
        write(out, LARGE_IDS.to_owned());
    }
    write(out, describe_elapsed_time(counts_time, state_ms));
    let (dir, id, cluster) = (data_dir.display(), node.0, meta.cluster.0);
    write(
        out,
        format!(
            "{dir} is node {id} of the new cluster {cluster:016x}: {shards} shards, {bytes} bytes; restore the other \
             nodes in the same way, then start all nodes with --initial-cluster {}",
            spec.trim_end_matches(',')
        ),
    );
    Ok(())
}

/// Writes the snapshot and the messages of a shard. Returns their length.
fn write_shard(
    directory: &mut RestoreTarget,
    path: &Path,
    header: &Header,
    state: &mut State,
    messages: &Bytes,
) -> Result<u64, String> {
    let (shard, failed) = (header.shard, |error| write_error(path, error));
    let mut writer = Writer::new(header.clone(), state);
    let next =
        || writer.slice(state).map(|(_, slice)| slice).inspect(|slice| progress::note_written(slice.len()));
    let mut length = directory.write(Name::Snapshot(shard, header.index), next).map_err(failed)?;
    if let Some(why) = writer.defect() {
        return Err(format!("the restored shard {} would not load ({why}); report this as a bug", shard.0));
    }
    for (file, number) in message_files(shard, messages.clone()).zip(1..) {
        let mut pieces = file
            .chunks(PIECE_BYTES)
            .inspect(|piece| progress::note_written(piece.len()))
            .map(Bytes::copy_from_slice);
        length += directory.write(Name::Messages(shard, number), || pieces.next()).map_err(failed)?;
    }
    Ok(length)
}

/// Cuts a sequence of chunks into the contents of files.
fn message_files(shard: ShardId, mut rest: Bytes) -> impl Iterator<Item = Bytes> {
    let file_bytes = FILE_BYTES.max(rest.len() as u64 / FILES_MAX);
    std::iter::from_fn(move || {
        let next = MessageChunks::new(shard, rest.clone()).find(|chunk| chunk.offset >= file_bytes);
        let length = next.and_then(|chunk| usize::try_from(chunk.offset).ok()).unwrap_or(rest.len());
        (length > 0).then(|| rest.split_to(length))
    })
}

fn check_shards(wanted: Option<u16>, saved: u16) -> Result<(), String> {
    match wanted {
        Some(wanted) if wanted != saved => Err(format!(
            "the backup has {saved} shards, so the node would not start with `shards = {wanted}`; remove that setting"
        )),
        _ => Ok(()),
    }
}

fn counts_elapsed_time(flags: &RestoreFlags) -> bool {
    flags.elapsed_time != Some(ElapsedTime::Ignore)
}

/// `state_ms` is the Unix time of the newest restored state.
fn describe_elapsed_time(is_counted: bool, state_ms: u64) -> String {
    let now_ms = clock::now().wall;
    let now = format_utc(now_ms);
    if !is_counted {
        "TTLs, delays and histories have as much time left as in the backup; --elapsed-time count changes that"
            .to_owned()
    } else if now_ms + CLOCK_TOLERANCE_MS < state_ms {
        format!(
            "warning: this machine's clock shows {now}, but the data is of {}, so keys would expire late and delayed \
             messages would come late; set the clock, or restore all nodes with --elapsed-time ignore",
            format_utc(state_ms)
        )
    } else {
        format!(
            "the time since the backup counts for TTLs, delays and histories, and it is now {now}; --elapsed-time \
             ignore changes that"
        )
    }
}

/// Returns the identity of the new data directory.
fn new_meta(
    flags: &RestoreFlags,
    backup: &Backup,
    node: NodeId,
    founders: Vec<(NodeId, String)>,
) -> Result<Meta, String> {
    let spec = founders_spec(&founders);
    let name = format!("{:016x} {spec} {}", backup.hash, flags.initial_cluster_token);
    // Nodes with different states must refuse each other.
    let seed = u64::from(flags.generation - 1)
        | u64::from(counts_elapsed_time(flags)) << 16
        | u64::from(FeatureLevel::NEWEST.0) << 32;
    Ok(Meta {
        cluster: ClusterId(xxh3_64_with_seed(name.as_bytes(), seed)),
        node,
        identity: random().map_err(|error| format!("cannot read /dev/urandom: {error}"))?,
        boot: Boot::before(0),
        shards: backup.head.shards,
        founders,
    })
}

fn write_error(path: &Path, error: io::Error) -> String {
    if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        return format!("data directory {}: {error}; free some disk space and restore again", path.display());
    }
    OpenError::Io(path.to_owned(), error).to_string()
}

fn random() -> io::Result<Identity> {
    let mut random = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    Ok(Identity(u128::from_le_bytes(random)))
}
