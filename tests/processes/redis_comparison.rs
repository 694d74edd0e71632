//! Sends the same commands to Quorate and to a real redis-server, and compares the replies.
//!
//! The commands are random, but the seed is fixed, so every run sends the same ones. An error of
//! Quorate must begin with the error text of Redis, and may add advice for the user.
//!
//! If redis-server is not installed, the test is skipped, or fails if `CI` is set.

use quorate_harness::Cluster;
use quorate_harness::external_programs::RedisServer;
use quorate_harness::resp::{RespClient, Value};

/// Returns true if a reply of Quorate is compatible with the reply of Redis to the same command.
fn matches(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Error(ours), Value::Error(theirs)) => ours.starts_with(theirs.trim_end()),
        (Value::Array(ours), Value::Array(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(ours, theirs)| matches(ours, theirs))
        }
        // The servers get a relative TTL at different moments, which may round to different
        // seconds.
        (ours, theirs) => match (unix_time(ours), unix_time(theirs)) {
            (Some(ours), Some(theirs)) => ours.abs_diff(theirs) <= 1,
            _ => ours == theirs,
        },
    }
}

/// Returns the number in a reply if it is a Unix time of the coming days.
fn unix_time(reply: &Value) -> Option<u64> {
    let Value::Int(time) = reply else { return None };
    let now = quorate_server::os::clock::wall().0;
    u64::try_from(*time).ok().filter(|time| (now..now + 1_000_000).contains(time))
}

/// Generates random commands. The number is the state of the random number generator.
struct Generator(u64);

impl Generator {
    fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from((self.0 >> 33) % n as u64).expect("below n")
    }

    fn choose<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.below(all.len())]
    }

    /// Chooses a template, and replaces its placeholders by random values:
    ///
    /// - `K` a key, `F` a field, `D` a database, `V` a value, `N` a number, `P` an offset
    /// - `T` a time to live in seconds, `M` in milliseconds, `A` a Unix time
    /// - `O` conditions of EXPIREAT
    /// - `R` conditions of EXPIRE and PEXPIRE, without those that compare expiry times, because
    ///   these times may differ by some milliseconds between the servers
    /// - `S` options of SET
    fn command(&mut self, templates: &[&str]) -> Vec<String> {
        let mut words = Vec::new();
        for word in self.choose(templates).split(' ') {
            let value = match word {
                "K" => self.choose(&["{t}a", "{t}b", "{t}c", "{t}d"]),
                "V" => {
                    self.choose(&["", "x", "hello world", "10", "-3", "007", "1.5", "9223372036854775807"])
                }
                "N" => self.choose(&[
                    "0",
                    "1",
                    "-1",
                    "3",
                    "-4",
                    "25",
                    "x",
                    "9223372036854775807",
                    "-9223372036854775808",
                ]),
                "F" => self.choose(&["", "f", "fg", "g"]),
                "D" => self.choose(&["0", "1", "15"]),
                "P" => self.choose(&["0", "1", "5", "17", "-1", "x"]),
                "T" => self.choose(&["1000", "2000", "5000", "0", "-1", "x", "9223372036854775807"]),
                "M" => self.choose(&["1000000", "2000000", "0", "-1", "x"]),
                "A" => self.choose(&["4000000000", "4100000000", "1000", "0", "-5", "x"]),
                "O" => self.choose(&["", "NX", "XX", "GT", "LT", "XX GT", "XX LT", "NX XX", "GT LT", "WHAT"]),
                "R" => self.choose(&["", "NX", "XX", "NX XX", "GT LT", "WHAT"]),
                "S" => self.choose(&[
                    "",
                    "NX",
                    "XX",
                    "EX 1000",
                    "EXAT 4000000000",
                    "KEEPTTL",
                    "GET",
                    "XX GET",
                    "NX XX",
                    "EX 0",
                    "EX 1 KEEPTTL",
                ]),
                word => word,
            };
            if matches!(word, "O" | "R" | "S") {
                words.extend(value.split(' ').filter(|word| !word.is_empty()).map(str::to_owned));
            } else {
                words.push(value.to_owned());
            }
        }
        words
    }
}

