//! Hashes with many fields: their pages, and the commands that would pass all fields.

use std::collections::BTreeSet;

use quorate_harness::rng::Rng;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::{FIELDS_PER_COMMAND_MAX, FIELDS_PER_REPLY_MAX};
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

use crate::seeded::seeds;

/// Adds fields with random names to the hash `h`, and returns the names.
fn fill(cluster: &mut ThreadCluster, client: Client, rng: &mut Rng, count: usize) -> Vec<String> {
    let names = Vec::from_iter((0..count).map(|n| format!("{:x}-{n}", rng.below(1 << 20))));
    for part in names.chunks(FIELDS_PER_COMMAND_MAX) {
        let mut value = || "v".repeat(if rng.below(2000) == 0 { 2000 } else { rng.pick(&[1, 2, 9]) });
        let pairs: String = part.iter().map(|name| format!(" {name} {}", value())).collect();
        assert_eq!(cluster.ask_last(client, &format!("HSET h{pairs}")), part.len().to_string());
    }
    names
}

/// Returns the next cursor and the names.
fn page(cluster: &mut ThreadCluster, client: Client, command: &str) -> (String, Vec<String>) {
    let reply = cluster.ask_last(client, command);
    assert!(!reply.starts_with('-'), "{reply}");
    let mut words = reply.split_whitespace().map(str::to_owned);
    (words.next().expect("a reply has a cursor"), words.collect())
}

#[test]
fn a_scan_returns_each_lasting_field_once_across_writes_nodes_and_a_failover() {
    for seed in seeds(4) {
        let mut rng = Rng::new(seed, 0);
        let mut cluster = ThreadCluster::start(Setup { seed, ..Setup::new(3, 1) });
        let mut clients = Vec::from_iter((1..=3).map(|node| (node, cluster.connect(node))));
        // The nodes cache only the smaller hash.
        let (size, count) = if seed % 2 == 0 { (20_000, 1000) } else { (1000, 40) };
        let mut lasting = fill(&mut cluster, clients[0].1, &mut rng, size);
        let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
        for turn in 0.. {
            if turn == 5 {
                let leader = cluster.leader(0).expect("no node has failed");
                cluster.kill(leader);
                clients.retain(|(node, _)| *node != leader);
                cluster.run_until("a new leader", |cluster| cluster.leader(0).filter(|new| *new != leader));
            }
            let client = rng.pick(&clients).1;
            let scan = format!("HSCAN h {cursor} COUNT {count} NOVALUES");
            let script = format!("EVAL return(redis.call('{}')) 1 h", scan.replace(' ', "','"));
            let (next, names) = page(&mut cluster, client, &scan);
            for other in [&scan, &format!("MULTI; SET other 1; {scan}; EXEC"), &script] {
                let reply = cluster.ask_last(client, other);
                let expected = format!("{next} {}", names.join(" "));
                assert_eq!(reply.trim_start_matches("OK "), expected, "seed {seed}: {other}");
            }
            assert!(names.len() <= count + 1 && (next == "0" || names.len() >= count), "seed {seed}");
            assert!(names.into_iter().all(|name| seen.insert(name)), "seed {seed}: a field is repeated");
            cursor = next;
            if cursor == "0" {
                assert!(turn > 5, "seed {seed}: the scan has ended before the failover");
                break;
            }
            if rng.chance(500) {
                fill(&mut cluster, client, &mut rng, count / 2);
                let removed = lasting.split_off(lasting.len() - count / 2);
                cluster.ask(client, &format!("HDEL h {}", removed.join(" ")));
            }
        }
        assert!(lasting.iter().all(|name| seen.contains(name)), "seed {seed}: a field is missing");
    }
}

