//! Sources with logins, TLS and few rights, and sources that change or fail.

use std::process::Command;

use quorate_harness::own_certificate::CertificateFiles;
use quorate_harness::resp::RespClient;
use quorate_harness::{Cluster, Scratch, free_ports, poll, run};

use super::support::{Step, ask, ends, fill, import, redis, start, through_proxy};

#[test]
fn a_user_needs_only_to_read_and_its_password_is_never_shown() {
    let Some((server, mut source, url)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    let with =
        |login: &str, path: &str| import(&cluster, &format!("redis://{login}@{}{path}", server.address), "");
    let (variable, password) = ("QUORATE_SOURCE_PASSWORD", "hunter2%40@/:#é");
    ends(&mut with(":hunter2", ""), 1, "has no password");
    ask(
        &mut source,
        &format!("SET a 1; SET b 1; SELECT 9; HSET a f 1; ACL SETUSER app on >{password} ~* +@read +select"),
    );
    ask(&mut source, "CONFIG SET requirepass hunter2");
    ends(&mut import(&cluster, &url, ""), 1, "needs a login");
    ends(&mut with("app:hunter2", ""), 1, "refuses the login");
    ends(&mut with("app:hunter2", "/x"), 2, "such as /1");
    ends(with("app:hunter2", "").arg("quorate://a:hunter2@localhost"), 2, "give one source");
    let without_info = ends(with("app", "").env(variable, password), 0, "\n3 copied");
    assert!(!without_info.err.contains("Quorate cluster"), "{without_info:?}");
    ends(&mut with("app:hunter2%2540@/:#é", ""), 0, " 3 equal");
    ends(import(&cluster, &url, "").env(variable, "hunter2"), 0, " 3 equal");

    ask(&mut source, "ACL SETUSER app >hunter2 -select resetkeys ~a");
    ends(&mut with("app:hunter2", ""), 1, "name a database");
    ends(&mut with("app:hunter2", "/0"), 1, " 1 equal, 0 gone, 1 skipped (unreadable: 1)");
    ask(&mut source, "ACL SETUSER app -scan");
    ends(&mut with("app:hunter2", "/0"), 1, "refuses SCAN");
}

#[test]
fn a_source_may_need_tls_and_a_client_certificate() {
    let Some(files) = CertificateFiles::generate("ed25519") else { return };
    let [ca, cert, key] = ["ca.pem", "tls.crt", "tls.key"].map(|name| files.path(name).display().to_string());
    let [port] = free_ports();
    let flags =
        format!("--tls-port {port} --tls-ca-cert-file {ca} --tls-cert-file {cert} --tls-key-file {key}");
    let Some((_redis, mut source, _)) = redis(&flags) else { return };
    let (cluster, url) = (start(Cluster::plan(1)), format!("rediss://localhost:{port}"));
    ask(&mut source, "SET a 1");
    let trust = format!("--source-ca-file {ca}");
    ends(&mut import(&cluster, &url, ""), 69, "--source-ca-file");
    ends(&mut import(&cluster, &url.replace("rediss", "redis"), ""), 69, "rediss://");
    ends(&mut import(&cluster, &url, &trust), 69, "--source-tls-cert");
    ends(
        &mut import(&cluster, &url, &format!("{trust} --source-tls-cert {cert} --source-tls-key {key}")),
        0,
        "\n1 copied",
    );
    ask(&mut source, "CONFIG SET tls-auth-clients no");
    ends(&mut import(&cluster, &url, &trust), 0, " 1 equal");
}

#[test]
fn a_self_signed_certificate_can_be_pinned() {
    let Some(files) = CertificateFiles::generate("rsa:2048") else { return };
    // That of the CA is what `openssl req -x509` makes by default: it names no host.
    let [cert, key, other] =
        ["ca.pem", "ca.key", "tls.crt"].map(|name| files.path(name).display().to_string());
    let [port] = free_ports();
    let flags =
        format!("--tls-port {port} --tls-auth-clients no --tls-cert-file {cert} --tls-key-file {key}");
    let Some((_redis, mut source, _)) = redis(&flags) else { return };
    let (cluster, url) = (start(Cluster::plan(1)), format!("redis://127.0.0.1:{port}"));
    ask(&mut source, "SET a 1");
    let with = |option: &str, file: &str| import(&cluster, &url, &format!("{option} {file}"));
    ends(&mut with("--source-ca-file", &cert), 69, "--source-pinned-cert");
    ends(&mut with("--source-pinned-cert", &other), 69, "not the pinned one");
    ends(&mut with("--source-pinned-cert", &key), 2, "must hold whole certificates");
    ends(&mut with("--source-pinned-cert", &cert), 0, "\n1 copied");
    ask(&mut source, "CONFIG SET tls-protocols TLSv1.2");
    ends(&mut with("--source-pinned-cert", &cert), 0, " 1 equal");

    // Without extensions, OpenSSL before 3.2 makes a certificate of version 1.
    let old = "openssl req -new -key tls.key -subj /CN=old | openssl x509 -req -signkey tls.key -out old.crt";
    assert_eq!(run(Command::new("sh").args(["-c", old]).current_dir(files.directory()), "").code, Some(0));
    let [cert, key] = ["old.crt", "tls.key"].map(|name| files.path(name).display().to_string());
    for version in ["TLSv1.2", "TLSv1.3"] {
        ask(
            &mut source,
            &format!("CONFIG SET tls-cert-file {cert} tls-key-file {key} tls-protocols {version}"),
        );
        ends(&mut with("--source-pinned-cert", &cert), 0, " 1 equal");
    }
}

#[test]
fn a_node_of_a_redis_cluster_is_copied_only_on_request() {
    let (scratch, [bus]) = (Scratch::new(), free_ports());
    let flags = format!("--cluster-enabled yes --cluster-port {bus} --dir {}", scratch.path().display());
    let Some((_redis, mut source, url)) = redis(&flags) else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "CLUSTER ADDSLOTSRANGE 0 16383");
    poll("the slots", || (source.ask(["SET", "a", "1"]).text() == "OK").then_some(()));
    for (rules, result) in [("+@all", "\n1 copied"), ("-@all +@read +select", " 1 equal")] {
        ask(&mut source, &format!("ACL SETUSER default {rules}"));
        ends(&mut import(&cluster, &format!("{url}/0"), ""), 1, "only some of the keys");
        ends(&mut import(&cluster, &url, "--one-node"), 0, result);
    }
}

