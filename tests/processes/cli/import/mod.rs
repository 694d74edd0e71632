//! `quorate import` from a real redis-server: what is copied, and what is reported.

mod quorate_sources;
mod sources;
mod support;
mod targets;

use quorate_harness::Cluster;
use quorate_harness::resp::Value;
use quorate_protocol::limits::VALUE_MAX;

use support::{ask, ends, fill, import, redis, start};

#[test]
fn keys_arrive_with_deadlines_and_databases_and_the_source_is_only_read() {
    let Some((_redis, mut source, url)) = redis("") else { return };
    let mut cluster = Cluster::plan(1);
    cluster.shards = 3;
    let cluster = start(cluster);
    let mut target = cluster.resp_client(1);
    fill(&mut source, 4500, 1);
    let odd: &[u8] = b"\xff\r\n\0";
    source.pipeline([vec![b"SET", odd, b""], vec![b"HSET", b"odd", b"", odd]]);
    ask(
        &mut source,
        "SELECT 15; SET key1 other EX 5000; HSET h a 1 b 2; EXPIRE h 90000000; SET far 1 PX 9000000000000000000",
    );
    ask(&mut source, "CONFIG RESETSTAT");

    ends(&mut import(&cluster, &url, "--dry-run"), 0, "dry run: 4505 to copy, 0 to replace, 0 equal");
    assert_eq!(ask(&mut target, "DBSIZE"), "0");
    ends(&mut import(&cluster, &url, ""), 0, "\n4505 copied, 0 replaced, 0 equal, 0 gone, 0 skipped\n");
    ends(&mut import(&cluster, &url.replace("redis", "valkey"), ""), 0, "\n0 copied, 0 replaced, 4505 equal");

    let statistics = ask(&mut source, "INFO commandstats");
    let reads = "config|resetstat info select dbsize scan exists type strlen hlen memory|usage get hgetall pttl hpttl \
         client|no-touch";
    for (command, _) in statistics.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(':')) {
        assert!(reads.split(' ').any(|read| read == command), "{command}");
    }
    let values = target.pipeline((0..4500).map(|n| ["GET".to_owned(), format!("key{n}")]));
    assert!(values.iter().enumerate().all(|(n, value)| value.text() == n.to_string()));
    assert_eq!(target.ask([b"GET", odd]), Value::Bulk(Vec::new()));
    assert_eq!(target.ask(["HGET", "odd", ""]), Value::Bulk(odd.into()));
    assert_eq!(ask(&mut target, "TTL key1"), "-1");
    assert_eq!(ask(&mut target, "SELECT 15; GET key1"), "other");
    assert_eq!(ask(&mut target, "HGETALL h"), "a 1 b 2");
    for command in ["TTL key1", "TTL h"] {
        let [old, new] =
            [&mut source, &mut target].map(|client| ask(client, command).parse::<u64>().unwrap());
        assert!(old.abs_diff(new) < 30, "{command}: {old}, {new}");
    }
}

