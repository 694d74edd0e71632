//! Tests `quorate-server salvage`, which writes a backup from the directories of stopped nodes.

use std::time::SystemTime;

use quorate_harness::file_corruption::{edit, files, segments};
use quorate_harness::releases::{LEVEL_1, copy_directory, restore_recorded, start_recorded, unpack};
use xxhash_rust::xxh3::xxh3_64;

use super::*;

/// Returns the time of the last change, and a hash of the bytes, of everything under `path`.
fn fingerprint(path: &Path) -> Vec<(PathBuf, SystemTime, u64)> {
    let modified = path.metadata().and_then(|meta| meta.modified()).expect("the path exists");
    let mut all = vec![(path.to_owned(), modified, xxh3_64(&fs::read(path).unwrap_or_default()))];
    if path.is_dir() {
        all.extend(files(path, "").iter().flat_map(|inner| fingerprint(inner)));
    }
    all
}

fn run_salvage(dirs: &[&Path], file: &Path) -> RunOutput {
    run(Command::new(binary()).arg("salvage").args(dirs).arg(file), "")
}

/// Salvages the directories, checks that they are unchanged, and starts a node from the backup.
/// Also returns the report.
#[track_caller]
fn salvage(dirs: &[&Path]) -> (Cluster, String) {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let fingerprints = || dirs.iter().map(|dir| fingerprint(dir)).collect::<Vec<_>>();
    let before = fingerprints();
    let output = run_salvage(dirs, &file);
    assert_eq!(output.code, Some(if output.out.contains("MISSING") { 3 } else { 0 }), "{output:?}");
    assert_eq!(fingerprints(), before);
    assert_eq!(files(scratch.path(), ""), std::slice::from_ref(&file));
    let mut cluster = Cluster::plan(1);
    restore_node(&file, &cluster, 1);
    cluster.spawn_all();
    (cluster, output.out)
}

fn ask_each(
    client: &mut Client,
    numbers: std::ops::Range<u64>,
    command: impl Fn(u64) -> String,
) -> Vec<String> {
    numbers.map(|n| client.ask(&command(n))).collect()
}

/// Changes the last place in a file that contains `text`.
fn damage_text(file: &Path, text: &str) {
    edit(file, |bytes| {
        let at = bytes.windows(text.len()).rposition(|window| window == text.as_bytes());
        bytes[at.expect("the file contains the text")] ^= 1;
    });
}

#[test]
fn a_majority_of_directories_has_every_write_and_one_directory_says_that_it_may_not() {
    let mut old = Cluster::start_sharded(3);
    let mut client = old.client(1);
    ask_each(&mut client, 0..20, |n| format!("SET k{n} {n}"));
    assert_eq!(old.client(3).ask("SNAPSHOT"), "+OK");
    assert_eq!(old.stop(3), Some(0));
    // On a slow disk, the shards of node 3 may still lack a leader.
    poll("a snapshot of every shard", || (client.ask("SNAPSHOT") == "+OK").then_some(()));
    ask_each(&mut client, 20..40, |n| format!("SET k{n} {n}"));
    let highest_id = number(&client.ask("PUB t late"));
    let highest_token = number(&client.ask("LOCK held OWNER me"));
    let written = Written { highest_id, highest_token, ..Written::default() };
    [1, 2].into_iter().for_each(|id| old.kill(id));

    let (new, report) = salvage(&[&old.data_dir(3), &old.data_dir(1)]);
    assert!(
        report.contains("no acknowledged write is missing") && !report.contains("may be missing"),
        "{report}"
    );
    let values = ask_each(&mut new.client(1), 0..40, |n| format!("GET k{n}"));
    assert_eq!(values, (0..40).map(|n| n.to_string()).collect::<Vec<_>>());
    assert_eq!(fetch_all(&mut new.client(1), "t"), [("late".to_owned(), 1)].into());
    check_new_numbers(&new, &written);

    let (new, report) = salvage(&[&old.data_dir(3), &old.data_dir(3)]);
    assert!(report.contains("acknowledged writes may be missing in 16 of 16 shards"), "{report}");
    assert_eq!(new.client(1).ask("DBSIZE"), "20");
    check_new_numbers(&new, &written);
}

