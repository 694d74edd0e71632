//! GETPREFIX with large prefixes, users and new leaders. `tests/suites/replies/prefixes.txt` has
//! the replies, and the simulator has random faults.

use quorate_protocol::limits::PREFIX_KEYS_MAX;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

fn fill(cluster: &mut ThreadCluster, client: Client, numbers: std::ops::Range<usize>) {
    for chunk in Vec::from_iter(numbers).chunks(4096) {
        let pairs: String = chunk.iter().map(|number| format!(" p/{number} v")).collect();
        assert_eq!(cluster.ask_last(client, &format!("MSET{pairs}")), "OK");
    }
}

fn revision(reply: &str) -> &str {
    let is_revision = |word: &&str| word.len() >= 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    reply
        .split(|c: char| !c.is_ascii_alphanumeric())
        .find(is_revision)
        .unwrap_or_else(|| panic!("{reply:.200}"))
}

#[test]
fn a_prefix_with_too_many_keys_is_refused_until_some_are_deleted() {
    for shards in [1, 2] {
        let mut cluster = ThreadCluster::start(Setup::new(1, shards));
        let (client, follower) = (cluster.connect(1), cluster.connect(1));
        fill(&mut cluster, client, 0..PREFIX_KEYS_MAX);
        let first = cluster.ask_last(client, "GETPREFIX p/");
        assert_eq!(first.matches("p/").count(), PREFIX_KEYS_MAX);
        cluster.send(follower, &format!("GETPREFIX p/ AFTER {} WAIT 1h", revision(&first)));
        cluster.run_for(100_000);
        let refusal = cluster.ask_last(client, "SET p/more v; GETPREFIX p/");
        assert!(
            refusal.starts_with("-TOOBIG the prefix has more than 65536 keys or 16 MiB"),
            "{refusal:.200}"
        );
        // With two shards, the changes still fit into a reply.
        assert_eq!(cluster.read(follower).text() == refusal, shards == 1);
        assert_eq!(cluster.ask_last(client, "DEL p/more; GETPREFIX p/"), first);
    }
}

#[test]
fn keys_that_expire_together_leave_a_view_together() {
    let mut cluster = ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    let time = cluster.ask_last(client, "SET clock v PX 5000; PEXPIRETIME clock");
    for first in (0..20_000).step_by(500) {
        let lines =
            Vec::from_iter((first..first + 500).map(|number| format!("SET p/{number} v PXAT {time}")));
        cluster.ask(client, &lines.join("; "));
    }
    let first = cluster.ask_last(client, "GETPREFIX p/");
    assert_eq!(first.matches("p/").count(), 20_000);
    let next = cluster.ask_last(client, &format!("GETPREFIX p/ AFTER {} WAIT 1h", revision(&first)));
    assert_eq!(revision(&next), "0000000000000000");
}

#[test]
fn a_wait_in_all_shards_follows_one_of_them_to_its_new_leader() {
    let faults: [fn(&mut ThreadCluster, u64); 3] =
        [ThreadCluster::stop, ThreadCluster::kill, |cluster, node| cluster.isolate(node, false)];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut cluster = ThreadCluster::start(Setup::new(3, 4));
        cluster.wait_for_preferred_leaders();
        let leader = cluster.leader(1).expect("a leader");
        let (client, follower) = (cluster.connect(leader % 3 + 1), cluster.connect(leader % 3 + 1));
        let first = cluster.ask_last(follower, "GETPREFIX p/");
        cluster.send(follower, &format!("GETPREFIX p/ AFTER {} WAIT 1h", revision(&first)));
        cluster.run_for(100_000);

        fault(&mut cluster, leader);
        cluster.run_for(5_000_000);
        let key = format!("p/{}", cluster.tag(1));
        assert_eq!(cluster.ask_last(client, &format!("SET {key} v")), "OK");
        cluster.run_for(100_000);
        let change = cluster.try_read(follower).map(|reply| reply.text());
        assert!(change.as_ref().is_some_and(|change| change.contains(&key)), "fault {number}: {change:?}");
    }
}

#[test]
fn a_user_needs_the_right_to_the_whole_prefix_and_to_names_and_values() {
    let mut cluster = ThreadCluster::start(Setup { has_secret: true, ..Setup::new(1, 2) });
    let cases = [
        ("+getprefix %R~config/*", "config/", true),
        ("+@read ~config/*", "config/db/", true),
        ("+@all ~config/*", "config", false),
        ("+@all ~config/", "config/", false),
        ("+@all %W~config/*", "config/", false),
        ("+@all -scan ~*", "config/", false),
        ("+@all -get ~*", "config/", false),
        ("+@string ~*", "config/", false),
    ];
    for (number, (rules, prefix, is_allowed)) in cases.into_iter().enumerate() {
        cluster.add_user(&format!("u{number}"), rules);
        let client = cluster.log_in(1, &format!("u{number}"));
        let reply = cluster.ask_last(client, &format!("GETPREFIX {prefix}"));
        assert_eq!(!reply.starts_with("-NOPERM"), is_allowed, "{rules}: {reply}");
    }
}
