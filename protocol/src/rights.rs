//! Decides whether a user may run a command.
//!
//! The client's node checks each request. Shards check nothing, and no reply is filtered. So a
//! command that lists names must itself be limited to the names of the user.
//!
//! Invariant: a decision depends only on the user and the request, never on the data. So a refusal
//! does not show whether a name exists. The exception is `DeadLetterRights`.
//!
//! Subtlety: the cursor of SCAN and the cycle of a deadlock show more than the user may read.
//! docs/operating/security.md says so.

use bytes::Bytes;

use crate::acl::{Access, NamePattern, NameRule, User};
use crate::command::{
    AclCommand, Command, ConnectionCommand, Family, Flags, NodeCommand, ScriptCommand, SlowLogCommand, Spec,
    TABLE, Track, Verb, find,
};
use crate::database::Database;
use crate::limits::NAME_MAX;
use crate::live_messages::{ChannelKind, ChannelNames, LiveCommand};
use crate::op::{DeadLetterRights, Need, Op, Takes};
use crate::reply::{Code, Failure};

/// What a user lacks, with the words of ACL LOG.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lack {
    /// The right to run the command.
    Command,
    /// Access to a key, a lock or a topic.
    Key,
    /// Access to a channel.
    Channel,
}

/// Why a command may not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// What the user lacks.
    pub lack: Lack,
    /// The command, name or pattern, with special characters escaped.
    pub object: String,
    /// The error for the client.
    pub failure: Failure,
}

/// The rights of a user, prepared for fast decisions.
#[derive(Debug)]
pub struct Rights {
    user: String,
    names: Vec<NameRule>,
    channels: Vec<NamePattern>,
    /// Whether each command is allowed, by its number.
    commands: Vec<bool>,
    /// The subcommands for which the opposite holds.
    exceptions: Vec<Verb>,
    may_use_get: bool,
    may_use_hget: bool,
    /// True if some command is allowed that changes the keys that it names.
    may_change_keys: bool,
}

impl Rights {
    /// Evaluates the rules of a user for the commands of this release.
    #[must_use]
    pub fn of(user: &User) -> Self {
        let allows = |verb: Verb| verb.is_allowed_by(&user.commands);
        let mut commands =
            vec![false; TABLE.iter().map(|spec| usize::from(spec.number) + 1).max().unwrap_or(0)];
        let mut exceptions = Vec::new();
        for spec in TABLE {
            let is_allowed = allows(Verb::of(spec, None));
            commands[usize::from(spec.number)] = is_allowed;
            exceptions.extend(Verb::all_of(spec).skip(1).filter(|&verb| allows(verb) != is_allowed));
        }
        let [may_use_get, may_use_hget] = ["GET", "HGET"]
            .map(|name| find(name.as_bytes()).is_some_and(|spec| commands[usize::from(spec.number)]));
        let may_change_keys = TABLE.iter().any(|spec| {
            let changes_keys = matches!(spec.family, Family::Keys | Family::Hashes)
                && spec.flags.has(Flags::WRITE)
                && spec.keys.0 > 0;
            changes_keys && commands[usize::from(spec.number)]
        });
        let (names, channels) = (user.names.clone(), user.channels.clone());
        Self {
            user: user.name.clone(),
            names,
            channels,
            commands,
            exceptions,
            may_use_get,
            may_use_hget,
            may_change_keys,
        }
    }

    /// The name of the user.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns true if `permit` would allow `GET key`.
    #[must_use]
    pub fn may_get(&self, key: &[u8]) -> bool {
        self.may_use_get && self.has_access(key, false, Access::Read)
    }

    /// Returns true if `permit` would allow `HGET key field`.
    #[must_use]
    pub fn may_get_field(&self, key: &[u8]) -> bool {
        self.may_use_hget && self.has_access(key, false, Access::Read)
    }

    /// Returns true if the user may change this key.
    #[must_use]
    pub fn may_write(&self, key: &[u8]) -> bool {
        self.may_change_keys && self.has_access(key, false, Access::Write)
    }