#[test]
fn keys_that_differ_are_overwritten_only_with_replace() {
    let Some((_redis, mut source, url)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    let mut target = cluster.resp_client(1);
    ask(
        &mut source,
        "MSET own 2 new 1 value 1 string 1 lasting 1; SET later 1 EX 9000; HSET hash a 1; HSET fields a 1; HSET same a 1 b 2",
    );
    ask(
        &mut target,
        "MSET own 2 value 2 hash 2; SET lasting 1 EX 5000; SET later 1 EX 5000; HSET string a 2",
    );
    ask(&mut target, "HSET fields a 1 b 2; EXPIRE fields 5000; HSET same b 2 a 1");
    let output = ends(
        &mut import(&cluster, &url, ""),
        1,
        "\n1 copied, 0 replaced, 2 equal, 0 gone, 6 skipped (differs: 6)",
    );
    assert!(output.out.contains("skipped later in database 0: it exists with a different TTL; --replace"));
    ends(&mut import(&cluster, &url, "--replace --dry-run"), 0, " 0 to copy, 6 to replace, 3 equal");
    assert_eq!(ask(&mut target, "MGET new value hash string"), "1 2 2 nil");
    ends(&mut import(&cluster, &url, "--replace"), 0, "\n0 copied, 6 replaced, 3 equal");
    assert_eq!(ask(&mut target, "MGET own value hash string"), "2 1 nil 1");
    assert_eq!(
        ["HGETALL fields", "TTL fields", "TTL lasting"].map(|read| ask(&mut target, read)),
        ["a 1", "-1", "-1"]
    );
}

#[test]
fn other_types_names_and_databases_are_reported() {
    let Some((_redis, mut source, url)) = redis("--databases 400") else { return };
    let cluster = start(Cluster::plan(1));
    source.pipeline([0, 16_384, 16_385].map(|bytes| ["SET".to_owned(), "n".repeat(bytes), "1".to_owned()]));
    ask(&mut source, "SADD \x1b[2J a; SELECT 300; SET high 1; SELECT 1");
    source.pipeline((0..30).map(|n| ["RPUSH".to_owned(), format!("list{n}"), "a".to_owned()]));
    let summary = "\n1 copied, 0 replaced, 0 equal, 0 gone, 34 skipped (database: 1, name: 2, type: 31)";
    let output = ends(&mut import(&cluster, &url, ""), 1, summary);
    for line in
        [r#""\x1b[2J" in database 0: its type is set"#, r#"skipped "" in"#, "n… in", "high in database 300"]
    {
        assert!(output.out.contains(line), "{line}: {output:?}");
    }
    let output = ends(&mut import(&cluster, &url, "-o json"), 1, r#""complete":false"#);
    let lines: Vec<serde_json::Value> =
        output.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.len() == 35 && lines[33]["key"] == "high" && lines[34]["skipped"] == 34, "{output:?}");

    ends(&mut import(&cluster, &url, "--match n"), 0, "\n0 copied");
    ends(&mut import(&cluster, &url, "--to-database 2"), 2, "name one database");
    ends(&mut import(&cluster, &format!("{url}/400"), "--to-database 2"), 1, "refuses SELECT 400");
    for (flags, database) in [
        ("--to-database 0 --extra-keys keep".to_owned(), 0),
        (format!("--url quorate://{}/5", cluster.address(1)), 5),
    ] {
        ends(&mut import(&cluster, &format!("{url}/300"), &flags), 0, "\n1 copied");
        assert_eq!(ask(&mut cluster.resp_client(1), &format!("SELECT {database}; GET high")), "1");
    }
}

#[test]
fn values_are_copied_up_to_the_limits_and_larger_ones_are_not_loaded() {
    let Some((_redis, mut source, url)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    let mut target = cluster.resp_client(1);
    let hash = |key: &str, bytes| ["HSET".to_owned(), key.to_owned(), "f".to_owned(), "x".repeat(bytes)];
    for (prefix, more) in [("fits", 0), ("large", 1)] {
        ask(&mut source, &format!("SETRANGE {prefix}:string {} x", VALUE_MAX - 1 + more));
        let fields: String = (0..40_000 + more * 100_000).map(|n| format!(" {n} v")).collect();
        ask(&mut source, &format!("HSET {prefix}:fields{fields}"));
    }
    source.pipeline([
        hash("large:hash", VALUE_MAX),
        hash("fits:hash", VALUE_MAX - 11),
        hash("edge", VALUE_MAX - 10),
    ]);
    for rule in ["+memory", "-memory"] {
        ask(&mut source, &format!("ACL SETUSER default {rule}"));
        ends(&mut import(&cluster, &url, "--match large:*"), 1, " 3 skipped (size: 3)");
    }
    let statistics = ask(&mut source, "INFO commandstats");
    assert!(!statistics.contains("cmdstat_get") && !statistics.contains("cmdstat_hgetall"), "{statistics}");

    assert!(target.ask(hash("edge", VALUE_MAX - 10)).text().starts_with("-TOOBIG"));
    ask(&mut target, "SET edge stays");
    ends(
        &mut import(&cluster, &url, "--replace"),
        1,
        "\n3 copied, 0 replaced, 0 equal, 0 gone, 4 skipped (size: 4)",
    );
    assert_eq!(ask(&mut target, "GET edge"), "stays");
    ends(&mut import(&cluster, &url, "--match fits:*"), 0, " 3 equal");
    // The old values do not fit into one reply.
    ask(&mut source, "FLUSHALL; SET fits:string 1; HSET fits:hash a 1; HSET fits:fields a 1");
    ends(&mut import(&cluster, &url, "--replace --match fits:*"), 0, " 3 replaced");
}

#[test]
fn keys_that_the_source_has_lost_fail_the_next_import_and_are_deleted_only_on_request() {
    let Some((_redis, mut source, url)) = redis("--databases 4") else { return };
    let cluster = start(Cluster::plan(1).sharded());
    let mut target = cluster.resp_client(1);
    ask(&mut source, "MSET session:ann 1 session:bob 1; SELECT 3; HSET cart a 1; EXPIRE cart 5000");
    ends(&mut import(&cluster, &url, ""), 0, "\n3 copied");
    // The source cannot have had these: a result of the cluster's own job, and a key in a further
    // database.
    ask(&mut target, "SET mail{mail}:result:7 json:1; SELECT 9; SET own 1; SELECT 0");
    ends(&mut import(&cluster, &url, ""), 0, " 3 equal");

    ask(&mut source, "DEL cart; SELECT 0; DEL session:bob");
    for flags in ["", "--replace", "--dry-run"] {
        let output = ends(&mut import(&cluster, &url, flags), 1, "\n2 extra, kept");
        assert!(output.out.starts_with("extra key session:bob in database 0"), "{output:?}");
    }
    ends(&mut import(&cluster, &url, "-o json"), 1, r#""extra":2"#);
    ends(&mut import(&cluster, &format!("{url}/3"), "--to-database 3"), 1, "\n1 extra");
    ends(&mut import(&cluster, &url, "--match session:a*"), 0, " 1 equal");
    ends(&mut import(&cluster, &url, "--extra-keys keep"), 0, " 1 equal");
    let mistyped =
        ends(&mut import(&cluster, &format!("{url}/2"), "--to-database 0 --extra-keys delete"), 1, "");
    assert!(mistyped.err.contains("nothing is deleted"), "{mistyped:?}");
    ends(&mut import(&cluster, &url, "--extra-keys delete --dry-run"), 0, "\n2 extra, to delete");
    assert_eq!(ask(&mut target, "DBSIZE"), "3");
    ends(&mut import(&cluster, &url, "--extra-keys delete"), 0, "\n2 extra, deleted");
    assert_eq!(ask(&mut target, "MGET session:ann session:bob mail{mail}:result:7"), "1 nil json:1");
    assert_eq!(["SELECT 3; DBSIZE", "SELECT 9; DBSIZE"].map(|read| ask(&mut target, read)), ["0", "1"]);

    // An application's keys can have the names of a library's.
    ask(&mut target, "SELECT 0; SET {exam}:result:17 pass; HSET {ann}:progress:7 done 50");
    ends(&mut import(&cluster, &url, ""), 1, "\n2 extra, kept");
}
