//! Tests that what a release has stored means the same today. `tests/tools/record` has written the
//! files with the programs of that release.
//!
//! If a test here fails, a result or a format of a released feature level has changed. Make the
//! change a `LevelChange`. Never record the files again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use bytes::Bytes;
use quorate_engine::command_batch::Batch;
use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::journal::{COMMANDS, Options, Recovered, SEGMENT_SIZE, recover};
use quorate_engine::replay::Replay;
use quorate_engine::snapshot::{Loader, Writer};
use quorate_harness::releases::{
    FLOOR, LEVEL_1, LEVEL_2, LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_6, LEVEL_7, LEVEL_8, LEVEL_9, restore_recorded,
    start_recorded, start_recorded_with_secret, transcript_text, unpack, wait_for_level,
};
use quorate_harness::users::{PASSWORD, log_in};
use quorate_harness::{Cluster, binary, quorate};
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::ShardId;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Response, Work};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_server::storage::ReadOnlyDir;
use quorate_sim::history::commands_of;

/// Each released feature level, with the release that has recorded it.
const RELEASES: [(&str, FeatureLevel); 9] = [
    (LEVEL_1, FeatureLevel(1)),
    (LEVEL_2, FeatureLevel(2)),
    (LEVEL_3, FeatureLevel(3)),
    (LEVEL_4, FeatureLevel(4)),
    (LEVEL_5, FeatureLevel(5)),
    (LEVEL_6, FeatureLevel(6)),
    (LEVEL_7, FeatureLevel(7)),
    (LEVEL_8, FeatureLevel(8)),
    (LEVEL_9, FeatureLevel(9)),
];

fn read(directory: &Path) -> Recovered {
    let directory = ReadOnlyDir::open(directory).expect("the directory is readable");
    let (recovered, ..) =
        recover(&directory.contents, &Options::new(SEGMENT_SIZE)).expect("it is not refused");
    assert_eq!(recovered.damage, []);
    recovered
}

/// Applies a recorded log. Returns the first difference from the transcript, or else the numbers of
/// equal replies and digests.
fn replay(release: &str, bug: Option<Bug>) -> Result<(usize, usize), String> {
    let files = unpack(release, "log");
    let Recovered { meta, mut entries, .. } = read(&files.path().join("directory"));
    let mut replica = Replay::new(ShardId::FIRST, &meta, ActiveBug(bug));
    let (mut replies, mut digests) = (BTreeMap::new(), BTreeMap::new());
    for entry in entries.remove(&ShardId::FIRST).expect("the directory has a log") {
        let index = entry.index;
        for answer in replica.apply(entry) {
            if let Response::Reply(reply) = answer.response {
                replies
                    .insert(format!("{} {}", answer.conn.number(), answer.request), transcript_text(&reply));
            }
        }
        digests.insert(index.to_string(), format!("{:016x}", replica.digest()));
    }
    let mut counts = (0, 0);
    for line in fs::read_to_string(files.path().join("transcript.txt")).expect("a transcript").lines() {
        let (today, recorded) = match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["reply", connection, request, rest] => {
                counts.0 += 1;
                (replies.get(&format!("{connection} {request}")), rest.split_once(" => ").expect("a reply").1)
            }
            ["digest", index, digest] => {
                counts.1 += 1;
                (digests.get(index), digest)
            }
            _ => panic!("{line} is no line of a transcript"),
        };
        if today.map(String::as_str) != Some(recorded) {
            return Err(format!("{release} recorded `{line}`, but today gives {today:?}"));
        }
    }
    Ok(counts)
}

#[test]
fn a_recorded_log_gives_the_recorded_replies_and_digests() {
    for (release, _) in RELEASES {
        let (replies, digests) = replay(release, None).unwrap_or_else(|difference| panic!("{difference}"));
        assert!(replies > 2000 && digests > 2000, "{replies} replies and {digests} digests");
    }
}

#[test]
fn the_recorded_log_shows_a_change_that_ignores_its_level() {
    let difference = replay(LEVEL_1, Some(Bug::LevelIgnored)).expect_err("REDRIVE differs");
    assert!(difference.contains("REDRIVE"), "{difference}");
}

/// Returns a value for each tag of an enum, or the error if zeros are no valid contents of it.
fn variants<T: Wire>(name: &str) -> impl Iterator<Item = (u8, Result<T, Malformed>)> {
    let unknown = format!("unknown tag of {name}");
    let decode = |tag: u8| (tag, T::take(&mut Bytes::from([&[tag][..], &[0; 256]].concat())));
    (0..=u8::MAX).map(decode).filter(move |(_, value)| !value.as_ref().is_err_and(|error| error.0 == unknown))
}

/// Returns the commands in the logs of a recorded data directory.
fn logged_work(release: &str, archive: &str) -> Vec<Work> {
    let files = unpack(release, archive);
    let entries = read(&files.path().join("directory")).entries.into_values().flatten();
    entries
        .filter(|entry| entry.kind == COMMANDS && !entry.data.is_empty())
        .flat_map(|entry| Batch::read(entry.data).expect("the entry can be decoded").commands)
        .map(|logged| logged.work)
        .collect()
}