    /// Checks a key that a transaction watches, or that the node copies for a script.
    ///
    /// # Errors
    /// If the user may not read it.
    pub fn check_read(&self, key: &[u8]) -> Result<(), Denial> {
        self.check_name(key, Access::Read)
    }

    /// Returns true if these rights allow everything that `other` allows.
    #[must_use]
    pub fn include(&self, other: &Self) -> bool {
        let has_names = |NameRule { pattern, access }: &NameRule| {
            self.has_access(pattern.text.as_bytes(), pattern.is_prefix, *access)
        };
        let has_channels =
            |pattern: &NamePattern| self.has_channels(pattern.text.as_bytes(), pattern.is_prefix);
        let has_verb = |verb: Verb| {
            let argument = verb.subcommand.map(str::as_bytes);
            self.may_run(verb.spec, argument) || !other.may_run(verb.spec, argument)
        };
        other.names.iter().all(has_names)
            && other.channels.iter().all(has_channels)
            && Verb::all().all(has_verb)
    }

    /// Checks a command, and puts the name of the user before its lock owners where that is needed.
    /// `command` is the result of parsing `args`, the words after the name of `spec`.
    ///
    /// # Errors
    /// If the user lacks a right.
    pub fn permit(&self, spec: &'static Spec, args: &[Bytes], command: &mut Command) -> Result<(), Denial> {
        let argument = args.first().map(|word| &word[..]);
        let verb = || Verb::of(spec, argument).name();
        self.check_verb(spec, argument)?;
        let administrator = || self.check_administrator(verb);
        match command {
            Command::Op(op) => {
                op.try_needs(&mut |need| match need {
                    Need::Name(name, access) => self.check_name(name, access),
                    Need::Matching(pattern, access) => self.check_matching(Names::of_glob(pattern), access),
                    Need::Prefix(text, access) => {
                        self.check_matching(Names { text, is_prefix: true }, access)
                    }
                    Need::Administrator => administrator(),
                })?;
                self.complete(op)?;
            }
            Command::Live(command) => self.check_live(command)?,
            Command::Script(ScriptCommand::Run(eval)) => {
                // Libraries pass an empty name for a key that the script does not need.
                eval.keys.iter().filter(|key| !key.is_empty()).try_for_each(|key| self.check_read(key))?;
            }
            Command::Connection(command) => self.check_connection(command, verb)?,
            Command::Script(ScriptCommand::Flush)
            | Command::Node(
                NodeCommand::StatusWithClients
                | NodeCommand::Snapshot
                | NodeCommand::Snapshots
                | NodeCommand::SnapshotRead(_),
            )
            | Command::Acl(
                AclCommand::List
                | AclCommand::Users
                | AclCommand::GetUser(_)
                | AclCommand::Log(_)
                | AclCommand::ResetLog,
            ) => administrator()?,
            Command::Node(NodeCommand::StatusWithTopics) => self.check_matching(Names::ALL, Access::Read)?,
            Command::Script(ScriptCommand::Load(_) | ScriptCommand::Exists(_))
            | Command::Node(
                NodeCommand::Status
                | NodeCommand::Members
                | NodeCommand::Leader
                | NodeCommand::Shards
                | NodeCommand::RequireLevel(_),
            )
            | Command::Acl(
                AclCommand::WhoAmI
                | AclCommand::Categories
                | AclCommand::Category(_)
                | AclCommand::GeneratePassword(_),
            ) => {}
        }
        Ok(())
    }

    /// Checks the commands that a binary EXEC stands for.
    ///
    /// # Errors
    /// If the user lacks the right to one of them.
    pub fn check_transaction(&self, watches: bool) -> Result<(), Denial> {
        let names = ["MULTI", "EXEC"].into_iter().chain(watches.then_some("WATCH"));
        names.filter_map(|name| find(name.as_bytes())).try_for_each(|spec| self.check_verb(spec, None))
    }

