//! A user as shard 0 stores it, and the rules of ACL SETUSER that change it.
//!
//! Invariant: `User::apply` is part of the replicated state, so it must not depend on the commands
//! that a release knows. Rules about commands are therefore stored by name. Each node evaluates
//! them for itself (`rights.rs`), and a category also covers the commands of later releases.

use core::fmt;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::limits::{USER_COMMAND_RULES_MAX, USER_PASSWORDS_MAX, USER_PATTERNS_MAX};
use crate::reply::{Code, Failure};
use crate::wire::{Malformed, Wire};
use crate::{wire_enum, wire_struct};

/// The user who logs in with a password that is derived from the secret. It is in no log.
pub const ROOT: &str = "root";
/// The user of an AUTH without a name.
pub const DEFAULT_USER: &str = "default";
/// The name of a `CommandRule` that covers every command.
pub const ALL_COMMANDS: &str = "@all";

/// The commands of `@connection` and `@transaction` need no rule. They concern only the own
/// connection, and client libraries send them without being asked.
pub(crate) const CONNECTION: &[&str] = &[
    "AUTH",
    "CANCEL",
    "COMMAND",
    "ECHO",
    "HELLO",
    "HELP",
    "PING",
    "QUIT",
    "READY",
    "RESET",
    "SELECT",
    "SESSION",
    "TIME",
    "ACL|CAT",
    "ACL|GENPASS",
    "ACL|WHOAMI",
    "CLIENT|CACHING",
    "CLIENT|CAUSES",
    "CLIENT|GETNAME",
    "CLIENT|GETREDIR",
    "CLIENT|ID",
    "CLIENT|INFO",
    "CLIENT|LEVEL",
    "CLIENT|REMOVALS",
    "CLIENT|SETINFO",
    "CLIENT|SETNAME",
    "CLIENT|TRACKING",
    "CLIENT|TRACKINGINFO",
    "SLOWLOG|HELP",
];
pub(crate) const TRANSACTION: &[&str] = &["DISCARD", "EXEC", "MULTI", "STRICT", "UNWATCH", "WATCH"];

/// The SHA-256 of a password. A comparison takes constant time, and `Debug` shows nothing.
#[derive(Clone, Copy)]
pub struct PasswordHash(pub [u8; 32]);

impl PasswordHash {
    /// Hashes a password.
    #[must_use]
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    /// Reads 64 hexadecimal digits.
    #[must_use]
    pub fn from_hex(text: &[u8]) -> Option<Self> {
        let (pairs, []) = text.as_chunks::<2>() else { return None };
        let digit = |byte: u8| u8::try_from(char::from(byte).to_digit(16)?).ok();
        let bytes: Option<Vec<u8>> = pairs.iter().map(|&[a, b]| Some(16 * digit(a)? + digit(b)?)).collect();
        bytes?.try_into().ok().map(Self)
    }

    /// Returns 64 hexadecimal digits.
    #[must_use]
    pub fn to_hex(self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for PasswordHash {}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

impl Wire for PasswordHash {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let hash = *input.first_chunk().ok_or(Malformed("password hash cut short"))?;
        bytes::Buf::advance(input, size_of::<Self>());
        Ok(Self(hash))
    }
}

wire_struct! {
    /// One name, or all names with a prefix.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct NamePattern {
        /// The name or the prefix, without `*`. It has no special character of a glob pattern.
        pub text: String,
        /// True for `prefix*`.
        pub is_prefix: bool,
    }
}

impl NamePattern {
    /// Returns true if the pattern covers `text` or, with `is_prefix`, all names that begin so.
    #[must_use]
    pub fn covers(&self, text: &[u8], is_prefix: bool) -> bool {
        if self.is_prefix {
            text.starts_with(self.text.as_bytes())
        } else {
            !is_prefix && text == self.text.as_bytes()
        }
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.text, if self.is_prefix { "*" } else { "" })
    }
}

wire_enum! {
    /// What a user may do with a key, a lock or a topic, or what a command does with it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Access {
        /// `%R`: learn its content.
        Read = 1,
        /// `%W`: change it.
        Write = 2,
        /// Both.
        ReadWrite = 3,
    }
}

