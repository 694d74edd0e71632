//! The categories of commands, and the commands that a rule of ACL SETUSER covers.
//!
//! Invariant: only the commands in `CONNECTION` and `TRANSACTION` need no rule. So a new command is
//! forbidden to each user whose rules do not cover it.

use bytes::Bytes;

use super::argument_reader::failure;
use super::redis_names;
use super::table::{Family, Flags, Spec, TABLE};
use crate::acl::{ALL_COMMANDS, CONNECTION, CommandRule, TRANSACTION, UserRule};
use crate::reply::{Code, Failure};

/// A rule that names the second command also covers the first. Programs send the first by
/// themselves, also for users whose rules are older than it.
const COVERED_BY: [(&str, &str); 2] = [("QSERVE", "FETCH"), ("QWORKERS", "QLEASES")];
/// The categories that have commands, without `@`.
pub const CATEGORIES: &[&str] = &[
    "all",
    "read",
    "write",
    "keyspace",
    "string",
    "lock",
    "queue",
    "pubsub",
    "scripting",
    "transaction",
    "connection",
    "admin",
    "dangerous",
    "bitmap",
    "fast",
    "slow",
    "hash",
];

/// All categories that a rule may name.
pub fn category_names() -> impl Iterator<Item = &'static str> {
    CATEGORIES.iter().copied().chain(redis_names::EMPTY_CATEGORIES.split(' '))
}

/// No rule forbids these. Clients need them to connect, and to find their node.
const ALWAYS: &[&str] =
    &["AUTH", "CANCEL", "HELLO", "HELP", "QUIT", "READY", "RESET", "ROLE", "SENTINEL", "SESSION", "STRICT"];
const BITMAP: &[&str] = &["BITCOUNT", "GETBIT", "SETBIT"];
/// These commands on keys work on any type in Redis. All others are in `string`.
const KEYSPACE: &[&str] = &[
    "CACHEINFO",
    "COPY",
    "DBSIZE",
    "DEL",
    "EXISTS",
    "EXPIRE",
    "EXPIREAT",
    "EXPIRETIME",
    "FLUSHALL",
    "FLUSHDB",
    "GETPREFIX",
    "KEYS",
    "MEMORY",
    "MOVE",
    "OBJECT",
    "PERSIST",
    "PEXPIRE",
    "PEXPIREAT",
    "PEXPIRETIME",
    "PTTL",
    "RENAME",
    "RENAMENX",
    "SCAN",
    "TOUCH",
    "TTL",
    "TYPE",
    "UNLINK",
];
/// With their subcommands, except those in `CONNECTION`. They are also `dangerous`.
const ADMIN: &[&str] = &["ACL", "CLIENT", "CONFIG", "MEMBER", "SLOWLOG", "SNAPSHOT", "SCRIPT|FLUSH"];
const DANGEROUS: &[&str] = &["FLUSHALL", "FLUSHDB", "INFO", "KEYS", "LOCKFORCE"];

/// The subcommands that a rule may name.
const SUBCOMMANDS: &[(&str, &[&str])] = &[
    ("ACL", &["CAT", "DELUSER", "GENPASS", "GETUSER", "LIST", "LOG", "SETUSER", "USERS", "WHOAMI"]),
    (
        "CLIENT",
        &[
            "CACHING",
            "CAUSES",
            "GETNAME",
            "GETREDIR",
            "ID",
            "INFO",
            "KILL",
            "LEVEL",
            "LIST",
            "REMOVALS",
            "SETINFO",
            "SETNAME",
            "TRACKING",
            "TRACKINGINFO",
        ],
    ),
    ("COMMAND", &["COUNT", "DOCS", "INFO", "LIST"]),
    ("CONFIG", &["GET", "SET"]),
    ("MEMBER", &["ADD", "CANCEL", "DRAIN", "LEAD", "REMOVE", "SPREAD"]),
    ("MEMORY", &["USAGE"]),
    ("OBJECT", &["ENCODING"]),
    ("PUBSUB", &["CHANNELS", "NUMPAT", "NUMSUB", "SHARDCHANNELS", "SHARDNUMSUB"]),
    ("SCRIPT", &["EXISTS", "FLUSH", "LOAD"]),
    ("SELECT", &["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15"]),
    ("SLOWLOG", &["GET", "HELP", "LEN", "RESET"]),
    ("SNAPSHOT", &["LIST", "READ"]),
];

/// A command or a subcommand: the smallest unit that a user may or may not use.
#[derive(Debug, Clone, Copy)]
pub struct Verb {
    /// The command.
    pub spec: &'static Spec,
    /// The subcommand, in upper case. `None` stands for all other forms of the command.
    pub subcommand: Option<&'static str>,
}

