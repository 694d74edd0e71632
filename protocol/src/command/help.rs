//! The replies to HELP: one screen for a newcomer, a screen for each topic, and the entry of each
//! command.
//!
//! Invariant, checked by a test: the overview and each topic fit a terminal of 24 lines of 80
//! columns, together with the typed line.

use super::argument_reader::failure;
use super::docs::wrap;
use super::table::{Family, Spec, TABLE, find};
use crate::reply::{Code, Failure, Reply};

const COLUMNS: usize = 79;

const OVERVIEW: &str = "\
Quorate has locks, queues, and keys with a cache. Any node serves any command.

LOCK db                     takes a lock; returns its fencing token, or (nil)
LOCK db SHARED WAIT 30s     shares it with other readers; waits up to 30 s
UNLOCK db                   releases it; so does the end of this connection

PUB jobs 'send mail'        stores a message in a queue; returns its ID
FETCH jobs                  takes the next message: its ID, attempt and body
SUB jobs                    takes each message as it arrives
ACK jobs ID                 removes it; otherwise it returns after 30 s

SET price 10                writes a key on a majority of the nodes
GET price                   reads it, from the cache of this node if possible
CACHEINFO price             shows its MESI state, and which nodes cache it

HELP LOCK                   explains one command
HELP COMMANDS               lists all commands
HELP locks                  or deadlock, queues, messages, keys, cache,
                            hashes, scripts, cluster, connection, typing
QUIT                        closes this connection";

/// A screen of text. It ends with the commands of its family, if it has one.
struct Topic {
    /// Each name also matches with an S at its end.
    names: &'static [&'static str],
    family: Option<Family>,
    text: &'static str,
}

const TOPICS: [Topic; 11] = [
    Topic {
        names: &["locks"],
        family: Some(Family::Locks),
        text: "\
LOCK db                     an exclusive lock; returns its token, or (nil)
LOCK db SHARED              many readers can hold it, but then no writer
LOCK db WAIT 30s            waits in line; HELP DEADLOCK shows a cycle
LOCKINFO db                 shows who holds it, and who waits
UNLOCK db                   releases it; so does the end of this connection
LOCK db OWNER ann TTL 60s   outlives the connection, until its lease ends
RENEW db OWNER ann          begins that lease again
UNLOCK db OWNER ann         releases it, from any connection",
    },
    Topic {
        names: &["deadlock"],
        family: None,
        text: "\
A LOCK that would close a cycle of waiting owners gets the error -DEADLOCK,
which names the cycle. To see it, open two connections, and type in this order:

first connection            second connection
LOCK {x}a
                            LOCK {x}b
LOCK {x}b WAIT 5m
                            LOCK {x}a WAIT 5m   gets -DEADLOCK
                            UNLOCK {x}b         now the first one gets it

With several shards, a cycle is found only among locks with the same {tag}.
LOCKWAITS shows who waits for whom. A holder with a lease, as after
LOCK a TTL 10s, loses its lock at the end of the lease. In both cases, the
leader logs DEADLOCK DETECTED.",
    },
    Topic {
        names: &["queue"],
        family: Some(Family::Queues),
        text: r#"PUB jobs '{"order": 7}'     stores a message; returns its ID
PUB jobs hello DELAY 10s    stores it now, and delivers it later
FETCH jobs                  takes the next message: its ID, attempt and body
FETCH jobs BLOCK 60s        waits for one
SUB jobs                    takes each one as it arrives, until UNSUB jobs
ACK jobs ID                 removes a message that you have handled
NACK jobs ID                gives it back
QINFO jobs                  counts the messages

Each message goes to one consumer. Without ACK, it is delivered again after
30 s, or when the consumer's connection ends."#,
    },
    Topic {
        names: &["message"],
        family: Some(Family::LiveMessages),
        text: "\
SUBSCRIBE news              prints each message of the channel from now on
PUBLISH news hello          sends one to all present subscribers

These live messages are not stored. PUB stores a message: see HELP QUEUES.",
    },
    Topic {
        names: &["keys"],
        family: Some(Family::Keys),
        text: "\
SET price 10                writes a key; with EX 60, it expires after 60 s
GET price                   reads it; see also HELP CACHE
INCR visits                 adds 1
DEL price                   deletes a key
GETPREFIX pr                lists the keys with this prefix, and their values
RATELIMIT ann 100 1m        allows 100 calls in a minute; first returns 1 or 0",
    },
    Topic {
        names: &["cache", "mesi"],
        family: None,
        text: "\
Each node caches the keys that its clients read, and never returns an old value.
CACHEINFO price shows the key's state on this node, and all nodes with a copy.

I  invalid     this node has no copy
E  exclusive   it has the only copy
S  shared      other nodes may have copies too
M  modified    it had a copy, and has written the key, so it has the only copy

Connect to two nodes. Type these lines, and CACHEINFO price after each:

first node      second node     the states of both
SET price 10                    I  I   only a read brings a key into a cache
GET price                       E  I
                GET price       S  S
SET price 12                    M  I
                GET price       S  S
                SET price 14    I  M

Also in state M, the value is on a majority of the disks. A node drops its
copies two minutes after its last read.",
    },
    Topic {
        names: &["hash", "hashes"],
        family: Some(Family::Hashes),
        text: "\
HSET user:7 name Ann        writes a field of a hash
HGET user:7 name            reads it
HGETALL user:7              reads all fields",
    },
    Topic {
        names: &["scripts", "lua"],
        family: Some(Family::Scripts),
        text: r#"EVAL "return redis.call('INCR', KEYS[1])" 1 visits

runs a Lua script atomically. The number says how many of the words are keys."#,
    },
    Topic {
        names: &["cluster"],
        family: Some(Family::Cluster),
        text: "\
LEADER                      names the leader and its address
MEMBERS                     lists the nodes
STATUS                      describes this node",
    },
    Topic {
        names: &["connection"],
        family: Some(Family::Connection),
        text: "\
AUTH user password          logs in
SELECT 1                    chooses the database for keys
MULTI                       collects commands, which EXEC runs as a transaction",
    },
    Topic {
        names: &["typing", "quote"],
        family: None,
        text: r#"A command is one line. Its name and its options may be in lower case.

SET greeting 'hi there'     quotes keep a value with spaces together
PUB jobs '{"order": 7}'     single quotes suit JSON
SET poem "one\ntwo"         double quotes know \n \r \t \\ \" and \xHH
LOCK db TTL 10s             a time has the unit ms, s, m, h or d
SET code 1234 EX 60         commands of Redis take plain numbers, as in Redis

Without a unit, a time is in milliseconds, and must be 0, or 1000 or more."#,
    },
];

