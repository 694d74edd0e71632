//! The first inputs of the fuzzers, and a test that the fuzz targets accept them.
//!
//! If the variable `QUORATE_FUZZ_CORPUS` names a directory, the test also writes the inputs there.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use quorate_engine::backup_restore::first_release;
use quorate_engine::journal::record::{ALIGN, Place, Record};
use quorate_engine::journal::{
    self, COMMANDS, Configuration, Contents, Entry, File, HardState, Io, Options, Persist, ReplicaRecord,
    Standing, double_buffered_file,
};
use quorate_engine::snapshot::Header;
use quorate_harness::raw_connection::{encoded, request};
use quorate_harness::releases::{FIRST, unpack};
use quorate_harness::resp;
use quorate_protocol::backup::{Head, Part};
use quorate_protocol::command::find;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::frame::RequestFrame;
use quorate_protocol::id::{ClusterId, ShardId};
use quorate_protocol::peer_framing::put_frame;
use quorate_protocol::snapshot_chunks::Chunks;
use quorate_protocol::wire::Wire;

use super::targets::{self, SEGMENT_BYTES, SEPARATOR, meta};
use super::{greetings, link_frames, members, raft_frame, samples, welcomes};

/// Returns the commands of each scenario in probes.txt, which uses every command and option.
fn scenarios() -> Vec<Vec<String>> {
    let command = |line: &str| {
        let line = line.strip_prefix('(').map_or(Some(line), |line| Some(line.split_once(") ")?.1))?;
        let words =
            line.split(" => ").next()?.split(' ').map(|word| if word.contains('$') { "1" } else { word });
        let words: Vec<&str> = words.collect();
        let is_command = find(words[0].as_bytes()).is_some() && !line.contains("huge");
        is_command.then(|| words.join(" "))
    };
    let scenarios = include_str!("../../releases/interface/probes.txt").split("\n\n");
    let scenarios = scenarios.map(|scenario| scenario.lines().filter_map(command).collect::<Vec<_>>());
    scenarios.filter(|commands| !commands.is_empty()).collect()
}

fn text(commands: &[String]) -> Vec<u8> {
    (commands.join("\r\n") + "\r\n").into_bytes()
}

fn commands() -> impl Iterator<Item = Vec<Bytes>> {
    let words = |line: String| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    scenarios().into_iter().flatten().map(words)
}

fn frames() -> Vec<Vec<u8>> {
    let frame = |words: Vec<Bytes>| {
        let opcode = find(&words[0]).expect("a command").number;
        encoded(RequestFrame { correlation: 1, opcode, args: words[1..].to_vec(), ..RequestFrame::default() })
    };
    commands().map(frame).collect()
}

/// Returns the beginnings of connections between nodes.
fn peer_streams() -> Vec<Vec<u8>> {
    let stream = |greeting| {
        let mut stream = Vec::new();
        put_frame(&greeting, &mut stream);
        put_frame(&raft_frame(), &mut stream);
        stream
    };
    greetings().map(stream).into()
}

/// Returns a journal of two segments, with a seal, frontiers and an overwritten entry.
fn journal() -> Vec<u8> {
    let mut ios = Vec::new();
    journal::found(&meta(), 0, &mut ios);
    for indexes in [1..=3, 3..=4] {
        let (_, mut journal, start) = journal::recover(&contents(&ios), &Options::new(SEGMENT_BYTES as u64))
            .expect("it is not refused");
        ios.extend(start);
        let (shard, term) = (ShardId::FIRST, *indexes.start());
        let hard = HardState { term, ..HardState::default() };
        let rows =
            vec![(shard, ReplicaRecord { hard, standing: Standing::Whole, ..ReplicaRecord::default() })];
        let entries = indexes.map(|index| Entry { shard, term, index, kind: COMMANDS, data: "data".into() });
        journal
            .plan(&[Persist { records: rows, entries: entries.collect(), ..Persist::default() }], &mut ios);
        journal.done();
        journal.idle(&mut ios);
    }
    let contents = contents(&ios);
    let copy = |file: Option<Bytes>| double_buffered_file::copies(&file.expect("a file"))[0].contents.clone();
    let mut pieces = vec![copy(contents.meta), copy(contents.hard), members().to_wire()];
    for (&segment, bytes) in &contents.segments {
        for position in 0..u16::try_from(SEGMENT_BYTES / ALIGN).expect("segments are small") {
            let place =
                Place { identity: meta().identity, segment, offset: u64::from(position) * ALIGN as u64 };
            let Some(record) = Record::read(bytes, place, true) else { continue };
            let place = ((u8::try_from(segment).expect("few segments"), position), record.kind as u8);
            let fields = ((record.shard, record.subkind), (record.term, record.index));
            pieces.push([(place, fields).to_wire(), record.body].concat().into());
        }
    }
    pieces.join(SEPARATOR)
}

/// Returns the files that the operations write.
fn contents(ios: &[Io]) -> Contents {
    let mut files: BTreeMap<File, Vec<u8>> = BTreeMap::new();
    for io in ios {
        let Io::Write { file, offset, bytes } = io else { continue };
        let (file, at) = (files.entry(*file).or_default(), usize::try_from(*offset).expect("a small file"));
        file.resize(file.len().max(at + bytes.len()).max(SEGMENT_BYTES), 0);
        file[at..at + bytes.len()].copy_from_slice(bytes);
    }
    let mut contents = Contents::default();
    for (file, bytes) in files {
        match file {
            File::Meta => contents.meta = Some(bytes.into()),
            File::Segment(number) => drop(contents.segments.insert(number, bytes.into())),
            _ => contents.hard = Some(bytes.into()),
        }
    }
    contents
}