impl Verb {
    /// All commands and subcommands.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().flat_map(Self::all_of)
    }

    /// The command itself, and then its subcommands.
    pub fn all_of(spec: &'static Spec) -> impl Iterator<Item = Self> {
        let listed = SUBCOMMANDS.iter().find(|(name, _)| *name == spec.name).map_or(&[][..], |row| row.1);
        [None]
            .into_iter()
            .chain(listed.iter().copied().map(Some))
            .map(move |subcommand| Self { spec, subcommand })
    }

    /// The verb of a request whose first argument is `argument`.
    #[must_use]
    pub fn of(spec: &'static Spec, argument: Option<&[u8]>) -> Self {
        let named = argument.and_then(|word| Self::all_of(spec).find(|verb| verb.is_subcommand(word)));
        named.unwrap_or(Self { spec, subcommand: None })
    }

    /// Returns true if `word` names the subcommand of this verb.
    #[must_use]
    pub fn is_subcommand(self, word: &[u8]) -> bool {
        self.subcommand.is_some_and(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// The name in rules: `get` or `client|list`.
    #[must_use]
    pub fn name(self) -> String {
        let name = self.spec.name;
        self.subcommand.map_or(name.to_owned(), |subcommand| format!("{name}|{subcommand}")).to_lowercase()
    }

    /// Returns true if a user with these rules may use it. The last rule about it decides.
    #[must_use]
    pub fn is_allowed_by(self, rules: &[CommandRule]) -> bool {
        let needs_no_rule = self.is_in("connection") || self.is_in("transaction");
        let decides = |rule: &&CommandRule| match rule.allows {
            true => self.is_covered_by(&rule.name),
            false => self.is_forbidden_with(&rule.name) && (!needs_no_rule || rule.restricts_connections()),
        };
        self.is_always_allowed() || rules.iter().rfind(decides).map_or(needs_no_rule, |rule| rule.allows)
    }

    fn is_always_allowed(self) -> bool {
        ALWAYS.contains(&self.spec.name) || (self.spec.name, self.subcommand) == ("CLIENT", Some("LEVEL"))
    }

    /// `-@category` must leave no way to do what it forbids in Redis, so it can cover more than
    /// `+@category`.
    fn is_forbidden_with(self, rule: &str) -> bool {
        self.is_covered_by(rule)
            || match rule {
                // GETPREFIX shows both names and values.
                "scan" | "get" | "@string" | "@fast" if self.spec.name == "GETPREFIX" => true,
                "@connection" => self.spec.name == "CLIENT",
                "@fast" => ["GETV", "HGETV"].contains(&self.spec.name),
                "@slow" => self.is_in("dangerous") || self.spec.name == "HGETV",
                _ => false,
            }
    }

    /// Returns true if a rule with this name (`CommandRule::name`) is about this verb.
    #[must_use]
    pub fn is_covered_by(self, rule: &str) -> bool {
        match rule.strip_prefix('@') {
            Some(category) => rule == ALL_COMMANDS || self.is_in(category),
            None => self.is_named_by(rule),
        }
    }

    fn is_named_by(self, name: &str) -> bool {
        match name.split_once('|') {
            Some((command, subcommand)) => {
                self.is_named_by(command) && self.is_subcommand(subcommand.as_bytes())
            }
            None => {
                let elder =
                    COVERED_BY.iter().find(|(own, _)| *own == self.spec.name).map(|(_, elder)| *elder);
                elder.into_iter().chain([self.spec.name]).any(|own| name.eq_ignore_ascii_case(own))
            }
        }
    }

    fn is_in(self, category: &str) -> bool {
        let Spec { family, flags, .. } = *self.spec;
        let is_listed = |names: &[&str]| names.iter().any(|name| self.is_named_by(name));
        // As in Redis, the commands of a script decide whether it reads or writes.
        let has_data = matches!(family, Family::Keys | Family::Hashes | Family::Locks | Family::Queues);
        match category {
            "read" => has_data && flags.has(Flags::READ),
            "write" => has_data && flags.has(Flags::WRITE),
            "keyspace" => is_listed(KEYSPACE),
            "string" => family == Family::Keys && !is_listed(KEYSPACE),
            "hash" => family == Family::Hashes,
            "lock" => family == Family::Locks,
            "queue" => family == Family::Queues,
            "pubsub" => family == Family::LiveMessages,
            "scripting" => family == Family::Scripts,
            "transaction" => is_listed(TRANSACTION),
            "connection" => is_listed(CONNECTION),
            "admin" => is_listed(ADMIN) && !is_listed(CONNECTION),
            "dangerous" => is_listed(DANGEROUS) || self.is_in("admin"),
            "bitmap" => is_listed(BITMAP),
            "fast" => redis_names::is_fast(self.spec.name),
            "slow" => redis_names::is_slow(self.spec.name),
            _ => false,
        }
    }
}

/// Refuses a rule of ACL SETUSER that has no effect here, unless Redis knows it. The error does not
/// show the rule, which may be a password without its `>`. `words` are the rules as sent.
pub(super) fn check_command_rules(rules: &[UserRule], words: &[Bytes]) -> Result<(), Failure> {
    for rule in rules {
        let UserRule::Commands(CommandRule { allows, name }) = rule else { continue };
        if redis_names::is_known(name) {
            continue;
        }
        let mut covered = Verb::all().filter(|verb| verb.is_covered_by(name)).peekable();
        let why = if covered.peek().is_none() {
            "unknown command or category; HELP COMMANDS lists the commands, and ACL CAT lists the categories"
        } else if !allows && covered.all(Verb::is_always_allowed) {
            "every user may use this command; leave this rule out"
        } else {
            continue;
        };
        let at =
            words.iter().position(|word| word.eq_ignore_ascii_case(rule.to_string().as_bytes())).unwrap_or(0);
        return Err(failure(Code::Err, format!("Error in ACL SETUSER modifier {}: {why}", at + 1)));
    }
    Ok(())
}