#[test]
fn a_replica_in_a_redis_cluster_is_a_source() {
    let (directories, buses) = ([Scratch::new(), Scratch::new()], free_ports::<2>());
    let node = |n: usize| {
        let (bus, directory) = (buses[n], directories[n].path().display());
        redis(&format!(
            "--cluster-enabled yes --cluster-port {bus} --dir {directory} --repl-diskless-sync-delay 0"
        ))
    };
    let Some(((server, mut primary, _), (_redis, mut replica, url))) = node(0).zip(node(1)) else { return };
    let cluster = start(Cluster::plan(1));
    let id = ask(&mut primary, "CLUSTER ADDSLOTSRANGE 0 16383; CLUSTER MYID");
    ask(&mut replica, &format!("CLUSTER MEET 127.0.0.1 {} {}", server.address.port(), buses[0]));
    poll("the slots", || (primary.ask(["SET", "a", "1", "EX", "5000"]).text() == "OK").then_some(()));
    ask(&mut primary, "HSET b field 2");
    poll("the primary", || (replica.ask(["CLUSTER", "REPLICATE", &id]).text() == "OK").then_some(()));
    ask(&mut replica, "READONLY");
    poll("the link", || ask(&mut replica, "INFO").contains("link_status:up").then_some(()));
    poll("the keys", || (replica.ask(["HGET", "b", "field"]).text() == "2").then_some(()));
    ends(&mut import(&cluster, &url, "--one-node"), 0, "\n2 copied");
    ask(&mut replica, "ACL SETUSER default -@all +@read +select");
    ends(&mut import(&cluster, &url, "--one-node"), 1, "give its user +readonly");
}

