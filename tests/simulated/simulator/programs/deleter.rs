//! Stores and deletes data in many ways, under similar names in several databases, topics and
//! groups.
//!
//! It examines no reply. `check/deletions` finds out whether a command has taken too much.

use crate::parts::programs::{Host, Stop};
use crate::replies::{elements, field, number};

/// In all lines, `$` stands for one of a few names, `#` for a number, and `%` for a group.
/// Commands that are joined by `|` follow each other.
const KEYS: &[&str] = &[
    "SET $ #",
    "SET $ #",
    "SET $ # NX",
    "SET $ # PX #0",
    "MSET $ # $ #",
    "MSETNX $ # $ #",
    "HSET $ f# # f# #",
    "HSET $ f1 # f2 #",
    "HDEL $ f#",
    "DEL $",
    "GETDEL $",
    "DELEX $ IFEQ #",
    "PEXPIRE $ 0",
    "PEXPIRE $ #0",
    "RENAME $ $",
    "RENAMENX $ $",
    "COPY {d}a {d}ab",
    "COPY {d}ab {d}a REPLACE",
    "FLUSHDB",
    "DEL $;RENAME $ $;INCR $;STRICT",
];
const LOCKS: &[&str] = &[
    "LOCK $ SHARED",
    "LOCK $ SHARED OWNER d# TTL #00",
    "LOCK $ SHARED OWNER d# TTL 3000",
    "UNLOCK $",
    "UNLOCK $ OWNER d#",
    "LOCKFORCE $",
];
const PUBLICATIONS: &[&str] = &[
    "PUB $ m# HEADER h #",
    "PUB $ m# TTL #0",
    "PUB $ m# ID i#",
    "PUB $ m# UNIQUE u# TTL #00",
    "PUB $ m# KEY k DELAY #0",
    "QSET {d}a DEDUP #0|PUB {d}a m# NAME i#",
    "QSET {d}a HISTORY # #000|PUB {d}a m# TTL #0",
    "QSET {d}ab HISTORY #0 #00|PUB {d}ab m# NAME n#",
];
const TOPICS: &[&str] = &[
    "GROUPADD $ %",
    "GROUPADD $ % FROM START",
    "GROUPDEL $ %",
    "PURGE $",
    "QDEL $",
    "QDEL $.dlq",
    "REDRIVE $.dlq",
    "QSET $ DEDUP 1000",
    "QSET $ MAXDELIVER #",
    "QSET $ MAXLEASED #0",
    "/2 MOVE $ 4",
    "QSET $ ONEXPIRY DEAD",
    "QSET $ ONEXPIRY DROP",
    "QSET $.dlq DEADTTL #00",
    "QSET $ HISTORY OFF",
    "QSET $.dlq HISTORY #0 #000",
    "PUB idle m|QSET idle LEASE #000|PURGE idle",
];
/// Here, `@` stands for the ID of a fetched message, `^` for its delivery, and `*` for a long text.
const ANSWERS: &[&str] = &[
    "ACK $ @ GROUP %",
    "NACK $ @ GROUP % REASON #*",
    "NACK $ @ GROUP % DEAD",
    "QREMOVE $ @",
    "QREMOVE $ @ FORGET",
    "ACK $ @ GROUP %;RENAME {d}absent $;STRICT",
    "QRETRY $ @",
    "PUB $ c PARENT $ ^ open|QREMOVE $ @ CHILDREN",
    "QSET $ ONEXPIRY DEAD|PUB $ c TTL 1 PARENT $ ^ dead|QINFO $|QREMOVE $ @ CHILDREN",
    "PUB $ c TTL 1 PARENT $ ^ failed|NACK $ @ DEAD|QRETRY $ @ CHILDREN",
];
const NAMES: &[&str] = &["{d}a", "{d}ab"];
const GROUPS: &[&str] = &["default", "defaults"];
const COMMANDS: usize = 40;

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let (mut client, mut successes) = (host.connect()?, 0);
    for _ in 0..COMMANDS {
        let line = match host.random_below(10) {
            0..=2 => format!("/{} {}", host.pick(&[2, 4]), host.pick(KEYS)),
            3 | 4 => host.pick(LOCKS).to_owned(),
            5 | 6 => host.pick(PUBLICATIONS).to_owned(),
            7 => host.pick(TOPICS).to_owned(),
            _ => {
                let (topic, group) = (host.pick(NAMES), host.pick(GROUPS));
                let fetched = client.ask(&format!("FETCH {topic} GROUP {group} FULL LEASE 200")).await;
                let Some(job) = fetched.iter().flat_map(elements).next() else { continue };
                let id = number(field(job, "id")).to_string();
                let line = host.pick(ANSWERS).replace('$', topic).replace('%', group).replace('@', &id);
                line.replace('^', &format!("{id}@{}", number(field(job, "attempt"))))
            }
        };
        for command in fill(&host, &line).split('|') {
            successes += usize::from(client.ask(command).await.is_ok());
        }
    }
    if successes > 0 { Ok(()) } else { Err(Stop::Fault) }
}

fn fill(host: &Host, line: &str) -> String {
    let parts = line.chars().map(|letter| match letter {
        '$' => host.pick(NAMES).to_owned(),
        '%' => host.pick(GROUPS).to_owned(),
        '#' => (1 + host.random_below(3)).to_string(),
        '*' => "long".repeat(50),
        _ => letter.to_string(),
    });
    parts.collect()
}