const COMMANDS: &[&str] = &[
    "GET K",
    "SET K V S",
    "SET K V",
    "SETNX K V",
    "SETEX K T V",
    "GETSET K V",
    "GETDEL K",
    "GETEX K",
    "GETEX K EX 3000",
    "GETEX K PERSIST",
    "GETEX K EXAT 4000000000",
    "MGET K K K",
    "MSET K V K V",
    "MSETNX K V K V",
    "APPEND K V",
    "STRLEN K",
    "GETRANGE K N N",
    "SUBSTR K N N",
    "SETRANGE K P V",
    "INCR K",
    "DECR K",
    "INCRBY K N",
    "DECRBY K N",
    "SETBIT K P N",
    "GETBIT K P",
    "BITCOUNT K",
    "BITCOUNT K 1 9",
    "BITCOUNT K -5 -2",
    "BITCOUNT K 3 20 BIT",
    "BITCOUNT K -20 -3 BIT",
    "RENAME K K",
    "RENAMENX K K",
    "COPY K K",
    "COPY K K REPLACE",
    "EXPIRE K T R",
    "PEXPIRE K M R",
    "EXPIREAT K A O",
    "EXPIRETIME K",
    "TTL K",
    "PERSIST K",
    "TYPE K",
    "EXISTS K K",
    "TOUCH K K",
    "DEL K",
    "UNLINK K K",
    "GET",
    "MSET K",
    "NONSENSE K",
    "SET K V EX",
    "SETEX K T",
];

/// Commands for transactions. All their arguments are valid, because the two servers differ for
/// invalid ones: Quorate rejects such a command at once and aborts the transaction, but Redis
/// detects some errors only during EXEC. A command may still fail during EXEC, for example INCR of
/// a text.
const QUEUED: &[&str] = &[
    "PING",
    "PING K",
    "ECHO V",
    "SELECT 0",
    "GET K",
    "SET K V",
    "SET K V NX",
    "SETEX K 1000 V",
    "GETDEL K",
    "GETEX K EX 1000",
    "MGET K K K",
    "MSET K V K V",
    "MSETNX K V K V",
    "APPEND K V",
    "GETRANGE K 1 3",
    "SETRANGE K 2 V",
    "INCR K",
    "DECRBY K 7",
    "SETBIT K 9 1",
    "RENAME K K",
    "RENAMENX K K",
    "EXPIRE K 1000 XX",
    "EXPIREAT K 4200000000 GT",
    "EXPIREAT K 1000",
    "EXPIRETIME K",
    "TTL K",
    "PERSIST K",
    "TYPE K",
    "EXISTS K K",
    "DEL K",
];

/// Valid commands on hashes and databases, which also run in transactions and scripts.
const HASHES: &[&str] = &[
    "HSET K F V",
    "HSET K F V F V F V",
    "HMSET K F V F V",
    "HSETNX K F V",
    "HGET K F",
    "HMGET K F F F",
    "HGETALL K",
    "HKEYS K",
    "HVALS K",
    "HLEN K",
    "HEXISTS K F",
    "HSTRLEN K F",
    "HDEL K F",
    "HDEL K F F F",
    "HINCRBY K F 7",
    "HINCRBYFLOAT K float 0.25",
    "HSCAN K 0",
    "HSCAN K 0 MATCH f* COUNT 1",
    "HRANDFIELD K 0",
    "HRANDFIELD K 9 WITHVALUES",
    "SELECT D",
];

const OTHER_COMMANDS: &[&str] =
    &["DBSIZE", "FLUSHDB", "FLUSHALL ASYNC", "EXEC", "DISCARD", "UNWATCH", "SCAN x"];

/// A connection to Quorate and a connection to Redis. Both get the same commands.
struct Both {
    ours: RespClient,
    theirs: RespClient,
    /// All commands so far, for the message of a failed test.
    sent: Vec<String>,
}

impl Both {
    fn connect(cluster: &Cluster, redis: &RedisServer) -> Self {
        Self { ours: cluster.resp_client(1), theirs: RespClient::new(redis.address), sent: Vec::new() }
    }

    fn ask(&mut self, words: &[String]) {
        self.sent.push(words.join(" "));
        let (ours, theirs) = (self.ours.ask(words), self.theirs.ask(words));
        let last = self.sent.len().saturating_sub(12);
        assert!(matches(&ours, &theirs), "{:#?}\nours: {ours}\nredis: {theirs}", &self.sent[last..]);
    }