#[test]
fn a_scan_without_count_or_below_its_level_has_one_page_for_a_hash_of_the_previous_release() {
    for (level, options) in
        [(FeatureLevel::FLOOR, "0 COUNT 5"), (FeatureLevel::FLOOR, "77"), (FeatureLevel::NEWEST, "0")]
    {
        let mut cluster = ThreadCluster::start_with(Setup::new(3, 1), |config| config.max_level = level);
        let client = cluster.connect(2);
        let names = fill(&mut cluster, client, &mut Rng::new(1, 0), 16_384).join(" ");
        let scan = format!("HSCAN h {options} NOVALUES");
        assert!(
            cluster.ask_last(client, &format!("MULTI; SET k v; {scan}; EXEC")) == format!("OK 0 {names}")
        );
        assert!(cluster.ask_last(client, &scan) == format!("0 {names}"));
    }
}

#[test]
fn a_hash_that_exceeds_a_reply_is_read_in_parts() {
    let mut cluster = ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    let names =
        BTreeSet::from_iter(fill(&mut cluster, client, &mut Rng::new(1, 0), FIELDS_PER_REPLY_MAX + 1));
    for command in ["HGETALL h", "HGETV h", "HKEYS h", "HVALS h", "HRANDFIELD h 300000"] {
        let reply = cluster.ask_last(client, command);
        assert!(reply.starts_with("-TOOBIG") && reply.ends_with("HSCAN"), "{command}: {reply:.80}");
    }
    let (cursor, first) = page(&mut cluster, client, "HSCAN h 0 NOVALUES");
    assert!(cursor != "0" && first.len() == FIELDS_PER_COMMAND_MAX);
    for count in [1, 2000, 20_000] {
        let reply = cluster.ask_last(client, &format!("HRANDFIELD h {count}"));
        let chosen = BTreeSet::from_iter(reply.split(' ').map(str::to_owned));
        assert!(chosen.len() == count && chosen.is_subset(&names), "{count}");
    }
    // The limit of a transaction's work would refuse so many passes over all fields.
    let reads = "HRANDFIELD h; ".repeat(1000) + &"HSCAN h 0 COUNT 1; ".repeat(30);
    let reply = cluster.ask_last(client, &format!("MULTI; SET k v; {reads}EXEC"));
    assert!(reply.starts_with("OK ") && !reply.contains("TOOBIG"), "{reply:.200}");
    let removal = format!("COPY h c; HDEL c {}; RENAME c d; HKEYS d", first[0]);
    assert_eq!(cluster.ask_last(client, &removal).split(' ').count(), FIELDS_PER_REPLY_MAX);
}

/// Runs the commands of its first argument, and returns their replies.
const RUN_ALL: &str = "local replies = {} \
    for line in string.gmatch(ARGV[1], '[^;]+') do \
        local words = {} \
        for word in string.gmatch(line, '%S+') do words[#words + 1] = word end \
        replies[#replies + 1] = redis.pcall(unpack(words)) \
    end return replies";

fn random_command(rng: &mut Rng, names: &[String]) -> String {
    let mut name = || names[usize::try_from(rng.below(12)).expect("it is small")].clone();
    let (first, second) = (name(), name());
    match rng.below(100) {
        0..15 => format!("HSET h {first} 7 {second} {}", "v".repeat(rng.pick(&[1, 300]))),
        15..30 => format!("HDEL h {first} {second}"),
        30..40 => format!("HINCRBY h {first} 3"),
        40..45 => format!("HSETNX h {first} 1"),
        45..50 => format!("HGETDEL h FIELDS 1 {first}"),
        50..65 => format!("HMGET h {first} missing {second}"),
        65..70 => format!("HEXISTS h {first}"),
        70..85 => "HLEN h".into(),
        85..88 => format!("{}; HLEN h; HSET h {first} 1; HKEYS h", rng.pick(&["DEL h", "PEXPIREAT h 1"])),
        _ => rng
            .pick(&["EXISTS h", "TYPE h", "PERSIST h", "GET h", "HKEYS h", "COPY h c REPLACE; HLEN c"])
            .into(),
    }
}