#[test]
fn a_recorded_log_contains_every_command_of_its_level() {
    for (release, level) in RELEASES.into_iter().filter(|(_, level)| *level >= FeatureLevel::FLOOR) {
        let (mut works, mut ops) = (BTreeSet::new(), BTreeSet::new());
        // The recorded log has only shard 0, which never gets this command.
        let mut of_other_shards = logged_work(release, "directory");
        of_other_shards.retain(|work| matches!(work, Work::EndFormerSession(_)));
        for work in logged_work(release, "log").iter().chain(&of_other_shards) {
            works.insert(work.to_wire()[0]);
            if let Work::Op(op) = work {
                ops.extend(commands_of(op).iter().chain([op]).map(|op| op.to_wire()[0]));
            }
        }
        for (tag, op) in variants::<Op>("Op") {
            // Only the node itself sends these reads, for batches of GETs and scripts.
            let is_logged = |op: &Op| {
                !matches!(op, Op::Gets(_) | Op::Stored(_) | Op::StoredFields(_))
                    && (!op.is_read() || op.may_be_queued() || op.reads_named_keys())
            };
            let is_missing =
                op.as_ref().map_or(true, |op| op.level() <= level && is_logged(op)) && !ops.contains(&tag);
            assert!(!is_missing, "the log of {release} lacks {tag}: {op:?}; a new command needs a new level");
        }
        for (tag, work) in variants::<Work>("Work") {
            let is_retired = |work: &Work| match work {
                Work::DropEvents(_) => level.has(LevelChange::EventsKept),
                Work::SetClock(_) => level.has(LevelChange::DowntimeCounted),
                _ => false,
            };
            let is_exempt = |work: &Work| work.is_read() || work.level() > level || is_retired(work);
            let is_missing = !work.as_ref().is_ok_and(is_exempt) && !works.contains(&tag);
            assert!(!is_missing, "the log of {release} lacks {tag}: {work:?}");
        }
    }
}

#[test]
fn a_snapshot_of_a_released_level_has_the_rows_that_this_release_wrote() {
    for (release, level) in RELEASES {
        let files = unpack(release, "directory");
        let Recovered { meta, records: rows, snapshots, mut messages, .. } =
            read(&files.path().join("directory"));
        assert!(snapshots.len() == 4 && !messages.is_empty());
        for (shard, file) in snapshots {
            let mut loader = Loader::new(shard, rows[&shard].snapshot.0, &meta);
            assert_eq!(loader.feed(&file), Ok(true));
            assert_eq!(loader.load_messages(&messages.remove(&shard).unwrap_or_default()), Ok(()));
            let (header, mut state) = loader.into_state();
            assert_eq!(state.level(), level);
            let mut writer = Writer::new(header, &mut state);
            let written: Vec<Bytes> =
                std::iter::from_fn(|| writer.slice(&mut state)).map(|(_, bytes)| bytes).collect();
            // The keys of the libraries have a section of their own now. So compare the header, and
            // the footer with the number of all rows and the sum of their hashes.
            let ends = |file: &[u8]| (file[..64].to_vec(), file[file.len() - 16..].to_vec());
            let written = Bytes::from(written.concat());
            assert_eq!(ends(&written), ends(&file), "shard {}", shard.0);
            assert_eq!(Loader::new(shard, rows[&shard].snapshot.0, &meta).feed(&written), Ok(true));
        }
    }
}

/// Sends the recorded commands. Each reply must contain the recorded lines in their order. It may
/// contain others, because maps get new fields.
fn assert_recorded_replies(cluster: &Cluster, file: &Path) {
    let text = format!("\n{}", fs::read_to_string(file).expect("the replies are recorded"));
    let mut client = cluster.client(1);
    for exchange in text.split("\n> ").skip(1) {
        let (command, recorded) = exchange.split_once('\n').expect("a command has a reply");
        let today = client.ask_all(command);
        let mut lines = today.lines();
        // Nodes added this field to QINFO. It was always 0, and never stored.
        let mut stored = recorded.lines().filter(|line| *line != "leaving: 0");
        let is_contained = stored.all(|recorded| lines.any(|line| line == recorded));
        let with_maps = ["QINFO", "QLIST", "PEEK", "QWAIT", "QHISTORY", "QFIND", "FULL"];
        let may_grow = command.split(' ').any(|word| with_maps.contains(&word));
        let is_equal = today.trim_end() == recorded.trim_end();
        // A restore skips tokens by the clock.
        let tokens = [recorded, &today].map(|reply| reply.trim().parse::<u64>().ok());
        if let [Some(then), Some(now)] = tokens
            && command.starts_with("LOCK ")
            && file.ends_with("backup.txt")
        {
            assert!(now >= then, "{command} gave {then}, and today {now}");
            continue;
        }
        assert!(
            is_equal || may_grow && is_contained,
            "{command} gave {recorded:.2000}\nand today {today:.2000}"
        );
    }
}