wire_struct! {
    /// `~pattern`, `%R~pattern` or `%W~pattern`: access to keys, locks and topics.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct NameRule {
        /// The names.
        pub pattern: NamePattern,
        /// What the user may do with them.
        pub access: Access,
    }
}

impl fmt::Display for NameRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = match self.access {
            Access::Read => "%R~",
            Access::Write => "%W~",
            Access::ReadWrite => "~",
        };
        write!(f, "{mark}{}", self.pattern)
    }
}

wire_struct! {
    /// `+name` or `-name`: allows or forbids commands.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct CommandRule {
        /// True for `+`.
        pub allows: bool,
        /// `command`, `command|subcommand` or `@category`, in lower case.
        pub name: String,
    }
}

impl CommandRule {
    /// Returns true if the rule forbids even commands that need no rule. `-@all`, `-acl`, `-client`
    /// and `-slowlog` do not, because stored users rely on that.
    pub(crate) fn restricts_connections(&self) -> bool {
        let name = self.name.as_str();
        let command = name.split_once('|').map_or(name, |(command, _)| command);
        let is_named =
            |listed: &&str| listed.eq_ignore_ascii_case(name) || listed.eq_ignore_ascii_case(command);
        !self.allows
            && (["@connection", "@transaction", "@fast", "@slow"].contains(&name)
                || CONNECTION.iter().chain(TRANSACTION).any(is_named))
    }
}

impl fmt::Display for CommandRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.allows { '+' } else { '-' }, self.name)
    }
}

wire_enum! {
    /// One word of ACL SETUSER.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum UserRule {
        /// `on` or `off`: whether the user may log in.
        Enable(is_on: bool) = 1,
        /// `>password` or `#hash`.
        AddPassword(hash: PasswordHash) = 2,
        /// `<password` or `!hash`.
        RemovePassword(hash: PasswordHash) = 3,
        /// `resetpass`: removes all passwords.
        ResetPasswords = 4,
        /// `~pattern` and its variants.
        AddNames(rule: NameRule) = 5,
        /// `resetkeys`: removes the access to all keys, locks and topics.
        ResetNames = 6,
        /// `&pattern`.
        AddChannels(pattern: NamePattern) = 7,
        /// `resetchannels`: removes the access to all channels.
        ResetChannels = 8,
        /// `+name` or `-name`.
        Commands(rule: CommandRule) = 9,
        /// `reset`: makes the user a new one.
        Reset = 10,
    }
}

/// Shows no hash.
impl fmt::Display for UserRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enable(is_on) => f.write_str(if *is_on { "on" } else { "off" }),
            Self::AddPassword(_) => f.write_str(">(password)"),
            Self::RemovePassword(_) => f.write_str("<(password)"),
            Self::ResetPasswords => f.write_str("resetpass"),
            Self::AddNames(rule) => rule.fmt(f),
            Self::ResetNames => f.write_str("resetkeys"),
            Self::AddChannels(pattern) => write!(f, "&{pattern}"),
            Self::ResetChannels => f.write_str("resetchannels"),
            Self::Commands(rule) => rule.fmt(f),
            Self::Reset => f.write_str("reset"),
        }
    }
}

wire_struct! {
    /// A user other than `ROOT`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct User {
        /// The name.
        pub name: String,
        /// True if the user may log in.
        pub is_on: bool,
        /// Each of these passwords is accepted.
        pub passwords: Vec<PasswordHash>,
        /// The access to keys, locks and topics.
        pub names: Vec<NameRule>,
        /// The channels of live messages that the user may use.
        pub channels: Vec<NamePattern>,
        /// The last rule that covers a command decides. Without one, the command is forbidden.
        pub commands: Vec<CommandRule>,
    }
}

impl User {
    /// A user who is off and may do nothing.
    #[must_use]
    pub fn new(name: String) -> Self {
        let (passwords, names, channels, commands) = Default::default();
        Self { name, is_on: false, passwords, names, channels, commands }
    }

