//! Tests feature levels with real nodes of this release. `rolling_upgrade.rs` adds nodes of the
//! previous one.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use quorate_engine::command_batch::Batch;
use quorate_engine::journal::{
    self, COMMANDS, Entry, File, Io, Options, Persist, Recovered, SEGMENT_SIZE, double_buffered_file,
};
use quorate_engine::snapshot::{Loader, Writer};
use quorate_engine::state::outcome::Ctx;
use quorate_harness::metrics::metric;
use quorate_harness::releases::{FLOOR, NEWEST, copy_directory, file_hashes, wait_for_level};
use quorate_harness::{Cluster, binary, poll, quorate, run};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{LogPos, ShardId};
use quorate_protocol::op::{Append, Op};
use quorate_protocol::snapshot_chunks::{self, Chunks, HEADER, ROWS};
use quorate_server::storage::ReadOnlyDir;

fn spawn_limited(cluster: &mut Cluster, node: usize) {
    let mut command = cluster.command(node);
    command.env("QUORATE_MAX_FEATURE_LEVEL", FLOOR.to_string());
    cluster.spawn_with(node, command);
}

/// The last line of `quorate status`.
fn level_line(cluster: &Cluster, node: usize) -> String {
    quorate(cluster, node, &["status"]).out.lines().last().unwrap_or_default().to_owned()
}

