//! Tests `restore --generation`, and `quorate-server check` of backup files.

use quorate_harness::releases::{FIRST, LEVEL_1, unpack};

use super::*;

fn check(path: &Path) -> RunOutput {
    run(Command::new(binary()).arg("check").arg(path), "")
}

#[test]
fn a_higher_generation_repeats_no_number_of_an_earlier_restore() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let old = Cluster::start(1);
    let token = number(&old.client(1).ask("LOCK a OWNER me"));
    assert_eq!(save(&old, 1, &file).code, Some(0));

    let mut new = Cluster::plan(1);
    let mut restored = |flags: &[&str]| {
        let output = restore(&file, &new, 1, flags);
        assert!(output.code == Some(0) && output.out.contains("--generation"), "{output:?}");
        new.spawn_all();
        let mut client = new.client(1);
        let numbers = ["LOCK a OWNER you", "PUB t x"].map(|command| number(&client.ask(command)));
        new.kill(1);
        fs::remove_dir_all(new.data_dir(1)).expect("the directory can be removed");
        let cluster = output.out.split("new cluster ").nth(1).expect("the output names the cluster");
        (cluster[..16].to_owned(), numbers, output.out.contains("exceed 2^53"))
    };
    let mut clusters = BTreeSet::from([restored(&[]).0]);
    for generation in [1, 2, 255] {
        let (cluster, [new_token, id], warns) = restored(&["--generation", &generation.to_string()]);
        assert_eq!((new_token, id >> 45), (token + 1 + (generation << 40), generation));
        assert_eq!(
            clusters.insert(cluster),
            generation > 1,
            "only a higher generation changes the cluster id"
        );
        assert!(id < 1 << 53 && warns == (generation == 255), "only IDs of client sessions are too large");
    }
    for wrong in ["0", "256", "18446744073709551615", "two"] {
        let output = restore(&file, &new, 1, &["--generation", wrong]);
        assert!(output.code == Some(2) && output.err.contains("--generation"), "{output:?}");
        assert!(!new.data_dir(1).exists());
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
