//! Tests `quorate-server check`, which looks for damage in a data directory. The directories are
//! intact, in use, damaged or missing.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_harness::file_corruption::{corrupt_last_segment, files};
use quorate_harness::{Client, Cluster, RunOutput, Scratch, binary, cli, poll, run};

fn check(dir: &Path, more: &[&str]) -> RunOutput {
    run(Command::new(binary()).arg("check").arg(dir).args(more), "")
}

#[test]
fn check_describes_a_directory_and_reports_that_it_is_intact() {
    let mut cluster = Cluster::start(1);
    let data = cluster.data_dir(1);
    let mut client = cluster.client(1);
    assert_eq!(client.ask("SET a-certain-key a-certain-value"), "+OK");

    // The check also works while the node runs, and does not disturb it.
    let output = check(&data, &[]);
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert!(output.out.starts_with("in use by process "), "{}", output.out);
    assert_eq!(client.ask("SET a-certain-key another-value"), "+OK");
    drop(client);
    cluster.stop(1);

    let output = check(&data, &[]);
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    for words in ["node 1, identity ", ", boot 1\n", "shard 0: ", "segment 1: open at ", "no damage"] {
        assert!(output.out.contains(words), "'{words}' is missing: {}", output.out);
    }
    let line = output.out.lines().find(|line| line.contains("segment 1: ")).expect("the segment is listed");
    assert!(line.ends_with(" bytes alive, 0 dead"), "{line}");

    // `--explain N` describes the log entry N. One of the first entries must contain the
    // client's SET.
    let explained: String =
        (1..=8).map(|index| check(&data, &["--explain", &index.to_string()]).out).collect();
    assert!(explained.contains("a-certain-key") && explained.contains("commands"), "{explained}");
    let output = check(&data, &["--explain", "1", "--shard", "0"]);
    let entries = |out: &str| out.lines().filter(|line| line.starts_with("entry 1 of shard ")).count();
    assert!(entries(&output.out) == 1 && output.out.contains("of shard 0: term"), "{}", output.out);
    let output = check(&data, &["--explain", "123456789"]);
    assert!(output.out.contains("no segment holds an entry 123456789"), "{}", output.out);
}

#[test]
fn one_damaged_copy_of_a_doubled_file_is_reported_but_is_no_damage() {
    let mut cluster = Cluster::start(1);
    let data = cluster.data_dir(1);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    cluster.stop(1);
    assert!(!check(&data, &[]).out.contains("copies"));
    for (file, at) in [("meta", 10), ("hardstate", (64 << 10) + 10)] {
        let mut bytes = fs::read(data.join(file)).expect("the file is readable");
        bytes[at] ^= 1;
        fs::write(data.join(file), bytes).expect("the file is writable");
        let output = check(&data, &[]);
        let line = format!("{file}: one of its two copies cannot be read; no data is lost");
        assert!(output.code == Some(0) && output.out.contains(&line), "{}{}", output.out, output.err);
        assert!(output.out.ends_with("no damage\n"), "{}", output.out);
    }
}

#[test]
fn check_names_the_damage_and_writes_nothing() {
    let mut cluster = Cluster::start_sharded(1);
    let data = cluster.data_dir(1);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    cluster.stop(1);
    let path = data.join("journal/00000000000000000001.seg");
    let mut bytes = fs::read(&path).expect("the file is readable");
    bytes[20] ^= 1;
    fs::write(&path, &bytes).expect("the file is writable");
    for _ in 0..2 {
        let output = check(&data, &[]);
        assert_eq!(output.code, Some(1), "{}{}", output.out, output.err);
        let damage = "DAMAGE: journal/00000000000000000001.seg is damaged at offset 0";
        assert!(
            output.out.contains(damage) && output.out.contains(": lost, incarnation 0"),
            "{}",
            output.out
        );
        let last = output.out.lines().last().unwrap_or_default();
        assert!(
            last.starts_with("LOST: 16 of 16 ") && last.contains("no other node has this data"),
            "{last}"
        );
    }
    assert!(fs::read(&path).expect("the file is readable") == bytes, "check changed the file");
    for file in ["meta", "hardstate"] {
        fs::write(data.join(file), [0; 9]).expect("the file is writable");
    }
    let output = check(&data, &[]);
    assert!(output.code == Some(1) && output.err.contains("meta is damaged at offset 0"), "{}", output.err);
    assert!(
        output.err.contains("remove it from the cluster's members"),
        "the error must say what to do: {}",
        output.err
    );
}