#[test]
fn a_damaged_journal_is_read_up_to_the_damage_and_beyond_damage_that_a_snapshot_covers() {
    let mut old = Cluster::start(1);
    let mut client = old.client(1);
    ask_each(&mut client, 0..10, |n| format!("SET k{n} value-{n}."));
    assert_eq!(client.ask("SNAPSHOT"), "+OK");
    ask_each(&mut client, 10..30, |n| format!("SET k{n} value-{n}."));
    old.stop(1);
    let dir = old.data_dir(1);
    let segment = segments(&dir).pop().expect("the journal has a segment");

    damage_text(&segment, "value-5.");
    let (new, report) = salvage(&[&dir]);
    assert!(report.contains("DAMAGE: journal/") && !report.contains("MISSING"), "{report}");
    assert_eq!(new.client(1).ask("DBSIZE"), "30");

    damage_text(&segment, "value-20.");
    fs::remove_file(dir.join("hardstate")).expect("the file exists");
    let (new, report) = salvage(&[&dir]);
    assert!(report.contains("MISSING: entries ") && report.contains("may be missing in 1 of 1"), "{report}");
    assert_eq!(["DBSIZE", "GET k19"].map(|command| new.client(1).ask(command)), ["20", "value-19."]);
}

#[test]
fn the_files_that_a_start_after_damage_has_preserved_are_used() {
    let mut old = Cluster::start(2);
    ask_each(&mut old.client(1), 0..10, |n| format!("SET k{n} value-{n}."));
    [1, 2].into_iter().for_each(|id| old.kill(id));
    damage_text(&segments(&old.data_dir(1))[0], "value-6.");
    old.spawn(1);
    poll("the start of the node", || Client::try_new(old.address(1))?.try_ask_line("PING"));
    old.kill(1);
    let (new, report) = salvage(&[&old.data_dir(1)]);
    assert!(report.contains("/damaged/2, with "), "{report}");
    assert_eq!(new.client(1).ask("DBSIZE"), "6");
}

#[test]
fn a_damaged_snapshot_gives_its_sound_keys_and_tokens_stay_safe() {
    let scratch = Scratch::new();
    let (file, first) = (scratch.path().join("backup"), Cluster::start(1));
    let padding = "x".repeat(60_000);
    ask_each(&mut first.client(1), 0..20, |n| format!("SET k{n} {n}{padding}"));
    first.client(1).ask("PUB t early");
    assert_eq!(save(&first, 1, &file).code, Some(0));
    // A restored node has no log before its snapshot, and high tokens.
    let mut old = Cluster::plan(1);
    assert_eq!(restore(&file, &old, 1, &["--generation", "3"]).code, Some(0));
    old.spawn_all();
    let mut client = old.client(1);
    let highest_id = number(&client.ask("PUB t late"));
    let highest_token = number(&client.ask("LOCK held OWNER me"));
    old.stop(1);

    // The snapshot has four chunks with five keys each, and then one with the queues.
    let snapshot = |dir: &Path| files(&dir.join("snapshots"), ".snap").remove(0);
    let length = fs::read(snapshot(&old.data_dir(1))).expect("the file is readable").len();
    for (offset, keys, messages, loss) in [
        (1000, "15", 2, "needed a session"),
        (400_000, "15", 2, "MISSING: keys"),
        (length - 100, "20", 1, "MISSING: all topics"),
    ] {
        let dir = scratch.path().join(offset.to_string());
        copy_directory(&old.data_dir(1), &dir);
        edit(&snapshot(&dir), |bytes| bytes[offset] ^= 1);
        let (new, report) = salvage(&[&dir]);
        assert!(report.contains(loss), "{report}");
        let mut client = new.client(1);
        assert_eq!((&*client.ask("DBSIZE"), fetch_all(&mut client, "t").len()), (keys, messages), "{report}");
        check_new_numbers(&new, &Written { highest_id, highest_token, ..Written::default() });
    }
}

#[test]
fn the_log_after_a_damaged_snapshot_continues_an_older_directory() {
    let scratch = Scratch::new();
    let (file, older, first) =
        (scratch.path().join("backup"), scratch.path().join("older"), Cluster::start(1));
    assert_eq!(first.client(1).ask("SET early 1"), "+OK");
    assert_eq!(save(&first, 1, &file).code, Some(0));
    let mut old = Cluster::plan(1);
    assert_eq!(restore(&file, &old, 1, &[]).code, Some(0));
    old.spawn_all();
    old.stop(1);
    copy_directory(&old.data_dir(1), &older);
    old.spawn_all();
    assert_eq!(old.client(1).ask("SET late 2"), "+OK");
    old.stop(1);
    damage_text(&files(&old.data_dir(1).join("snapshots"), ".snap")[0], "early");

    let (new, report) = salvage(&[&old.data_dir(1), &older]);
    assert!(!report.contains("MISSING"), "{report}");
    assert_eq!(["GET early", "GET late"].map(|get| new.client(1).ask(get)), ["1", "2"]);
}