#[test]
fn the_version_names_the_feature_level() {
    let output = run(Command::new(binary()).arg("--version"), "");
    assert_eq!(output.out, format!("quorate-server {} (feature level 9)\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn a_limit_below_the_floor_is_refused_with_the_step() {
    for level in [0, FLOOR - 1] {
        let output = run(Command::new(binary()).args(["--max-feature-level", &level.to_string()]), "");
        let names_step =
            output.err.contains("remove the setting") && output.err.contains("stopping all its nodes");
        assert!(output.code == Some(2) && names_step, "{output:?}");
    }
}

#[test]
fn status_shows_the_level_that_each_member_has_reported() {
    let mut cluster = Cluster::plan(3);
    let wait_for_line = |cluster: &Cluster, line: &str| {
        poll(line, || (level_line(cluster, 2) == line).then_some(()));
    };
    cluster.flags = vec!["--initial-quorum=majority"];
    // Node 2 is the only other founder that runs, so the first leader learns of the limit.
    spawn_limited(&mut cluster, 1);
    cluster.spawn(2);
    wait_for_line(&cluster, &format!("feature level {FLOOR} (node 1: {FLOOR}, node 2: {NEWEST}, node 3: -)"));
    cluster.spawn(3);
    let limited = &format!("feature level {FLOOR} (node 1: {FLOOR}, node 2: {NEWEST}, node 3: {NEWEST})");
    wait_for_line(&cluster, limited);
    cluster.stop(1);
    wait_for_line(&cluster, limited);

    cluster.spawn(1);
    (1..=3).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    let status: serde_json::Value =
        serde_json::from_str(&quorate(&cluster, 1, &["--output", "json", "status"]).out).expect("JSON");
    assert_eq!((&status["level"], &status["nodes"][2]["reported_level"]), (&NEWEST.into(), &NEWEST.into()));
}

fn read(directory: &Path) -> (Recovered, journal::Journal, Vec<Io>) {
    let directory = ReadOnlyDir::open(directory).expect("the directory is readable");
    journal::recover(&directory.contents, &Options::new(SEGMENT_SIZE)).expect("it is not refused")
}

fn perform(directory: &Path, ios: Vec<Io>) {
    let open = |file: File| {
        let mut options = fs::File::options();
        options.create(true).truncate(false).write(true).open(directory.join(file.path())).expect("a file")
    };
    for io in ios {
        match io {
            Io::Create { file, size } => open(file).set_len(size).expect("the file grows"),
            Io::Write { file, offset, bytes } => open(file).write_all_at(&bytes, offset).expect("a write"),
            Io::Sync { .. } | Io::Remove { .. } => {}
        }
    }
}

/// Commits an entry with this data, or a higher level, to the directory of a stopped node.
fn append(directory: &Path, level: FeatureLevel, data: Option<Vec<u8>>) {
    let (recovered, mut journal, mut ios) = read(directory);
    let row = &recovered.records[&ShardId::FIRST];
    let last = recovered.entries.get(&ShardId::FIRST).and_then(|log| log.last());
    let index = last.map_or(row.snapshot.0, |entry| entry.index) + 1;
    let entry = |data: Vec<u8>| Entry {
        shard: ShardId::FIRST,
        term: row.hard.term,
        index,
        kind: COMMANDS,
        data: data.into(),
    };
    let entries = data.map(entry).into_iter().collect();
    journal.plan(&[Persist { seq: 1, level, entries, ..Persist::default() }], &mut ios);
    perform(directory, ios);
}

/// Changes the first chunk of this kind in the snapshot of shard 0, and corrects the checksums.
fn edit_snapshot(directory: &Path, edited_kind: u8, edit: impl FnOnce(&mut Vec<u8>)) {
    let recovered = read(directory).0;
    let index = recovered.records[&ShardId::FIRST].snapshot.0;
    let (mut chunks, mut out, mut edit) = (Chunks::new(ShardId::FIRST, index), Vec::new(), Some(edit));
    chunks.feed(Bytes::copy_from_slice(&recovered.snapshots[&ShardId::FIRST]));
    while let Some((kind, payload)) = chunks.next().expect("the snapshot is sound") {
        let mut payload = payload.to_vec();
        edit.take_if(|_| kind == edited_kind).into_iter().for_each(|edit| edit(&mut payload));
        snapshot_chunks::put(kind, &payload, (ShardId::FIRST, index, out.len() as u64), &mut out);
    }
    drop(recovered);
    fs::write(directory.join(File::Snapshot(ShardId::FIRST, index).path()), out).expect("a write");
}

/// Gives an unknown number to the first table that has rows. A section begins with the number of
/// its table and that of its rows.
#[allow(clippy::ptr_arg, reason = "other edits of a chunk may change its length")]
fn renumber_first_table(rows: &mut Vec<u8>) {
    let section = rows.chunks_mut(16).find(|section| section[8..] != [0; 8]);
    section.expect("a table with rows")[0] = 250;
}

#[test]
fn data_with_correct_checksums_that_cannot_be_decoded_is_refused_and_not_changed() {
    const NEXT: FeatureLevel = FeatureLevel(FeatureLevel::NEWEST.0 + 1);
    let unknown_command = |directory: &Path| {
        let mut entry = Batch::begin(FeatureLevel::NEWEST, u64::MAX, 0);
        entry.extend([0xff; 100]);
        Batch::finish(&mut entry, 1);
        append(directory, FeatureLevel::NEWEST, Some(entry));
    };
    let longer_member_list = |directory: &Path| {
        let file = Bytes::from(fs::read(directory.join("members")).expect("a member list"));
        let (copy, mut ios) = (&double_buffered_file::copies(&file)[0], Vec::new());
        double_buffered_file::replace(
            File::Members,
            copy.number + 1,
            &[&copy.contents[..], &[7]].concat(),
            &mut ios,
        );
        perform(directory, ios);
    };
    type Edit<'a> = &'a dyn Fn(&Path);
    let edits: [(Edit<'_>, &str); 6] = [
        (&|directory| append(directory, NEXT, None), "hardstate was written by a newer release"),
        (&longer_member_list, "members was written by a newer release"),
        (
            &|directory| edit_snapshot(directory, HEADER, |header| header[4] += 1),
            ".snap was written by a newer release",
        ),
        (&|directory| edit_snapshot(directory, ROWS, renumber_first_table), ".snap (unknown table)"),
        (
            &|directory| append(directory, FeatureLevel::NEWEST, Some(Batch::begin(NEXT, 0, 0))),
            "(unknown feature level",
        ),
        (&unknown_command, "this release cannot decode entry"),
    ];
    // Damage would make a node of a cluster drop its replica. So the cluster has three nodes.
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    assert_eq!(cluster.client(1).ask("SNAPSHOT"), "+OK");
    cluster.stop(1);
    let (directory, original) = (cluster.data_dir(1), cluster.data_dir(1).with_extension("original"));
    fs::rename(&directory, &original).expect("a rename");
    for (edit, sentence) in edits {
        copy_directory(&original, &directory);
        edit(&directory);
        let before = file_hashes(&directory);
        let start = run(cluster.command(1).arg("--end-with-stdin"), "");
        for output in [start, run(Command::new(binary()).arg("check").arg(&directory), "")] {
            let has_advice = output.err.contains("nothing was changed: start the release that wrote it");
            assert!(
                output.code == Some(1) && output.err.contains(sentence) && has_advice,
                "{sentence}: {output:?}"
            );
        }
        assert_eq!(file_hashes(&directory), before, "{sentence}");
        fs::remove_dir_all(&directory).expect("the copy is removed");
    }
}

/// Changes a key in the snapshot of a stopped node, as a bug in one replica would.
fn append_to_key(directory: &Path) {
    let Recovered { meta, records: rows, snapshots, .. } = read(directory).0;
    let index = rows[&ShardId::FIRST].snapshot.0;
    let mut loader = Loader::new(ShardId::FIRST, index, &meta);
    assert_eq!(loader.feed(&snapshots[&ShardId::FIRST]), Ok(true));
    drop(snapshots);
    let (header, mut state) = loader.into_state();
    let ctx = Ctx { at: LogPos { index, offset: 1 }, time: header.time, level: header.level() };
    state.keys.apply(&ctx, Op::Append(Append { key: "k".into(), value: "!".into() }));
    let mut writer = Writer::new(header, &mut state);
    let slices: Vec<Bytes> =
        std::iter::from_fn(|| writer.slice(&mut state)).map(|(_, bytes)| bytes).collect();
    fs::write(directory.join(File::Snapshot(ShardId::FIRST, index).path()), slices.concat())
        .expect("a write");
}

#[test]
fn replicas_that_differ_are_logged_counted_and_shown_and_must_not_stop() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.client(3).ask("SET k v"), "+OK");
    assert_eq!(cluster.client(3).ask("SNAPSHOT"), "+OK");
    cluster.stop(3);
    append_to_key(&cluster.data_dir(3));
    cluster.spawn(3);
    cluster.wait_ready(3);

    // The writes keep the replicas at different indexes most of the time.
    let mut writer = cluster.client(1);
    let mut wait_for = |cluster: &Cluster, node, differing| {
        poll("the comparison", || {
            writer.ask("INCR n");
            (metric(cluster, node, "quorate_digest_differs") == differing).then_some(())
        });
    };
    for (node, differing) in [(1, 1), (2, 1), (3, 2)] {
        wait_for(&cluster, node, differing);
        assert_eq!(metric(&cluster, node, "quorate_divergences_total"), differing);
        assert!(
            cluster.log(node).contains("replicas of shard 0 differ after entry"),
            "{}",
            cluster.log(node)
        );
        let refusal = poll("the refusal", || {
            Some(quorate(&cluster, node, &["can-stop"])).filter(|output| output.err.contains("differ"))
        });
        assert_eq!(refusal.code, Some(69));
    }
    let status = quorate(&cluster, 1, &["status"]).out;
    assert!(status.contains("replicas differ: 1 from 3, 2 from 3"), "{status}");

    // The way out: the node that differs from the others is replaced.
    assert_eq!(cluster.client(1).ask("MEMBER REMOVE 3"), "+OK");
    wait_for(&cluster, 1, 0);
    wait_for(&cluster, 2, 0);
    assert_eq!(metric(&cluster, 1, "quorate_divergences_total"), 1);
}