    /// Checks a database that a request names. Each user may use database 0.
    ///
    /// # Errors
    /// If the user may not select it.
    pub fn check_database(&self, database: Database) -> Result<(), Denial> {
        let select = find(b"SELECT").filter(|_| database != Database::FIRST);
        select.map_or(Ok(()), |select| self.check_verb(select, Some(database.to_string().as_bytes())))
    }

    fn check_verb(&self, spec: &'static Spec, argument: Option<&[u8]>) -> Result<(), Denial> {
        if self.may_run(spec, argument) {
            return Ok(());
        }
        let verb = Verb::of(spec, argument).name();
        let text = format!("User {} has no permissions to run the '{verb}' command", self.user);
        Err(denial(Lack::Command, verb, text))
    }

    fn check_connection(&self, command: &ConnectionCommand, verb: impl Fn() -> String) -> Result<(), Denial> {
        use ConnectionCommand as C;
        match command {
            // A rule names the number without leading zeros.
            C::Select(database) => self.check_database(*database),
            C::Watch(keys) => keys.iter().try_for_each(|key| self.check_read(key)),
            C::Track(Track::On(tracks)) if tracks.broadcast => self.check_broadcast(&tracks.prefixes),
            // These show no channel and change nothing, so a monitoring user needs no more.
            C::ConfigGet(_) | C::SlowLog(SlowLogCommand::Len) => {
                self.check_matching(Names::ALL, Access::Read)
            }
            C::ClientList | C::ClientKill(_) | C::ConfigSet(_) | C::SlowLog(_) | C::BackupSaved => {
                self.check_administrator(verb)
            }
            C::Track(Track::On(_) | Track::Off | Track::Caching(_) | Track::Info | Track::GetRedir)
            | C::Ping(_)
            | C::Echo(_)
            | C::Ready
            | C::Sentinel(_)
            | C::Time
            | C::Info(_)
            | C::SelectOther
            | C::Hello { .. }
            | C::Auth(_)
            | C::Reset
            | C::Quit
            | C::SessionOpen(_)
            | C::SessionResume(_)
            | C::SessionClose(_)
            | C::Cancel(_)
            | C::CancelFill { .. }
            | C::ClientId
            | C::ClientGetName
            | C::ClientSetName(_)
            | C::ClientSetInfo(..)
            | C::ClientSwitch(..)
            | C::ClientInfo
            | C::Command
            | C::CommandCount
            | C::CommandList
            | C::CommandInfo(_)
            | C::CommandDocs(_)
            | C::Help(_)
            | C::Multi
            | C::Exec
            | C::Discard
            | C::Unwatch => Ok(()),
        }
    }

    /// A broadcast names each key that is written, so it needs the rights of a listing.
    fn check_broadcast(&self, prefixes: &[Bytes]) -> Result<(), Denial> {
        if prefixes.is_empty() {
            self.check_matching(Names::ALL, Access::Read)?;
        }
        for text in prefixes {
            self.check_matching(Names { text, is_prefix: true }, Access::Read)?;
        }
        let mut listings = ["SCAN", "KEYS"].into_iter().filter_map(|name| find(name.as_bytes()));
        if listings.any(|spec| self.may_run(spec, None)) {
            return Ok(());
        }
        let text = format!("User {} needs +scan for BCAST, which shows the names of keys", self.user);
        Err(denial(Lack::Command, "client|tracking".into(), text))
    }

    fn check_live(&self, command: &LiveCommand) -> Result<(), Denial> {
        let channel = |text: &Bytes| self.check_channels(Names { text, is_prefix: false });
        match command {
            LiveCommand::Subscribe(ChannelNames { kind: ChannelKind::Pattern, names }) => {
                names.iter().try_for_each(|pattern| self.check_channels(Names::of_glob(Some(pattern))))
            }
            LiveCommand::Subscribe(channels) | LiveCommand::NumSub(channels) => {
                channels.names.iter().try_for_each(channel)
            }
            LiveCommand::Publish(message) => channel(&message.channel),
            LiveCommand::Channels(filter) => self.check_channels(Names::of_glob(filter.pattern.as_ref())),
            LiveCommand::NumPat => self.check_channels(Names::ALL),
            LiveCommand::SubscribeToEvents(_) | LiveCommand::Unsubscribe(_) => Ok(()),
        }
    }