/// A node whose files are damaged repairs them when it starts, and records which shards have lost
/// data. So its files are intact afterwards, but `check` must still report the loss until the node
/// has new replicas of these shards.
#[test]
fn lost_shards_are_reported_until_they_are_replaced() {
    let mut cluster = Cluster::start_sharded(3);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    (1..=3).for_each(|id| cluster.kill(id));
    corrupt_last_segment(&cluster.data_dir(3), |bytes, _| bytes[..1024].fill(0));
    let line = "16 of 16 shards have lost data that this node had acknowledged (0, 1, 2, ";
    for start in 1..=2 {
        cluster.spawn(3);
        poll("the loss in the log", || (cluster.log(3).matches(line).count() == start).then_some(()));
        let status = poll("a reply to STATUS", || Client::try_new(cluster.address(3))?.try_ask_all("STATUS"));
        assert!(status.contains("\nlost: 0 1 2 "), "{status}");
        let shown =
            run(Command::new(cli()).arg("--server").arg(cluster.address(3).to_string()).arg("status"), "");
        let row = shown.out.lines().find(|line| line.starts_with("3 ")).unwrap_or_default().to_owned();
        assert!(row.ends_with(" lost shards"), "{shown:?}");
        cluster.kill(3);
        let output = check(&cluster.data_dir(3), &[]);
        let last = output.out.lines().last().unwrap_or_default();
        assert!(
            output.code == Some(1) && last.starts_with("LOST: 16 of 16 shards (0, 1, 2, "),
            "{}",
            output.out
        );
        assert!(
            last.contains("start the node while the other nodes run") && !output.out.contains("no damage"),
            "{last}"
        );
    }
    (1..=3).for_each(|id| cluster.spawn(id));
    poll("the replacement of all lost shards", || {
        let status = Client::try_new(cluster.address(3))?.try_ask_all("STATUS")?;
        (status.contains("\nlost: (empty)") && status.matches("shard: ").count() == 16).then_some(())
    });
    cluster.stop(3);
    let output = check(&cluster.data_dir(3), &[]);
    assert!(output.code == Some(0) && output.out.ends_with("no damage\n"), "{}", output.out);
}

#[test]
fn check_reports_the_offset_of_damage_in_a_snapshot() {
    let mut cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    assert_eq!(client.ask("SET k v"), "+OK");
    assert_eq!(client.ask("SNAPSHOT"), "+OK");
    drop(client);
    cluster.stop(1);
    let data = cluster.data_dir(1);
    let path = files(&data.join("snapshots"), ".snap").pop().expect("the node has a snapshot");
    let whole = fs::read(&path).expect("the file is readable");
    // The header, the records and the footer of the file have separate checksums. So the test
    // damages a byte in each of them.
    let mut offsets = Vec::new();
    for at in [0, whole.len() / 2, whole.len() - 1] {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        fs::write(&path, bytes).expect("the file is writable");
        let output = check(&data, &[]);
        let name = path.strip_prefix(&data).expect("the file is in the data directory").display().to_string();
        let line = output.out.lines().find(|line| line.starts_with("DAMAGE: ")).unwrap_or_default();
        let words = format!("{name} is damaged at offset ");
        let offset = line.split(&words).nth(1).and_then(|rest| rest.split(':').next());
        let offset: usize = offset.and_then(|offset| offset.parse().ok()).expect("a number");
        assert!(
            offset <= at && output.out.contains(&format!("not sound at offset {offset}")),
            "{}",
            output.out
        );
        offsets.push(offset);
    }
    assert!(offsets[0] == 0 && offsets.is_sorted() && offsets[2] > whole.len() / 2, "{offsets:?}");
}

#[test]
fn check_rejects_a_directory_that_is_no_data_directory() {
    let scratch = Scratch::new();
    let output = check(&scratch.path().join("nowhere"), &[]);
    assert!(output.code == Some(1) && output.err.contains("there is no such directory"), "{}", output.err);
    fs::create_dir_all(scratch.path()).expect("the directory can be created");
    let output = check(scratch.path(), &[]);
    assert!(output.code == Some(1) && output.err.contains("no node has founded it"), "{}", output.err);
}