    fn line(&mut self, line: &str) {
        self.ask(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    }
}

#[test]
fn random_commands_get_the_same_replies_as_from_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1);
    let both = || Both::connect(&cluster, &redis);
    let (mut one, mut other) = (both(), both());
    let mut generator = Generator(7);
    for _ in 0..1200 {
        match generator.below(20) {
            0 => one.ask(&generator.command(OTHER_COMMANDS)),
            1 | 2 => {
                one.ask(&generator.command(&["WATCH K", "WATCH K K", "UNWATCH"]));
                if generator.below(2) == 0 {
                    other.ask(&generator.command(COMMANDS));
                }
                one.line("MULTI");
                (0..generator.below(5)).for_each(|_| one.ask(&generator.command(QUEUED)));
                if generator.below(8) == 0 {
                    one.ask(&generator.command(&["GET", "NONSENSE K", "MULTI", "WATCH K"]));
                }
                one.ask(&generator.command(&["EXEC", "EXEC", "EXEC", "DISCARD"]));
            }
            _ => one.ask(&generator.command(COMMANDS)),
        }
    }
    one.line("DISCARD");
    // Redis rounds large numbers. So these commands use small ones.
    one.line("SET f 10.50");
    for by in ["0.1", "-5", "2.5e0", "x"] {
        one.line(&format!("INCRBYFLOAT f {by}"));
    }
    (0..40).for_each(|n| one.line(&format!("SET key:{n} {n}")));
    let mut scan = |pattern: &str| {
        [&mut one.ours, &mut one.theirs].map(|talk| {
            let (mut cursor, mut names) = ("0".to_owned(), Vec::new());
            loop {
                let Value::Array(page) = talk.ask(["SCAN", &cursor, "MATCH", pattern, "COUNT", "5"]) else {
                    panic!("the reply to SCAN is not a list")
                };
                let [next @ Value::Bulk(_), Value::Array(shown)] = &page[..] else { panic!("{page:?}") };
                names.extend(shown.iter().map(|name| format!("{name:?}")));
                cursor = next.text();
                if cursor == "0" {
                    names.sort();
                    names.dedup();
                    return names;
                }
            }
        })
    };
    for pattern in ["*", "key:?", "key:[1-3]*", "key:[^1-3]*", "k*:*9", "\\k*1", "nothing"] {
        let [ours, theirs] = scan(pattern);
        assert_eq!(ours, theirs, "{pattern}");
        assert_eq!(ours.is_empty(), pattern == "nothing");
    }
}

#[test]
fn hashes_and_databases_behave_as_in_redis() {
    const DOUBTFUL: &[&str] = &[
        "HINCRBY K F N",
        "HSET K F",
        "HSET K F V F",
        "HSET K float x",
        "HRANDFIELD K x",
        "MOVE K D",
        "MOVE K 16",
        "COPY K K DB D",
        "COPY K K DB D REPLACE",
        "DBSIZE",
        "KEYS *a",
    ];
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1);
    let (mut both, mut generator) = (Both::connect(&cluster, &redis), Generator(3));
    for turn in 0..4000 {
        match generator.below(40) {
            _ if turn == 2000 => _ = [&mut both.ours, &mut both.theirs].map(|talk| talk.ask(["HELLO", "3"])),
            0 => both.ask(&generator.command(OTHER_COMMANDS)),
            1..4 => {
                both.line("MULTI");
                [HASHES, HASHES, QUEUED, HASHES].iter().for_each(|all| both.ask(&generator.command(all)));
                both.ask(&generator.command(&["EXEC", "EXEC", "DISCARD"]));
            }
            4..8 => {
                let calls =
                    [HASHES; 3].map(|all| format!("redis.pcall('{}')", generator.command(all).join("','")));
                both.line(&format!("EVAL return{{{}}} 1 {{t}}a", calls.join(",")));
            }
            8..12 => both.ask(&generator.command(DOUBTFUL)),
            12..20 => both.ask(&generator.command(COMMANDS)),
            _ => both.ask(&generator.command(HASHES)),
        }
    }
}

/// Redis rounds to the `long double` of its processor, and Quorate to that of x86-64.
#[cfg(target_arch = "x86_64")]
#[test]
fn incrbyfloat_reads_and_rounds_large_and_small_numbers_as_redis_does() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1);
    let mut both = Both::connect(&cluster, &redis);
    let special = "1e20 -1E+20 1e30 1.5e300 1e4932 1.18973149535723176502e4932 1.2e4932 1e99999999999 0e99999999999 \
                   6e-18 5e-18 -4e-18 1e-400 1e-4950 1e-4951 1e-5000 0.000003814697265625 0x10 -0X1.8p1 0x.8 0x1p-16445 \
                   0x1p-16446 0x1p16384 0x 0x1p inf -Infinity infin nan 1e 1e+ e5 . -.5 +7. --1 1_0 1e2.5 -0";
    for number in special.split(' ') {
        both.line("DEL f");
        (0..2).for_each(|_| both.line(&format!("INCRBYFLOAT f {number}")));
        both.line(&format!("SET f {number}"));
        ["1", "x"].iter().for_each(|by| both.line(&format!("INCRBYFLOAT f {by}")));
    }
    let mut generator = Generator(11);
    for _ in 0..150 {
        let scale = generator.choose(&["-19", "-12", "-3", "20", "21", "25", "300", "4000"]);
        let mut number = || {
            let [whole, fraction] = [9, 1 << 30].map(|limit| 1 + generator.below(limit));
            format!("{}{whole}.{fraction:010}123456789e{scale}", generator.choose(&["", "-"]))
        };
        both.line(&format!("SET f {}", number()));
        both.line(&format!("INCRBYFLOAT f {}", number()));
    }
}