#[test]
fn a_replica_is_a_source_while_it_has_its_primary() {
    let scratch = Scratch::new();
    let flags = format!("--repl-diskless-sync-delay 0 --dir {}", scratch.path().display());
    let Some(((server, mut primary, _), (_redis, mut replica, url))) = redis(&flags).zip(redis(&flags))
    else {
        return;
    };
    let cluster = start(Cluster::plan(1));
    ask(&mut primary, "SET a 1 EX 5000");
    ask(&mut replica, &format!("REPLICAOF 127.0.0.1 {}", server.address.port()));
    let mut wait_for = |link| poll(link, || ask(&mut replica, "INFO").contains(link).then_some(()));
    wait_for("link_status:up");
    ends(&mut import(&cluster, &url, ""), 0, "\n1 copied");
    drop(server);
    wait_for("link_status:down");
    ends(&mut import(&cluster, &url, ""), 1, "without a link");
}

#[test]
fn keys_may_change_between_any_two_commands() {
    let Some((server, mut source, _)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "MSET a 1 b 1 c 1 d 1 e 1 f 1 twice 1; HSET g f 1; HSET expiring f 1");
    let step = |command: &str| {
        let change = match command.trim_end_matches(" COUNT 2000") {
            "SCAN 0" => return Step::Eval("return {'7', {'twice', 'twice'}}"),
            "SCAN 7" => return Step::Eval("return {'0', redis.call('keys', '*')}"),
            "HPTTL expiring FIELDS 1 f" => return Step::Eval("return {5000}"),
            "PTTL c" => return Step::Eval("return -2"),
            "TYPE a" => "DEL a",
            "GET b" => "DEL b",
            "GET d" => "DEL d; HSET d now hash",
            "STRLEN e" => "DEL e; RPUSH e list",
            "GET f" => "SETRANGE f 70000000 x",
            "HGETALL g" => "DEL g",
            _ => return Step::Pass,
        };
        ask(&mut source, change);
        Step::Pass
    };
    let summary = "\n2 copied, 0 replaced, 1 equal, 4 gone, 3 skipped (field_deadlines: 1, size: 1, type: 1)";
    through_proxy(server.address, step, |url| _ = ends(&mut import(&cluster, url, ""), 1, summary));
    assert_eq!(["DBSIZE", "HGETALL d"].map(|read| ask(&mut cluster.resp_client(1), read)), ["2", "now hash"]);
}

#[test]
fn a_source_that_stalls_or_dies_fails_the_import() {
    let Some((server, mut source, url)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "SET a 1; SELECT 1; SET b 1");
    let stall = |command: &str| if command == "PTTL a" { Step::Stall } else { Step::Pass };
    through_proxy(server.address, stall, |url| {
        _ = ends(&mut import(&cluster, url, "--source-timeout 1s"), 69, " 1s")
    });
    let close = |command: &str| if command == "PTTL b" { Step::Close } else { Step::Pass };
    through_proxy(server.address, close, |url| _ = ends(&mut import(&cluster, url, ""), 69, "is incomplete"));
    ends(&mut import(&cluster, &url, ""), 0, "\n1 copied, 0 replaced, 1 equal");
}

#[test]
fn a_value_never_gets_the_deadline_of_its_successor() {
    let Some((server, mut source, _)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "SET a old");
    let step = |command: &str| match command {
        "GET a" => Step::Eval("return redis.call('set', 'a', 'new', 'PXAT', 9000000000000, 'GET')"),
        _ => Step::Pass,
    };
    through_proxy(server.address, step, |url| _ = ends(&mut import(&cluster, url, ""), 0, "\n1 copied"));
    assert_eq!(ask(&mut cluster.resp_client(1), "GET a"), "new");
}

