//! Tests that a backup does not contain what was deleted or has expired before it.

use quorate_harness::file_corruption::files;
use quorate_harness::millis;

use super::*;

/// Returns the first text that begins with `GONE-`.
fn find_gone(file: &Path) -> Option<String> {
    let bytes = fs::read(file).expect("the file is readable");
    bytes.windows(16).find(|text| text.starts_with(b"GONE-")).map(|text| text.escape_ascii().to_string())
}

#[test]
fn a_backup_has_no_data_that_is_gone() {
    let (mut old, scratch) = (Cluster::start(1), Scratch::new());
    let [saved, salvaged] = ["saved", "salvaged"].map(|name| scratch.path().join(name));
    let mut client = old.client(1);
    let mut ask = |line: String| {
        let reply = client.ask_all(&line);
        assert!(!reply.starts_with('-'), "{line:.80}: {reply}");
        reply.trim().to_owned()
    };
    // Messages of several topics and sizes share their chunks, until they fill a message file.
    let (mut removed, mut kept) = (Vec::new(), BTreeSet::new());
    while files(&old.data_dir(1).join("messages"), ".msg").is_empty() {
        let n = kept.len();
        let body = format!("{n}{}", "x".repeat(n * 7919 % 60_000));
        removed.push(ask(format!("PUB jobs GONE-removed-{n} HEADER card GONE-header")));
        ask(format!("PUB jobs {body}\nPUB purged GONE-purged"));
        kept.insert(body);
    }
    for id in removed {
        assert_eq!(ask(format!("QREMOVE jobs {id}")), "1");
    }
    let job = ask("PUB flow m".into());
    ask(format!("FETCH flow\nQSTEP flow {job}@1 first GONE-step\nQREMOVE flow {job}\nPURGE purged"));
    ask("SET a GONE-deleted\nDEL a\nHSET h f GONE-field g kept\nHDEL h f".into());
    ask("SET b GONE-expired PX 300\nPUB mortal GONE-ttl TTL 300ms".into());
    let end_ms = millis() + 300;
    poll("the end of the TTLs", || (millis() > end_ms).then_some(()));
    assert_eq!(save(&old, 1, &saved).code, Some(0));
    old.stop(1);
    assert_eq!(
        run(Command::new(binary()).arg("salvage").arg(old.data_dir(1)).arg(&salvaged), "").code,
        Some(0)
    );

    for file in [saved, salvaged] {
        assert_eq!(find_gone(&file), None, "{}", file.display());
        let mut new = Cluster::plan(1);
        restore_node(&file, &new, 1);
        new.spawn_all();
        assert!(fetch_all(&mut new.client(1), "jobs").into_keys().eq(kept.iter().cloned()));
    }
}