#[test]
fn pipelined_scripts_on_a_large_hash_do_what_their_commands_do() {
    for seed in seeds(3) {
        let mut rng = Rng::new(seed, 0);
        let mut cluster = ThreadCluster::start(Setup { seed, ..Setup::new(3, 1) });
        let [scripted, plain] = [1, 2].map(|node| cluster.connect(node));
        cluster.ask(plain, "SELECT 1");
        let names = fill(&mut cluster, scripted, &mut rng, 6000);
        cluster.ask(scripted, "COPY h full; COPY h full DB 1; COPY h h DB 1");
        for _ in 0..25 {
            let scripts = Vec::from_iter((0..=rng.below(3)).map(|_| {
                Vec::from_iter((0..=rng.below(4)).map(|_| random_command(&mut rng, &names))).join("; ")
            }));
            for commands in &scripts {
                cluster.send_words(scripted, ["EVAL", RUN_ALL, "1", "h", commands, &names[0], &names[1]]);
            }
            for commands in &scripts {
                let (reply, expected) =
                    (cluster.read(scripted).text(), cluster.ask(plain, commands).join(" "));
                assert!(
                    reply == expected,
                    "seed {seed}: {commands}: {reply:.300} instead of {expected:.300}"
                );
            }
            let state = format!("HLEN h; HMGET h {}", names[..12].join(" "));
            assert_eq!(cluster.ask(scripted, &state), cluster.ask(plain, &state), "seed {seed}");
            if cluster.ask_last(plain, "HLEN h").len() < 4 {
                for client in [scripted, plain] {
                    cluster.ask(client, "COPY full h REPLACE");
                }
            }
        }
    }
}

#[test]
fn scripts_of_several_nodes_lose_no_change_of_a_large_hash() {
    // The name of the last field depends on the counter.
    let script = "local n = (redis.call('hget', KEYS[1], 'n') or 0) + 1 \
                  return redis.call('hset', KEYS[1], 'n', n, ARGV[1] .. n, 1) and n";
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let clients = [1, 2, 3, 1, 2, 3].map(|node| cluster.connect(node));
    fill(&mut cluster, clients[0], &mut Rng::new(1, 0), 6000);
    for client in clients.repeat(10) {
        cluster.send_words(client, ["EVAL", script, "1", "h", "item"]);
    }
    let numbers =
        BTreeSet::from_iter(clients.repeat(10).into_iter().map(|client| cluster.read(client).text()));
    assert_eq!(numbers, (1..=60).map(|number| number.to_string()).collect());
    assert_eq!(cluster.ask(clients[0], "HLEN h; HGET h n"), ["6061", "60"]);
}

#[test]
fn a_script_loads_only_its_fields_and_meets_the_limit_of_the_hash() {
    let mut cluster = ThreadCluster::start(Setup::new(1, 1));
    let client = cluster.connect(1);
    cluster.ask(client, &format!("HSET h0 short 1 long {}", "v".repeat((8 << 20) - 1000)));
    // Whole, these hashes would exceed the limit for the keys of a script.
    let copies = (1..10).map(|n| format!("COPY h0 h{n}; ")).collect::<String>();
    let increments = (0..10).map(|n| format!("HINCRBY h{n} short {n}")).collect::<Vec<_>>().join("; ");
    assert_eq!(cluster.ask_last(client, &format!("{copies}DBSIZE")), "10");
    assert_eq!(cluster.call(client, ["EVAL", RUN_ALL, "0", &increments]).text(), "1 2 3 4 5 6 7 8 9 10");
    let writes = format!("HSET h0 a {0}; HSET h0 b {0}; HLEN h0", "v".repeat(600));
    let reply = cluster.call(client, ["EVAL", RUN_ALL, "1", "h0", &writes]).text();
    assert!(reply.starts_with("1 -TOOBIG") && reply.ends_with(" 3"), "{reply}");
}
