//! The names that Redis accepts in a rule of ACL SETUSER, also for what Quorate lacks.
//!
//! `redis_commands.txt` has the replies to COMMAND LIST of Redis 7.0, Redis 8.8 and Valkey 9.1,
//! SENTINEL, STRALGO, and the commands of the modules that come with Redis 8.

use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The categories of Redis and its modules that have no command here.
pub(super) const EMPTY_CATEGORIES: &str = "array blocking bloom cms cuckoo geo hyperloglog json list search \
                                           set sortedset stream tdigest timeseries topk";

/// The commands of Quorate that Redis has in `@fast`. It has its other commands in `@slow`.
const FAST: &str = "APPEND AUTH DBSIZE DECR DECRBY DELEX DISCARD ECHO EXISTS EXPIRE EXPIREAT EXPIRETIME \
    GET GETBIT GETDEL GETEX GETSET HELLO INCR INCRBY INCRBYFLOAT MGET MULTI PERSIST \
    PEXPIRE PEXPIREAT PEXPIRETIME PING PTTL PUBLISH QUIT RENAMENX RESET ROLE SELECT SETNX \
    HDEL HEXISTS HGET HGETDEL HINCRBY HINCRBYFLOAT HLEN HMGET HMSET HSET HSETNX HSTRLEN MOVE \
    SPUBLISH STRLEN TIME TOUCH TTL TYPE UNLINK UNWATCH WATCH";

static COMMANDS: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("redis_commands.txt").split_ascii_whitespace().collect());

/// `name` is a `CommandRule::name`.
pub(super) fn is_known(name: &str) -> bool {
    if let Some(category) = name.strip_prefix('@') {
        return EMPTY_CATEGORIES.split(' ').any(|known| known == category);
    }
    // COMMAND LIST does not show what may follow these.
    match name.split_once('|') {
        Some(("select", database)) => {
            database.parse::<u16>().is_ok_and(|number| number.to_string() == database)
        }
        Some(("debug" | "sentinel", word)) => {
            (1..=32).contains(&word.len())
                && word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        }
        _ => COMMANDS.contains(name),
    }
}

pub(super) fn is_fast(command: &str) -> bool {
    FAST.split(' ').any(|name| name == command)
}

pub(super) fn is_slow(command: &str) -> bool {
    !is_fast(command) && is_known(&command.to_ascii_lowercase())
}
