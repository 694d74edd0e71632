//! `quorate-server check`: shows the content of a data directory or a backup, and whether it is
//! damaged.
//!
//! Invariants:
//! - The command writes nothing, and does not disturb a node that uses the directory.
//! - It reads the files as they are at this moment. If a node is just writing to them, the report
//!   may show the unfinished write as damage.

use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use quorate_engine::command_batch::Batch;
use quorate_engine::engine::{Config, Engine};
use quorate_engine::journal::{
    COMMANDS, CONFIGURATION, Configuration, Contents, Entry, Inspection, Meta, RESET, Refusal, ReplicaRecord,
    Standing, double_buffered_file, entries_at, inspect, unsound_at,
};
use quorate_protocol::backup::Head;
use quorate_protocol::id::{Boot, Identity, Index, NodeId, Replica, ShardId};
use quorate_protocol::wire::Wire;

use super::backup_reader::{Backup, describe_shard, load};
use super::flags::CheckFlags;
use crate::os::clock::now;
use crate::storage::{OpenError, ReadOnlyDir, Unreadable, is_irreplaceable};

/// Maximum length of a command in the output. The rest is cut off.
const COMMAND_CHARS_MAX: usize = 400;

/// Prints a report on the directory or the backup. Returns false if the directory is damaged.
///
/// # Errors
/// If the directory cannot be read, or does not hold the identity of a node. If the backup is
/// damaged.
pub fn run(flags: &CheckFlags) -> Result<bool, String> {
    let mut out = Vec::new();
    let is_sound = report(flags, &mut out)?;
    // The error is ignored: it only means that the program that reads the output has closed the
    // pipe.
    let _ = io::stdout().lock().write_all(&out);
    Ok(is_sound)
}

pub(crate) fn report(flags: &CheckFlags, out: &mut Vec<u8>) -> Result<bool, String> {
    let place = flags.path()?;
    let path = place.display();
    let failed = |error: &dyn std::fmt::Display| format!("data directory {path}: {error}");
    match place.metadata() {
        Ok(found) if found.is_dir() => {}
        Ok(_) if flags.explain.is_some() => return Err(format!("{path}: --explain needs a data directory")),
        Ok(found) if found.is_file() => return report_backup(&place, out).map(|()| true),
        Ok(_) => return Err(format!("{path}: give a data directory, or a backup in a regular file")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(format!(
                "{path}: there is no such directory or file; give the --data-dir of a node, or a backup"
            ));
        }
        Err(error) => return Err(format!("{path}: {error}; check the path and its permissions")),
    }
    let dir = ReadOnlyDir::open(&place).map_err(|error| failed(&error))?;
    let refused = |refusal| OpenError::Refused(place.clone(), refusal).to_string();
    let founded = quorate_engine::journal::read_meta(&dir.contents).map_err(refused)?;
    if founded.is_none() {
        return Err(failed(
            &"no node has founded it; give the --data-dir of a node, or the file of one backup",
        ));
    }
    let inspection = match flags.explain {
        Some(_) => inspect(&dir.contents, &Unreadable::new()),
        None => inspect_and_load(&dir.contents),
    };
    let inspection = inspection.map_err(refused)?;
    let write = |out: &mut Vec<u8>| -> io::Result<()> {
        if let Some(why) = &dir.lock_error {
            writeln!(out, "{why}: unfinished writes may look like damage")?;
        }
        match flags.explain {
            Some(index) => explain(&dir, &inspection, index, flags.shard, out),
            None => overview(&dir, &inspection, out),
        }
    };
    write(out).map_err(|error| failed(&error))?;
    Ok(inspection.recovered.damage.is_empty() && inspection.recovered.lost().next().is_none())
}

/// Loads every shard of a backup, as a restore does, and describes it.
fn report_backup(path: &Path, out: &mut Vec<u8>) -> Result<(), String> {
    let backup = Backup::open(path)?;
    let Head { cluster, shards, .. } = backup.head;
    let meta =
        Meta { cluster, node: NodeId(1), identity: Identity(0), boot: Boot(0), shards, founders: Vec::new() };
    let mut lines = backup.describe(path);
    lines.push(format!("shards {shards}"));
    let mut directory_ids = Vec::new();
    for (part, bytes) in &backup.parts {
        let (header, state, _) = load(part, bytes, &meta, path)?;
        lines.push(describe_shard(&header, &state));
        if let Some(membership) = state.membership() {
            directory_ids.extend(membership.directory_ids().map(|id| format!("{:032x}", id.0)));
        }
    }
    if !directory_ids.is_empty() {
        directory_ids.sort();
        lines.push(format!("directory ids {}", directory_ids.join(",")));
    }
    lines.push("no damage\n".to_owned());
    out.extend(lines.join("\n").bytes());
    Ok(())
}