/// Verbs that people try, and what to type instead.
const OTHER_VERBS: [(&str, &str); 5] = [
    ("ACQUIRE", "use LOCK name, or LOCK name SHARED; see HELP LOCKS"),
    ("RELEASE", "use UNLOCK name; see HELP LOCKS"),
    ("CONSUME", "use FETCH topic or SUB topic, and then ACK; see HELP QUEUES"),
    ("READ", "use GET key; see HELP CACHE"),
    ("WRITE", "use SET key value; see HELP CACHE"),
];

/// Says what to type instead of a word that is no command.
pub(super) fn instead_of(verb: &[u8]) -> Option<&'static str> {
    OTHER_VERBS.iter().find(|(name, _)| verb.eq_ignore_ascii_case(name.as_bytes())).map(|(_, advice)| *advice)
}

/// The reply to HELP: an array of lines. On a connection that `is_typed`, a screen is one text,
/// because the elements of an array would be numbered.
///
/// # Errors
/// When `subject` is neither a command nor a topic.
pub fn help(subject: Option<&[u8]>, is_typed: bool) -> Result<Reply, Failure> {
    let lines = |text: &str| Reply::Array(text.lines().map(Reply::text).collect());
    let screen = match subject.map(|subject| (subject, find(subject), topic(subject))) {
        None => OVERVIEW.to_owned(),
        Some((_, Some(spec), None)) => return Ok(lines(&entry(spec))),
        Some((_, None, Some(topic))) => topic,
        // The topic comes last, so that it stays on the screen.
        Some((_, Some(spec), Some(topic))) => format!("{}\n\n{topic}", entry(spec)),
        Some((subject, None, None)) => {
            let advice =
                instead_of(subject).unwrap_or("HELP names the topics, and HELP COMMANDS the commands");
            return Err(failure(Code::Err, format!("unknown command or topic; {advice}")));
        }
    };
    Ok(if is_typed { Reply::text(screen.replace('\n', "\r\n")) } else { lines(&screen) })
}

fn entry(spec: &Spec) -> String {
    format!(
        "{}\n{}\nreply: {}\nsafe to send again: {}",
        spec.syntax,
        spec.summary,
        spec.reply,
        spec.resend.text()
    )
}

fn topic(subject: &[u8]) -> Option<String> {
    let subject = subject.to_ascii_lowercase();
    let is_meant =
        |name: &&str| subject.strip_prefix(name.as_bytes()).is_some_and(|end| matches!(end, b"" | b"s"));
    if subject == b"commands" || subject == b"all" {
        let families: Vec<String> =
            TOPICS.iter().filter_map(|topic| topic.family).map(command_names).collect();
        return Some(families.join("\n"));
    }
    let Topic { family, text, .. } = TOPICS.iter().find(|topic| topic.names.iter().any(is_meant))?;
    Some(family.map_or_else(|| (*text).to_owned(), |family| format!("{text}\n\n{}", command_names(family))))
}

fn command_names(family: Family) -> String {
    let names: Vec<&str> = TABLE.iter().filter(|spec| spec.family == family).map(|spec| spec.name).collect();
    wrap(&format!("{}: {}", family.title(), names.join(" ")), COLUMNS).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::{check_typed, parse};
    use crate::line::words;

    fn screens() -> impl Iterator<Item = String> {
        let topics = TOPICS.iter().map(|it| topic(it.names[0].as_bytes()).expect("the topic has this name"));
        topics.chain([OVERVIEW.to_owned()])
    }

    #[test]
    fn each_screen_fits_a_terminal() {
        for screen in screens() {
            assert!(screen.lines().count() < 23, "{screen}");
            assert_eq!(screen.lines().find(|line| line.len() > 80), None);
        }
    }

    #[test]
    fn each_command_is_listed_and_each_topic_is_named() {
        let all = topic(b"COMMANDS").expect("the list exists");
        assert!(TABLE.iter().all(|spec| all.split_whitespace().any(|name| name == spec.name)), "{all}");
        assert!(TOPICS.iter().all(|topic| OVERVIEW.contains(topic.names[0])));
    }

    #[test]
    fn each_example_can_be_typed() {
        let mut count = 0;
        for screen in screens() {
            for (example, _) in screen.lines().filter_map(|line| line.trim_start().split_once("  ")) {
                let args: Vec<Bytes> = words(example.replace(" ID", " 7").as_bytes()).expect("valid quotes");
                let Some(spec) = find(&args[0]) else { continue };
                assert_eq!(parse(&args).and_then(|_| check_typed(spec, &args[1..])), Ok(()), "{example}");
                count += 1;
            }
        }
        assert!(count > 50, "only {count} examples were found");
    }
}