/// Checks the data at the lowest level that it can have, and in a second copy after the rise to the
/// newest level, a snapshot and a restart. `prepare` creates the data directory from the files.
fn assert_data_is_whole(replies: &str, lowest: u64, prepare: impl Fn(&Path) -> std::path::PathBuf) {
    for (release, level) in RELEASES {
        let (files, lowest) = (unpack(release, "directory"), lowest.max(level.0.into()));
        let flags = ["--max-feature-level", &lowest.to_string()];
        let cluster = start_recorded(binary(), &prepare(files.path()), &flags);
        assert_recorded_replies(&cluster, &files.path().join(replies));
        wait_for_level(&cluster, 1, lowest);

        let files = unpack(release, "directory");
        let directory = prepare(files.path());
        let mut cluster = start_recorded(binary(), &directory, &[]);
        wait_for_level(&cluster, 1, FeatureLevel::NEWEST.0.into());
        assert_eq!(cluster.client(1).ask("SNAPSHOT"), "+OK");
        cluster.kill(1);
        assert_recorded_replies(&start_recorded(binary(), &directory, &[]), &files.path().join(replies));
    }
}

#[test]
fn a_recorded_data_directory_opens_whole() {
    assert_data_is_whole("directory.txt", FLOOR, |files| files.join("directory"));
}

#[test]
fn a_recorded_backup_is_restored_whole() {
    assert_data_is_whole("backup.txt", FeatureLevel::NEWEST.0.into(), |files| {
        let output = restore_recorded(binary(), &files.join("backup"), &files.join("restored"));
        assert_eq!(output.code, Some(0), "{output:?}");
        files.join("restored")
    });
}

#[test]
fn recorded_users_keep_their_passwords_and_rights() {
    // Level 1 has no users.
    RELEASES[1..].iter().for_each(|(release, _)| assert_users_are_kept(release));
}

fn assert_users_are_kept(release: &str) {
    let files = unpack(release, "users");
    let output = restore_recorded(binary(), &files.path().join("backup"), &files.path().join("restored"));
    assert_eq!(output.code, Some(0), "{output:?}");
    for (directory, users) in [("directory", &["early", "late"][..]), ("restored", &["early"])] {
        let cluster = start_recorded_with_secret(&files.path().join(directory), &[]);
        for user in users {
            let mut client = log_in(&cluster, 1, user);
            assert_eq!(client.ask(["SET", &format!("{user}:key"), "v"]).text(), "OK");
            assert_eq!(client.ask(["EXISTS", "shared:key"]).text(), "0");
            assert!(client.ask(["SET", "shared:key", "v"]).text().starts_with("-NOPERM"));
        }
        assert!(cluster.root(1).ask_all("ACL USERS").contains("disabled"));
        assert!(cluster.client(1).ask(&format!("AUTH disabled {PASSWORD}")).starts_with("-WRONGPASS"));
    }
}

/// `record-unreadable.py` beside the archives says how they came about.
#[test]
fn files_that_their_own_release_could_not_read_open_whole() {
    let long_values =
        [("GETRANGE b0 5999999 -1", "0"), ("GETRANGE b1 5999999 -1", "1"), ("STRLEN b2", "6000000")];
    for (name, facts) in [("long-reply", &long_values[..]), ("last-sequence", &[("GET n", "1")])] {
        let files = unpack(LEVEL_2, name);
        let path = |name: &str| files.path().join(name);
        let mut salvage = std::process::Command::new(binary());
        let status = salvage.arg("salvage").args([path("directory"), path("salvaged")]).output();
        assert!(status.as_ref().is_ok_and(|output| output.status.success()), "{status:?}");
        let check = |directory: &str, late: &str| {
            let cluster = start_recorded(binary(), &path(directory), &[]);
            let mut client = cluster.client(1);
            for (command, reply) in facts.iter().chain(&[("GET early", "1"), ("GET late", late)]) {
                assert_eq!(client.ask(command), *reply, "{name}, {directory}: {command}");
            }
            assert!(client.ask_all("PEEK jobs").contains("work"));
            cluster
        };
        let cluster = check("directory", "2");
        wait_for_level(&cluster, 1, FeatureLevel::NEWEST.0.into());
        let saved = quorate(&cluster, 1, &["snapshot", "save", path("saved").to_str().expect("a path")]);
        assert_eq!(saved.code, Some(0), "{saved:?}");
        for (backup, late) in [("backup", "(nil)"), ("salvaged", "2"), ("saved", "2")] {
            let directory = format!("from-{backup}");
            let output = restore_recorded(binary(), &path(backup), &path(&directory));
            assert_eq!(output.code, Some(0), "{output:?}");
            check(&directory, late);
        }
    }
}