/// Inspects the directory, and also loads the snapshots into an engine, as the start of a node
/// does. The reason is that a snapshot with correct checksums may still be impossible to load.
fn inspect_and_load(contents: &Contents) -> Result<Inspection, Refusal> {
    let inspection = inspect(contents, &Unreadable::new())?;
    let engine = Engine::new(now(), Config::new(0, String::new()), inspection.recovered.clone());
    if let Some(refusal) = engine.directory_refusal() {
        return Err(refusal.clone());
    }
    if engine.unreadable().is_empty() { Ok(inspection) } else { inspect(contents, engine.unreadable()) }
}

fn overview(dir: &ReadOnlyDir, inspection: &Inspection, out: &mut Vec<u8>) -> io::Result<()> {
    let meta = &inspection.recovered.meta;
    let (cluster, node, identity) = (meta.cluster.0, meta.node.0, meta.identity.0);
    // `meta.boot` is the number of the next start, so the last start has the number before it.
    let boot = meta.boot.0 - 1;
    writeln!(out, "cluster {cluster:016x}, node {node}, identity {identity:032x}, boot {boot}")?;
    writeln!(out, "shards {}", meta.shards)?;
    for (shard, record) in &inspection.recovered.records {
        let log = inspection.recovered.entries.get(shard);
        let last = log.and_then(|log| log.last()).map(|entry| entry.index);
        writeln!(out, "shard {}: {}", shard.0, describe_replica(record, last))?;
    }
    for (&(shard, index), bytes) in &dir.contents.snapshots {
        let record = inspection.recovered.records.get(&shard).filter(|record| record.snapshot.0 == index);
        let term = record.map_or("not in use".to_owned(), |record| format!("term {}", record.snapshot.1));
        let condition = match (unsound_at(bytes, shard, index), &record) {
            (Some(offset), _) => format!("not sound at offset {offset}"),
            (None, Some(record)) if record.standing == Standing::Lost => "checksums correct".to_owned(),
            (None, _) => "sound".to_owned(),
        };
        let (shard, length) = (shard.0, bytes.len());
        writeln!(out, "snapshot of shard {shard} at index {index}: {term}, {length} bytes, {condition}")?;
    }
    for segment in &inspection.segments {
        let sealed = if segment.sealed { "sealed" } else { "open" };
        let (number, end, size) = (segment.number, segment.end, segment.size);
        let (alive, dead) = (segment.alive, segment.dead);
        writeln!(
            out,
            "segment {number}: {sealed} at {end} of {size} bytes; entries: {alive} bytes alive, {dead} dead"
        )?;
        for (shard, (first, last)) in &segment.shards {
            writeln!(out, "  shard {}: {first}..={last}", shard.0)?;
        }
    }
    for (name, file) in [("meta", &dir.contents.meta), ("hardstate", &dir.contents.hard)] {
        if let Some(defect) = file.as_ref().and_then(|file| copy_defect(file)) {
            writeln!(out, "{name}: {defect}; no data is lost, and the next start repairs the file")?;
        }
    }
    for damage in &inspection.recovered.damage {
        writeln!(out, "DAMAGE: {damage}")?;
    }
    let lost: Vec<_> = inspection.recovered.lost().map(|shard| shard.0.to_string()).collect();
    if !lost.is_empty() {
        let (n, all, list) = (lost.len(), inspection.recovered.records.len(), lost.join(", "));
        let advice = if is_irreplaceable(&inspection.recovered) {
            "no other node has this data, so the node refuses to start: restore the damaged files, or restore the newest \
             backup into a new directory; `quorate-server salvage` writes a backup of what is readable"
        } else {
            "start the node while the other nodes run; they replace the lost data; keep this directory until then"
        };
        writeln!(
            out,
            "LOST: {n} of {all} shards ({list}): data that this node acknowledged cannot be read any more; {advice}"
        )?;
    } else if inspection.recovered.damage.is_empty() {
        writeln!(out, "no damage")?;
    }
    Ok(())
}