#[test]
fn a_shard_of_which_nothing_is_left_is_empty_and_repeats_no_token() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    assert_eq!(save(&Cluster::start_sharded(1), 1, &file).code, Some(0));
    let old = Cluster::plan(1);
    assert_eq!(restore(&file, &old, 1, &["--generation", "3"]).code, Some(0));
    let snapshots = files(&old.data_dir(1).join("snapshots"), ".snap");
    snapshots[..15].iter().for_each(|file| fs::remove_file(file).expect("the file exists"));
    let (new, report) = salvage(&[&old.data_dir(1)]);
    assert_eq!(report.matches("MISSING: no directory has a readable replica").count(), 15, "{report}");
    let tokens = ask_each(&mut new.client(1), 0..20, |n| format!("LOCK l{n} OWNER me"));
    assert!(tokens.iter().all(|token| number(token) >> 40 >= 4), "{tokens:?}");

    fs::remove_file(&snapshots[15]).expect("the file exists");
    let output = run_salvage(&[&old.data_dir(1)], &scratch.path().join("nothing"));
    assert!(output.code == Some(1) && output.err.contains("no shard is readable"), "{output:?}");
    assert_eq!(files(scratch.path(), ""), [file]);
}

#[test]
fn a_directory_of_a_release_is_salvaged_with_its_message_files() {
    let recorded = unpack(LEVEL_1, "directory");
    let (dir, file) = (recorded.path().join("directory"), recorded.path().join("salvaged"));
    let output = run_salvage(&[&dir], &file);
    assert!(output.code == Some(0) && output.out.contains("no acknowledged write is missing"), "{output:?}");
    let restored = recorded.path().join("restored");
    assert_eq!(restore_recorded(binary(), &file, &restored).code, Some(0));
    let cluster = start_recorded(binary(), &restored, &[]);
    let replies =
        fs::read_to_string(recorded.path().join("directory.txt")).expect("the replies are recorded");
    let exchanges = replies.split("\n> ").filter_map(|exchange| exchange.split_once('\n'));
    let is_unaffected =
        |command: &str| ["GETV", "EVALSHA", "FETCH large"].iter().any(|name| command.starts_with(name));
    let exchanges: Vec<_> = exchanges.filter(|(command, _)| is_unaffected(command)).collect();
    assert_eq!(exchanges.len(), 19);
    for (command, reply) in exchanges {
        assert!(cluster.client(1).ask_all(command).trim_end() == reply.trim_end(), "{command}");
    }
}

#[test]
fn a_damaged_message_file_loses_only_the_messages_of_one_chunk() {
    let recorded = unpack(LEVEL_1, "directory");
    let dir = recorded.path().join("directory");
    edit(&files(&dir.join("messages"), ".msg")[0], |bytes| bytes[100] ^= 1);
    let (new, report) = salvage(&[&dir]);
    assert!(report.contains("MISSING: the messages in "), "{report}");
    let mut client = new.client(1);
    assert!(client.ask_all("QINFO large").contains("messages: 1092"));
    assert!(client.ask_all("FETCH large").contains(" 1 8xxx"), "the first chunk had eight messages");
}

#[test]
fn a_running_node_and_an_existing_file_are_refused() {
    let scratch = Scratch::new();
    let (mut one, mut other) = (Cluster::start(1), Cluster::start(2));
    let (dir, file, existing) = (one.data_dir(1), scratch.path().join("new"), scratch.path().join("old"));
    let refused = |dirs: &[&Path], file: &Path, why: &str| {
        let output = run_salvage(dirs, file);
        assert!(output.code == Some(1) && output.err.contains(why) && output.out.is_empty(), "{output:?}");
    };
    refused(&[&dir], &file, &format!("in use by process {}; stop that node", one.pid(1)));
    one.kill(1);
    other.kill(1);
    let before = fingerprint(&dir);
    fs::write(&existing, "mine").expect("the directory is writable");
    refused(&[&dir], &existing, "already exists");
    refused(&[&dir], &dir.join("journal/backup"), "would change it");
    refused(&[&dir], &scratch.path().join("no/such"), "check the path");
    refused(&[&dir, &other.data_dir(1)], &file, "belong to different clusters");
    refused(&[&existing], &file, "there is no such directory");
    refused(&[&dir.join("journal")], &file, "no node has founded it");
    assert_eq!(fs::read(&existing).expect("the file exists"), b"mine");
    assert_eq!((fingerprint(&dir), files(scratch.path(), "")), (before, vec![existing]));
}
