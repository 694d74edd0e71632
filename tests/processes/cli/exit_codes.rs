//! A script must not go on after a command that has not done its work.

use quorate_harness::{Cluster, quorate, quorate_command, run};

#[test]
fn a_command_whose_condition_does_not_hold_exits_with_73() {
    let cluster = Cluster::start(1);
    let mut other = cluster.client(1);
    other.ask_all("LOCK x OWNER ann TTL 600000\nMSET k v other w\nHSET h f 1\nPUB jobs work");
    let not_done = "LOCK x OWNER me;LOCK x OWNER me WAIT 1ms;UNLOCK free OWNER me;RENEW free OWNER me;\
        FENCE x 99;KEEPALIVE 600000 me;SET k 2 NX;SET k 2 NX GET;SET none 2 XX;SET k 2 IFVER 1;SET k 2 IFEQ w GET;\
        SET k 2 IFNE v GET;SETNX k 2;MSETNX k 2;HSETNX h f 2;DELEX k IFEQ w;EXPIRE none 5;RENAMENX k other;\
        COPY k other;MOVE none 1;ACK jobs 5@1;NACK jobs 5@1;EXTEND jobs 5@1 LEASE 1000;QRETRY jobs 5;QSIGNAL jobs 5 go 1";
    let done = "GET none;HGET h none;EXISTS none;FETCH empty;DEL none;HSET h f 1;SET k v IFEQ v GET;SET k v GET;\
        GETSET k v;SET k v XX;MSET k v;EXPIRE k 5000;FENCE x 1;LOCK x OWNER ann;KEEPALIVE 600000 ann;PUBLISH news 1";
    for (lines, code) in [(not_done, 73), (done, 0)] {
        for line in lines.split(';') {
            let alone = quorate(&cluster, 1, &Vec::from_iter(line.split(' ')));
            assert!(alone.code == Some(code) && !alone.out.is_empty(), "{line}: {alone:?}");
            let piped = run(&mut quorate_command(&cluster, 1, &[]), &format!("{line}\nPING\n"));
            assert!(piped.code == Some(code) && piped.out.ends_with("PONG\n"), "{line}: {piped:?}");
        }
    }
    for line in ["SETNX new 1", "SET newer 1 NX GET", "UNLOCK x OWNER ann"] {
        assert_eq!(quorate(&cluster, 1, &Vec::from_iter(line.split(' '))).code, Some(0), "{line}");
    }
}

#[test]
fn a_transaction_exits_with_73_only_if_a_watched_key_has_changed() {
    let cluster = Cluster::start(1);
    for (input, code) in
        [("WATCH n\nSET n 1\nMULTI\nINCR n\nEXEC\n", 73), ("WATCH n\nMULTI\nSET n 0 NX\nINCR n\nEXEC\n", 0)]
    {
        assert_eq!(run(&mut quorate_command(&cluster, 1, &[]), input).code, Some(code), "{input}");
    }
    assert_eq!(cluster.client(1).ask("GET n"), "2");
}

#[test]
fn a_retry_of_all_jobs_fails_if_one_stays_dead() {
    let cluster = Cluster::start(1);
    let mut worker = cluster.client(1);
    let id = worker.ask("PUB jobs work");
    worker.ask_all(&format!("FETCH jobs\nNACK jobs {id} DEAD\nFETCH jobs.dlq LEASE 600000"));
    let output = quorate(&cluster, 1, &["job", "retry", "jobs", "--all", "--state", "dead", "--yes"]);
    assert!(output.code == Some(1) && output.err.contains("1 job cannot be retried"), "{output:?}");
}