/// Returns a snapshot of the state in the middle of each scenario, at the first and newest level.
fn snapshots() -> Vec<(Part, Bytes)> {
    let mut snapshots: Vec<(Part, Bytes)> = Vec::new();
    for commands in scenarios() {
        for (level, share) in [(FeatureLevel::FIRST, 2), (FeatureLevel::NEWEST, 3)] {
            snapshots.push(snapshot_after(&text(&commands[..commands.len() * share / 4]), level));
        }
    }
    snapshots.sort_by(|a, b| a.1.cmp(&b.1));
    snapshots.dedup();
    snapshots
}

pub(super) fn snapshot_after(commands: &[u8], level: FeatureLevel) -> (Part, Bytes) {
    let (shard, index, term, time) = (ShardId::FIRST, 100, 1, 1000);
    let header = Header::new(shard, (index, term), time, Configuration::default());
    let file = targets::write_snapshot(header, &mut targets::state_after(commands, level));
    (Part { shard, index, term, time, bytes: file.len() as u64 }, file.into())
}

pub(super) fn snapshot_pieces((part, file): &(Part, Bytes)) -> Vec<u8> {
    let mut chunks = Chunks::new(part.shard, part.index);
    chunks.feed(file.clone());
    let chunks = std::iter::from_fn(|| chunks.next().expect("the chunks are sound"));
    chunks.map(|(kind, payload)| [&[kind][..], &payload].concat()).collect::<Vec<_>>().join(SEPARATOR)
}

fn backup_pieces(head: &Head, parts: &[(Part, Bytes)]) -> Vec<u8> {
    let parts = parts.iter().flat_map(|part| [(0u8, part.0).to_wire().to_vec(), snapshot_pieces(part)]);
    [head.to_wire().to_vec()].into_iter().chain(parts).collect::<Vec<_>>().join(SEPARATOR)
}

type Target = fn(&[u8]) -> bool;

fn corpus() -> [(&'static str, Target, Vec<Vec<u8>>); 9] {
    let old_file = fs::read(unpack(FIRST, "backup").path().join("backup")).expect("a recorded backup");
    let (old_head, old_parts) = targets::read_backup(&old_file).expect("the backup is valid");
    // This snapshot is the only one with chunks of messages.
    let converted = first_release::convert(&old_parts).expect("the backup is valid");
    let snapshots = [snapshots(), vec![(converted.part, converted.snapshot)]].concat();
    let backups = snapshots.chunks(1).map(|parts| backup_pieces(&Head::new(ClusterId(1), 1, 2), parts));
    let peer = [samples(link_frames()), samples([raft_frame()]), samples(greetings()), samples(welcomes())];
    [
        ("resp", targets::resp, commands().map(resp::encode).collect()),
        ("inline", targets::inline, scenarios().iter().map(|commands| text(commands)).collect()),
        ("frame", targets::frame, frames()),
        ("login", targets::login, logins()),
        ("peer", targets::peer, peer.concat()),
        ("peer_stream", targets::peer_stream, peer_streams()),
        ("journal", targets::journal, vec![journal()]),
        ("snapshot", targets::snapshot, snapshots.iter().map(snapshot_pieces).collect()),
        ("backup", targets::backup, backups.chain([backup_pieces(&old_head, &old_parts)]).collect()),
    ]
}

fn logins() -> Vec<Vec<u8>> {
    let lines =
        ["PING x", "HELLO 3", "GET k", "HELLO 3 AUTH user password SETNAME name", "AUTH password", "RESET"];
    let as_resp = lines.map(|line| resp::encode(line.split(' '))).concat();
    let as_frames = lines.map(|line| encoded(request(1, line))).concat();
    vec![lines.join("\r\n").into_bytes(), as_resp, as_frames]
}

#[test]
fn the_fuzz_targets_get_past_the_checksums_of_their_corpus() {
    let fuzzers = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/targets");
    for (name, target, inputs) in corpus() {
        let accepted = inputs.iter().filter(|input| target(input)).count();
        // Some commands are not for a shard, or are invalid on purpose.
        let least = if ["resp", "inline"].contains(&name) { inputs.len() / 3 } else { inputs.len() };
        assert!(accepted >= least.max(1), "{name} accepts {accepted} of {} inputs", inputs.len());
        let fuzzer =
            fs::read_to_string(fuzzers.join(format!("{name}.rs"))).expect("each target has a fuzzer");
        assert!(fuzzer.contains(&format!("quorate_fuzz::{name}(input)")), "{fuzzer}");
        if let Some(directory) = std::env::var_os("QUORATE_FUZZ_CORPUS") {
            let directory = Path::new(&directory).join(name);
            fs::create_dir_all(&directory).expect("the directory can be created");
            for (number, input) in inputs.iter().enumerate() {
                fs::write(directory.join(format!("seed-{number}")), input).expect("the file can be written");
            }
        }
    }
}

#[test]
fn a_snapshot_that_repeats_the_rows_of_any_table_is_refused() {
    // A section begins with the number of its table and the count of its rows.
    let is_section =
        |rest: &&[u8]| matches!(<(u64, u64)>::take(&mut Bytes::copy_from_slice(rest)), Ok((0..64, 1..200)));
    let mut count = 0;
    for input in snapshots().iter().map(snapshot_pieces) {
        let pieces: Vec<&[u8]> = targets::pieces(&input).collect();
        let (kind, rows) = pieces[1].split_at(1);
        for rest in (0..rows.len()).map(|at| &rows[at..]).filter(is_section) {
            let (mut pieces, repeated) = (pieces.clone(), [kind, rest].concat());
            pieces.insert(2, &repeated);
            assert!(!targets::snapshot(&pieces.join(SEPARATOR)));
            count += 1;
        }
    }
    assert!(count > 20, "only {count} sections");
}