    /// Checks what a command needs beyond its names, and adds what it takes from the user.
    fn complete(&self, op: &mut Op) -> Result<(), Denial> {
        let access = op.access_to_dead_letters();
        match op.takes() {
            Takes::Copy(copy) => copy.database.map_or(Ok(()), |database| self.check_database(database))?,
            Takes::Owners(owners) => self.qualify_owners(owners)?,
            Takes::Rights(rights) => *rights = self.dead_letter_rights(access),
            Takes::RightsAndKey(read) => {
                // The reply has the value of a key, which the right to QGET does not cover.
                if let Some(get) = read.result.as_ref().and_then(|_| find(b"GET")) {
                    self.check_verb(get, None)?;
                }
                read.job.rights = self.dead_letter_rights(access);
            }
            Takes::Nothing
            | Takes::Key(_)
            | Takes::Keys(_)
            | Takes::TwoKeys(..)
            | Takes::Pairs(_)
            | Takes::Scan(_)
            | Takes::Database(_) => {}
        }
        Ok(())
    }

    fn dead_letter_rights(&self, access: Access) -> DeadLetterRights {
        let is_limited = !self.has_access(b"", true, access);
        DeadLetterRights(is_limited.then(|| self.patterns(access).cloned().collect()))
    }

    /// Owner names are global: KEEPALIVE names no lock, and a borrowed name could fake a deadlock.
    /// So the owners of a user without `~*` begin with the name of the user.
    fn qualify_owners(&self, owners: &mut [Bytes]) -> Result<(), Denial> {
        if owners.is_empty() || self.has_access(b"", true, Access::ReadWrite) {
            return Ok(());
        }
        for owner in owners {
            let max = NAME_MAX - self.user.len() - 1;
            if owner.len() > max {
                let text = format!("owner of {} bytes exceeds the limit of {max} for this user", owner.len());
                let failure = Failure { code: Code::TooBig, text };
                return Err(Denial { lack: Lack::Key, object: shown(owner), failure });
            }
            *owner = [self.user.as_bytes(), b"/", owner].concat().into();
        }
        Ok(())
    }

    fn may_run(&self, spec: &Spec, argument: Option<&[u8]>) -> bool {
        let is_named = |verb: &Verb| {
            verb.spec.number == spec.number && argument.is_some_and(|word| verb.is_subcommand(word))
        };
        self.commands[usize::from(spec.number)] != self.exceptions.iter().any(is_named)
    }

    /// The right to read and the right to write may come from different rules.
    fn has_access(&self, text: &[u8], is_prefix: bool, access: Access) -> bool {
        let has = |needed: Access| {
            let gives = |rule: &NameRule| rule.access == needed || rule.access == Access::ReadWrite;
            self.names.iter().any(|rule| gives(rule) && rule.pattern.covers(text, is_prefix))
        };
        if access == Access::ReadWrite { has(Access::Read) && has(Access::Write) } else { has(access) }
    }

    /// The patterns of the keys, locks and topics to which the user has this access.
    pub fn patterns(&self, access: Access) -> impl Iterator<Item = &NamePattern> {
        let all = self.names.iter().map(|rule| &rule.pattern);
        all.filter(move |pattern| self.has_access(pattern.text.as_bytes(), pattern.is_prefix, access))
    }

    fn has_channels(&self, text: &[u8], is_prefix: bool) -> bool {
        self.channels.iter().any(|pattern| pattern.covers(text, is_prefix))
    }

    fn check_name(&self, name: &[u8], access: Access) -> Result<(), Denial> {
        if self.has_access(name, false, access) {
            return Ok(());
        }
        let text = format!("User {} has no permissions to {} '{}'", self.user, action(access), shown(name));
        Err(denial(Lack::Key, shown(name), text))
    }