    /// Changes the user.
    ///
    /// # Errors
    /// If the user would exceed a limit, or lacks the password to remove. The caller must then
    /// discard this value.
    pub fn apply(&mut self, rule: &UserRule) -> Result<(), Failure> {
        match rule {
            UserRule::Enable(is_on) => self.is_on = *is_on,
            UserRule::AddPassword(hash) => add(&mut self.passwords, hash),
            UserRule::RemovePassword(hash) if !self.passwords.contains(hash) => {
                let text = "the user does not have the password to remove; ACL GETUSER shows its hashes";
                return Err(Failure { code: Code::Err, text: text.to_owned() });
            }
            UserRule::RemovePassword(hash) => self.passwords.retain(|other| other != hash),
            UserRule::ResetPasswords => self.passwords.clear(),
            UserRule::AddNames(rule) => match self.names.iter_mut().find(|old| old.pattern == rule.pattern) {
                Some(old) if old.access != rule.access => old.access = Access::ReadWrite,
                Some(_) => {}
                None => self.names.push(rule.clone()),
            },
            UserRule::ResetNames => self.names.clear(),
            UserRule::AddChannels(pattern) => add(&mut self.channels, pattern),
            UserRule::ResetChannels => self.channels.clear(),
            UserRule::Commands(rule) => {
                self.commands.retain(|old| old.name != rule.name && rule.name != ALL_COMMANDS);
                if rule.allows || rule.name != ALL_COMMANDS {
                    self.commands.push(rule.clone());
                }
            }
            UserRule::Reset => *self = Self::new(core::mem::take(&mut self.name)),
        }
        self.check_limits()
    }

    fn check_limits(&self) -> Result<(), Failure> {
        let text = if self.passwords.len() > USER_PASSWORDS_MAX {
            format!("a user can have at most {USER_PASSWORDS_MAX} passwords; remove the old ones first")
        } else if self.names.len() + self.channels.len() > USER_PATTERNS_MAX {
            format!("a user can have at most {USER_PATTERNS_MAX} patterns; use common prefixes")
        } else if self.commands.len() > USER_COMMAND_RULES_MAX {
            format!("a user can have at most {USER_COMMAND_RULES_MAX} rules about commands; use categories")
        } else {
            return Ok(());
        };
        Err(Failure { code: Code::TooBig, text })
    }

    /// The rules about keys, locks and topics, as ACL SETUSER reads them.
    #[must_use]
    pub fn name_rules(&self) -> String {
        join(self.names.iter().map(NameRule::to_string))
    }

    /// The rules about channels.
    #[must_use]
    pub fn channel_rules(&self) -> String {
        join(self.channels.iter().map(|pattern| format!("&{pattern}")))
    }

    /// The rules about commands. They begin with `+@all` or `-@all`.
    #[must_use]
    pub fn command_rules(&self) -> String {
        let begins_with_all = self.commands.first().is_some_and(|rule| rule.name == ALL_COMMANDS);
        let none = (!begins_with_all).then(|| format!("-{ALL_COMMANDS}"));
        join(none.into_iter().chain(self.commands.iter().map(CommandRule::to_string)))
    }

    /// The line of ACL LIST. Its rules create an equal user.
    #[must_use]
    pub fn line(&self) -> String {
        let head = format!("user {} {}", self.name, if self.is_on { "on" } else { "off" });
        let passwords = join(self.passwords.iter().map(|hash| format!("#{}", hash.to_hex())));
        let channels =
            if self.channels.is_empty() { "resetchannels".to_owned() } else { self.channel_rules() };
        let parts = [head, passwords, self.name_rules(), channels, self.command_rules()];
        join(parts.into_iter().filter(|part| !part.is_empty()))
    }
}

fn add<T: PartialEq + Clone>(list: &mut Vec<T>, value: &T) {
    if !list.contains(value) {
        list.push(value.clone());
    }
}

fn join(words: impl Iterator<Item = String>) -> String {
    words.collect::<Vec<_>>().join(" ")
}
