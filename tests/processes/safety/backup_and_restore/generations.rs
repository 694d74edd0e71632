//! Tests repeated restores, and `quorate-server check` of backup files.

use quorate_harness::releases::{FIRST, LEVEL_1, unpack};

use super::*;

fn check(path: &Path) -> RunOutput {
    run(Command::new(binary()).arg("check").arg(path), "")
}

#[test]
fn no_restore_repeats_a_number_of_an_earlier_one() {
    let scratch = Scratch::new();
    let [older, file] = ["older", "backup"].map(|name| scratch.path().join(name));
    let old = Cluster::start(1);
    // Returns the first and the last token, message ID and version of some writes.
    let use_numbers = |cluster: &Cluster| {
        let mut client = cluster.client(1);
        let mut round = |n| {
            let [token, id] =
                [format!("LOCK l{n} OWNER me"), "PUB t x".into()].map(|line| number(&client.ask(&line)));
            assert_eq!(client.ask("SET k v"), "+OK");
            let reply = client.ask_all("GETV k");
            let version = reply.split_whitespace().filter_map(|word| word.parse::<u64>().ok()).max();
            [token, id, version.expect("GETV returns the version")]
        };
        let all = Vec::from_iter((0..50).map(&mut round));
        assert!(all.windows(2).all(|pair| (0..3).all(|at| pair[0][at] < pair[1][at])), "{all:?}");
        (all[0], all[49])
    };
    assert_eq!(save(&old, 1, &older).code, Some(0));
    let (_, mut highest) = use_numbers(&old);
    assert_eq!(save(&old, 1, &file).code, Some(0));

    let (mut new, mut clusters) = (Cluster::plan(1), BTreeSet::new());
    for (file, generation) in
        [(&file, None), (&file, None), (&older, None), (&file, Some("2")), (&file, Some("100"))]
    {
        let flags = generation.map_or(Vec::new(), |generation| vec!["--generation", generation]);
        let output = restore(file, &new, 1, &flags);
        assert!(output.code == Some(0) && !output.out.contains("warning"), "{output:?}");
        clusters.insert(
            output.out.split("new cluster ").nth(1).expect("the output names the cluster")[..16].to_owned(),
        );
        new.spawn_all();
        let (first, last) = use_numbers(&new);
        let skipped = if generation.is_some() { 1 << 39 } else { 0 };
        assert!(
            (0..3).all(|at| highest[at] + skipped < first[at] && last[at] < 1 << 53),
            "{highest:?}, then {first:?}"
        );
        highest = last;
        new.kill(1);
        fs::remove_dir_all(new.data_dir(1)).expect("the directory can be removed");
    }
    assert_eq!(clusters.len(), 4, "the file and the generation determine the cluster id");
    assert!(restore(&file, &Cluster::plan(1), 1, &["--generation", "255"]).out.contains("exceed 2^53"));
    for wrong in ["0", "256", "18446744073709551615", "two"] {
        let output = restore(&file, &new, 1, &["--generation", wrong]);
        assert!(output.code == Some(2) && output.err.contains("--generation"), "{output:?}");
        assert!(!new.data_dir(1).exists());
    }
}

#[test]
fn no_ticket_of_a_fill_is_valid_after_a_restore() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let take_ticket = |cluster: &Cluster| {
        let reply = cluster.client(1).ask_all("GETV price FILL 60000 TICKET");
        number(reply.split_whitespace().last().expect("GETV returns the ticket"))
    };
    let old = Cluster::start(1);
    assert_eq!(save(&old, 1, &file).code, Some(0));
    let (mut new, mut earlier) = (Cluster::plan(1), vec![take_ticket(&old)]);
    for _ in 0..2 {
        assert_eq!(restore(&file, &new, 1, &[]).code, Some(0));
        new.spawn_all();
        let (ticket, mut client) = (take_ticket(&new), new.client(1));
        for old in &earlier {
            assert!(*old < ticket && ticket < 1 << 53, "{earlier:?}, then {ticket}");
            assert_eq!(client.ask(&format!("SET price old TICKET {old}")), "(nil)");
        }
        assert_eq!(client.ask(&format!("SET price new TICKET {ticket}")), "+OK");
        earlier.push(ticket);
        new.kill(1);
        fs::remove_dir_all(new.data_dir(1)).expect("the directory can be removed");
    }
}

#[test]
fn check_shows_what_a_backup_holds_and_finds_its_damage() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let cluster = Cluster::start(1);
    for command in ["SET a 1", "SET b 2", "PUB t x", "PUB t y", "PUB t z", "LOCK l OWNER me"] {
        cluster.client(1).ask(command);
    }
    assert_eq!(save(&cluster, 1, &file).code, Some(0));
    let output = check(&file);
    assert!(output.code == Some(0) && output.out.ends_with("\nno damage\n"), "{output:?}");
    assert!(output.out.contains("2 keys, 1 topics, 3 messages, last fencing token 1\n"), "{output:?}");

    let whole = fs::read(&file).expect("the file is readable");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for (bytes, why) in
        [(&flipped[..], "damaged"), (&whole[..100], "ends early"), (b"text", "not a Quorate backup")]
    {
        fs::write(&file, bytes).expect("the file is writable");
        let output = check(&file);
        assert!(output.code == Some(1) && output.err.contains(why) && output.out.is_empty(), "{output:?}");
    }
}

#[test]
fn check_reads_the_backups_of_all_releases() {
    for (release, archive, text) in
        [(FIRST, "backup", "become one shard"), (LEVEL_1, "directory", "\nshards 4\n")]
    {
        let output = check(&unpack(release, archive).path().join("backup"));
        assert!(output.code == Some(0) && output.out.contains(text), "{output:?}");
        assert!(
            output.out.contains("feature level 1") && output.out.ends_with("\nno damage\n"),
            "{output:?}"
        );
    }
}