/// Returns a description of the defect if one of the two copies in a file is missing or outdated,
/// for example after a crash. The file can still be read: it contains two copies, so that a crash
/// during a write damages only one of them.
fn copy_defect(file: &Bytes) -> Option<&'static str> {
    match &double_buffered_file::copies(file)[..] {
        [_] => Some("one of its two copies cannot be read"),
        [newer, older] if newer.contents != older.contents => Some("its two copies differ"),
        _ => None,
    }
}

fn describe_replica(record: &ReplicaRecord, last: Option<Index>) -> String {
    let standing = match record.standing {
        Standing::Absent => "absent",
        Standing::Whole => "whole",
        Standing::Lost => "lost",
    };
    let incarnation =
        if record.incarnation == u32::MAX { "unknown".to_owned() } else { record.incarnation.to_string() };
    let (term, vote, (snapshot, at)) = (record.hard.term, replica(record.hard.vote), record.snapshot);
    let log = last.map_or("empty".to_owned(), |last| format!("up to {last}"));
    let Configuration { index, voters, outgoing, learners, .. } = &record.conf;
    let list = |all: &[Replica]| all.iter().map(|one| replica(*one)).collect::<Vec<_>>().join(" ");
    let mut conf = format!("configuration of index {index}: voters [{}]", list(voters));
    for (name, all) in [("outgoing", outgoing), ("learners", learners)] {
        if !all.is_empty() {
            conf += &format!(", {name} [{}]", list(all));
        }
    }
    format!(
        "{standing}, incarnation {incarnation}, term {term}, vote {vote}, snapshot {snapshot} (term {at}), log {log}, {conf}"
    )
}

/// Returns the name of a replica: `node.incarnation`. The incarnation is a number that
/// distinguishes the successive replicas of a shard on one node.
fn replica(replica: Replica) -> String {
    if replica.node.0 == 0 {
        return "none".to_owned();
    }
    format!("{}.{}", replica.node.0, replica.incarnation)
}

fn explain(
    dir: &ReadOnlyDir,
    inspection: &Inspection,
    index: Index,
    shard: Option<u16>,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let entries = entries_at(&dir.contents, inspection, index);
    let entries = entries.iter().filter(|(entry, _)| shard.is_none_or(|shard| entry.shard == ShardId(shard)));
    let mut none = true;
    for (entry, alive) in entries {
        none = false;
        let alive = if *alive { "" } else { ", not in use" };
        let (shard, term, length) = (entry.shard.0, entry.term, entry.data.len());
        writeln!(out, "entry {index} of shard {shard}: term {term}, {length} bytes{alive}")?;
        for line in describe_entry(entry) {
            let end = line.char_indices().nth(COMMAND_CHARS_MAX).map_or(line.len(), |(at, _)| at);
            let more = if end < line.len() { "…" } else { "" };
            writeln!(out, "  {}{more}", &line[..end])?;
        }
    }
    if none {
        writeln!(out, "no segment holds an entry {index}: it was compacted, or this node never had it")?;
    }
    Ok(())
}

fn describe_entry(entry: &Entry) -> Vec<String> {
    match entry.kind {
        COMMANDS if entry.data.is_empty() => vec!["no commands: the first entry of a new leader".to_owned()],
        COMMANDS => match Batch::read(entry.data.clone()) {
            Ok(batch) => {
                let mut lines = vec![format!(
                    "shard time {}, {} commands, feature level {}",
                    batch.stamp,
                    batch.commands.len(),
                    batch.level
                )];
                let numbered = (1..).zip(&batch.commands);
                lines.extend(numbered.map(|(n, logged)| {
                    format!("{n}. {:?} by {:?}, {:?}", logged.work, logged.requester, logged.principal)
                }));
                lines
            }
            Err(error) => vec![format!("the commands cannot be read: {error:?}")],
        },
        CONFIGURATION => {
            let conf =
                Configuration::from_wire(entry.data.clone()).map(|conf| format!("configuration: {conf:?}"));
            vec![conf.unwrap_or_else(|_| format!("change of the configuration: {:?}", entry.data))]
        }
        RESET => vec!["reset: the log is empty and continues after this index".to_owned()],
        other => vec![format!("unknown kind {other}: {:?}", entry.data)],
    }
}