#[test]
fn a_slow_reply_does_not_postpone_a_deadline() {
    let Some((server, mut source, _)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "SET a 1 PXAT 9000000000000; SET b 1");
    let step = |command: &str| {
        if command == "GET b" {
            // The source answers this after its time-out.
            source.ask(["BLPOP", "empty", "1"]);
        }
        Step::Pass
    };
    through_proxy(server.address, step, |url| _ = ends(&mut import(&cluster, url, ""), 0, "\n2 copied"));
    let deadline: u64 = ask(&mut cluster.resp_client(1), "PEXPIRETIME a").parse().unwrap();
    assert!((8_999_999_970_000..9_000_000_000_500).contains(&deadline), "{deadline}");
}

#[test]
fn a_hash_that_exceeds_a_transaction_is_named_and_stops_no_other_key() {
    let Some((_redis, mut source, url)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    for (key, bytes) in [("a", 450), ("b", 440)] {
        let fields: String = (0..16_384).map(|n| format!(" {n:05} {}", "v".repeat(bytes))).collect();
        ask(&mut source, &format!("HSET {key}{fields}"));
    }
    for flags in ["--dry-run", ""] {
        ends(&mut import(&cluster, &url, flags), 1, "skipped a in database 0: with 64 bytes for each field");
    }
    assert_eq!(ask(&mut cluster.resp_client(1), "HLEN b"), "16384");
}

fn info_number(source: &mut RespClient, name: &str) -> u64 {
    let info = ask(source, "INFO");
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect("a number")
}

#[test]
fn a_nearly_full_source_keeps_its_keys() {
    let Some((server, mut source, url)) = redis("--maxmemory-policy allkeys-lru") else { return };
    let cluster = start(Cluster::plan(1));
    fill(&mut source, 1500, 2000);
    ask(
        &mut source,
        "SETRANGE large 1500000 x; EXPIRE large 5000; ACL SETUSER app on >hunter2 ~* +@read +select",
    );
    let limit = info_number(&mut source, "used_memory") + (512 << 10);
    ask(&mut source, &format!("CONFIG SET maxmemory {limit}"));
    ends(&mut import(&cluster, &url, "--dry-run"), 0, "1501 to copy");
    let output = ends(
        &mut import(&cluster, &format!("redis://app:hunter2@{}", server.address), ""),
        0,
        "\n1501 copied",
    );
    assert!(output.err.contains("cannot detect keys that the source evicts"), "{output:?}");
    assert_eq!(ask(&mut source, "DBSIZE"), "1501");
}

#[test]
fn keys_that_the_source_evicts_are_counted_and_fail_the_import() {
    let Some((server, mut source, _)) = redis("--maxmemory-policy volatile-lru") else { return };
    let cluster = start(Cluster::plan(1));
    for (flags, report) in [("--dry-run", "\n1 evicted by the source"), ("-o json", r#""source_evicted":1"#)]
    {
        ask(&mut source, "SET a 1; SET b 1 EX 5000");
        let step = |command: &str| {
            if command.starts_with("SCAN") {
                ask(&mut source, "CONFIG SET maxmemory 1; PING; CONFIG SET maxmemory 0");
            }
            Step::Pass
        };
        through_proxy(server.address, step, |url| _ = ends(&mut import(&cluster, url, flags), 1, report));
    }
}

#[test]
fn a_source_that_evicts_at_its_limit_is_read_only_on_request() {
    let Some((_server, mut source, url)) = redis("--maxmemory-policy volatile-lru") else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "SET a 1; SET b 1 EX 5000; CONFIG SET maxmemory 1; PING");
    for (free_bytes, flags, code, text) in [
        (1 << 20, "", 1, "is at its maxmemory"),
        (1 << 20, "--dry-run --full-source", 0, "1 to copy"),
        (16 << 20, "", 0, "\n1 copied"),
    ] {
        let limit = info_number(&mut source, "used_memory") + free_bytes;
        ask(&mut source, &format!("CONFIG SET maxmemory {limit}"));
        ends(&mut import(&cluster, &url, flags), code, text);
    }
}

#[test]
fn a_write_behind_the_copy_fails_the_import_unless_it_concerns_other_keys() {
    let Some((server, mut source, _)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "SET app:a 0; SELECT 1; SET app:b 1; SELECT 0");
    for (write, code, text) in [
        ("SET other 1", 0, "\n2 copied"),
        ("INCR app:a", 1, "keys have changed during the import"),
        ("SET app:new 1", 1, "keys have changed during the import"),
        ("DEL app:a", 1, "extra key app:a"),
    ] {
        let mut write = Some(write);
        let step = |command: &str| {
            if let Some(write) = write.take_if(|_| command == "GET app:b") {
                ask(&mut source, write);
            }
            Step::Pass
        };
        let flags = "--replace --match app:*";
        through_proxy(server.address, step, |url| _ = ends(&mut import(&cluster, url, flags), code, text));
    }
}

#[test]
fn a_replica_that_never_had_its_primary_is_refused_also_without_info() {
    // This primary refuses the replica.
    let Some(((primary, ..), (_redis, mut replica, url))) = redis("--requirepass x").zip(redis("")) else {
        return;
    };
    let cluster = start(Cluster::plan(1));
    ask(&mut replica, &format!("REPLICAOF 127.0.0.1 {}", primary.address.port()));
    for (rule, why) in
        [("+info", "without a link"), ("-info", "without a link"), ("-role", "a replica without keys")]
    {
        ask(&mut replica, &format!("ACL SETUSER default {rule}"));
        ends(&mut import(&cluster, &url, ""), 1, why);
    }
}

/// The proxy stands for the newer versions, because the installed Redis may be older.
#[test]
fn deadlines_of_fields_are_not_lost_if_hpttl_is_renamed() {
    let Some((server, mut source, _)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    ask(&mut source, "HSET h f 1");
    let (unknown, hidden) =
        ("return {err = 'ERR unknown command'}", "h in database 0: its fields may have TTLs");
    for (info, httl, code, result) in [
        ("return 'redis_version:7.4.0'", "return {5}", 1, "a hash field has a TTL"),
        ("return 'redis_version:7.4.0'", "return {-1}", 0, "1 to copy"),
        ("return 'redis_version:10.0.1'", unknown, 1, hidden),
        (r"return 'redis_version:7.2.4\nvalkey_version:9.0.0'", unknown, 1, hidden),
        (r"return 'redis_version:7.2.4\nvalkey_version:8.1.0'", unknown, 0, "1 to copy"),
        (r"return 'redis_version:8.0.0\n# Keyspace\ndb0:keys=1,subexpiry=0'", unknown, 0, "1 to copy"),
    ] {
        let step = |command: &str| match command {
            "INFO" => Step::Eval(info),
            "HTTL h FIELDS 1 f" => Step::Eval(httl),
            _ if command.contains("FIELDS") => Step::Eval(unknown),
            _ => Step::Pass,
        };
        through_proxy(server.address, step, |url| {
            _ = ends(&mut import(&cluster, url, "--dry-run"), code, result)
        });
    }
}

#[test]
fn a_hyperloglog_is_named_and_not_copied() {
    let Some((_redis, mut source, url)) = redis("") else { return };
    let cluster = start(Cluster::plan(1));
    ask(
        &mut source,
        "PFADD sparse a; CONFIG SET hll-sparse-max-bytes 0; PFADD dense a; SET text HYLL-is-only-its-beginning",
    );
    let output = ends(&mut import(&cluster, &url, ""), 1, "2 skipped (type: 2)");
    assert!(output.out.contains("dense in database 0: its type is HyperLogLog"), "{output:?}");
    assert_eq!(ask(&mut cluster.resp_client(1), "KEYS *"), "text");
}