    fn check_matching(&self, names: Names<'_>, access: Access) -> Result<(), Denial> {
        if self.has_access(names.text, names.is_prefix, access) {
            return Ok(());
        }
        let own = self.patterns(access);
        let (user, object) = (&self.user, names.shown());
        let text =
            format!("User {user} has no permissions to {} '{object}'; {}", action(access), listed(own));
        Err(denial(Lack::Key, object, text))
    }

    fn check_channels(&self, names: Names<'_>) -> Result<(), Denial> {
        if self.has_channels(names.text, names.is_prefix) {
            return Ok(());
        }
        let (user, object, own) = (&self.user, names.shown(), listed(self.channels.iter()));
        let text = format!("User {user} has no permissions to access the '{object}' channel; {own}");
        Err(denial(Lack::Channel, object, text))
    }

    /// Without this check, `+@all ~app:*` could give itself every right.
    fn check_administrator(&self, verb: impl Fn() -> String) -> Result<(), Denial> {
        if self.has_access(b"", true, Access::ReadWrite) && self.has_channels(b"", true) {
            return Ok(());
        }
        let text = format!("User {} needs ~* and &* to run the '{}' command", self.user, verb());
        Err(denial(Lack::Command, verb(), text))
    }
}

/// One name, or all names with a prefix.
#[derive(Clone, Copy)]
struct Names<'a> {
    text: &'a [u8],
    is_prefix: bool,
}

impl<'a> Names<'a> {
    const ALL: Self = Self { text: b"", is_prefix: true };

    /// Returns names that include all those that match a glob pattern.
    fn of_glob(pattern: Option<&'a Bytes>) -> Self {
        let Some(pattern) = pattern else { return Self::ALL };
        match pattern.iter().position(|byte| b"*?[\\".contains(byte)) {
            Some(end) => Self { text: &pattern[..end], is_prefix: true },
            None => Self { text: pattern, is_prefix: false },
        }
    }

    fn shown(self) -> String {
        shown(self.text) + if self.is_prefix { "*" } else { "" }
    }
}

fn denial(lack: Lack, object: String, text: String) -> Denial {
    Denial { lack, object, failure: Failure { code: Code::NoPerm, text } }
}

fn action(access: Access) -> &'static str {
    match access {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "read and write",
    }
}

fn shown(name: &[u8]) -> String {
    name[..name.len().min(128)].escape_ascii().to_string()
}

/// An error names at most this many patterns.
const LISTED_MAX: usize = 8;

/// Reads the patterns of a user from the refusal of a list, since no command shows them to that
/// user. Returns patterns that do not overlap, and whether the user has further ones.
#[must_use]
pub fn offered_patterns(refusal: &Failure) -> Option<(Vec<String>, bool)> {
    let (_, list) = refusal.text.rsplit_once("; it may use ").filter(|_| refusal.code == Code::NoPerm)?;
    // A pattern has no space, and `*` only at its end.
    let mut words = list.split(' ');
    let mut patterns: Vec<&str> = words.by_ref().take(LISTED_MAX).collect();
    patterns.sort_by_key(|pattern| (pattern.trim_end_matches('*'), !pattern.ends_with('*')));
    patterns
        .dedup_by(|next, kept| kept.strip_suffix('*').map_or(next == kept, |start| next.starts_with(start)));
    Some((patterns.into_iter().map(str::to_owned).collect(), words.next().is_some()))
}

/// Names the first patterns of a user, for an error. Released programs read this text with
/// `offered_patterns`.
fn listed<'a>(patterns: impl Iterator<Item = &'a NamePattern>) -> String {
    let mut patterns = patterns.map(NamePattern::to_string);
    let first: Vec<String> = patterns.by_ref().take(LISTED_MAX).collect();
    let more = if patterns.next().is_some() { " and others" } else { "" };
    if first.is_empty() {
        "it has no such pattern".to_owned()
    } else {
        format!("it may use {}{more}", first.join(" "))
    }
}

#[cfg(test)]
mod tests;
