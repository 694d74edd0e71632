//! The client on whose behalf a command is parsed, with its rights and its database.
//!
//! Invariants:
//! - Rights are checked on plain names, and each parsed command has qualified keys.
//! - After a refused SELECT, no command on keys is parsed until a database is selected. Libraries
//!   send their next commands without a look at the error, and mean another database.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::command::{
    AclCommand, Command, ConnectionCommand, Spec, find_number, find_request, no_database, no_such_database,
    parse_as,
};
use quorate_protocol::database::{Database, split};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::reply::{Code, Failure};
use quorate_protocol::rights::{Denial, Rights};
use quorate_protocol::sentinel::{are_for_events, is_event_channel};

use super::account::Identity;
use super::audit;
use super::refusals::Refusals;

/// The command of a request and its arguments, or the error for an unknown command.
pub type Found<'a> = Result<(&'static Spec, &'a [Bytes]), Failure>;

/// How a request names its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandName {
    /// The first word is the name.
    FirstArgument,
    /// The number of the command in the command table.
    Opcode(u16),
}

impl CommandName {
    /// Returns the command of a request, and its arguments.
    pub(crate) fn find(self, words: &[Bytes]) -> Found<'_> {
        let Self::Opcode(opcode) = self else { return find_request(words) };
        let unknown =
            || Failure { code: Code::Err, text: format!("unknown opcode {opcode}; see docs/protocol.md") };
        Ok((find_number(opcode).ok_or_else(unknown)?, words))
    }
}

/// The sender of a command. A script gets a clone, so it has the rights of its caller.
#[derive(Debug, Clone)]
pub struct Caller {
    secured: Option<Arc<SecuredCaller>>,
    /// `None` while it is unknown which database the client means.
    pub(crate) database: Option<Database>,
    /// With `--sentinel-master`, every user may listen to the events, and none may publish them.
    pub(crate) is_on_sentinel: bool,
}

#[derive(Debug)]
struct SecuredCaller {
    identity: Identity,
    address: SocketAddr,
    refusals: Arc<Refusals>,
}

impl Caller {
    /// Any client of a node without a secret.
    pub(crate) const OPEN: Self =
        Self { secured: None, database: Some(Database::FIRST), is_on_sentinel: false };

    pub(crate) fn new(identity: Identity, address: SocketAddr, refusals: Arc<Refusals>) -> Self {
        Self { secured: Some(Arc::new(SecuredCaller { identity, address, refusals })), ..Self::OPEN }
    }

    /// `None` on a node without a secret.
    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.secured.as_ref().map(|caller| &caller.identity)
    }

    /// Parses a request, and checks that this caller may send it.
    pub(crate) fn parse(&self, name: CommandName, words: &[Bytes]) -> Result<Command, Failure> {
        self.parse_found(name.find(words))
    }

    /// Like `parse`, for a request whose command was looked up already.
    pub(crate) fn parse_found(&self, found: Found<'_>) -> Result<Command, Failure> {
        let mut command = self.parse_plain(found);
        if let Ok(command) = &mut command {
            self.check_channel(command)?;
            self.complete(command)?;
        }
        command
    }

    /// A forged event would send other clients, with their passwords, to any address.
    fn check_channel(&self, command: &Command) -> Result<(), Failure> {
        match command {
            Command::Live(LiveCommand::Publish(message))
                if self.is_on_sentinel && is_event_channel(&message.channel) =>
            {
                let channel = message.channel.escape_ascii();
                let text = format!(
                    "with --sentinel-master, only the nodes publish on '{channel}'; use another channel"
                );
                Err(Failure { code: Code::NoPerm, text })
            }
            _ => Ok(()),
        }
    }

    /// Adds what the words of a request do not say.
    fn complete(&self, command: &mut Command) -> Result<(), Failure> {
        if let Some(random) = command.random_fields_mut() {
            random.seed = RandomState::new().hash_one(());
        }
        command.qualify(self.database)
    }

    /// Turns a name in the selected database into a qualified key.
    pub(crate) fn qualify(&self, name: &mut Bytes) -> Result<(), Failure> {
        self.database.map(|database| database.qualify(name)).ok_or_else(no_database)
    }

    /// Called after a refused request. Leaves the database if the request was meant to do so.
    pub(crate) fn note_refusal(&mut self, spec: &'static Spec, args: &[Bytes]) {
        let meant = match spec.name {
            "SELECT" => match parse_as(spec, args) {
                Ok(Command::Connection(ConnectionCommand::Select(database))) => Some(database),
                _ => None,
            },
            "RESET" => Some(Database::FIRST),
            _ => return,
        };
        if meant != self.database {
            self.database = None;
        }
    }

    fn parse_plain(&self, found: Found<'_>) -> Result<Command, Failure> {
        if let Some(caller) = &self.secured {
            return caller.parse(found, self.is_on_sentinel);
        }
        let (spec, args) = found?;
        let command = parse_as(spec, args)?;
        if manages_users(&command) {
            let text = "this node has no secret, and so no users; start all nodes with --secret-file";
            return Err(Failure { code: Code::Err, text: text.to_owned() });
        }
        Ok(command)
    }

    /// Logs the sender of an administrative command. `command` is what `parse` has returned.
    pub(crate) fn audit(&self, spec: &Spec, args: &[Bytes], command: &Command) {
        if let Some(caller) = &self.secured
            && audit::is_logged(command)
            && crate::os::log_limit::admits(tracing::Level::INFO, spec.name)
        {
            let who = caller
                .identity
                .name()
                .map_or("a client without a login".to_owned(), |name| format!("user {name}"));
            tracing::info!("{who} at {} sends {}", caller.address, audit::describe(spec, args, command));
        }
    }

    /// Returns true if the caller has all rights, or is a user whose rights pass the check.
    pub(crate) fn may(&self, check: impl FnOnce(&Rights) -> bool) -> bool {
        match self.identity() {
            None | Some(Identity::Anonymous | Identity::Root(_)) => true,
            Some(Identity::User(account, _)) => check(account.rights()),
            Some(Identity::Unknown(_)) => false,
        }
    }

    /// Checks the database that a frame names.
    pub(crate) fn check_database(&self, number: u8) -> Result<Database, Failure> {
        let database = Database::new(number).ok_or_else(no_such_database)?;
        if let (Some(caller), Some(Identity::User(account, _))) = (&self.secured, self.identity()) {
            account.rights().check_database(database).map_err(|denial| caller.refuse(denial))?;
        }
        Ok(database)
    }

    /// Returns true if `parse` would refuse a valid request with NOPERM. Nothing is logged.
    pub(crate) fn lacks_right(&self, words: &[Bytes]) -> bool {
        self.parse_unlogged(words).is_err_and(|failure| failure.code == Code::NoPerm)
    }

    /// Like `parse`, for a request that the node makes up: a refusal is not the client's fault, and
    /// is not logged.
    pub(crate) fn parse_unlogged(&self, words: &[Bytes]) -> Result<Command, Failure> {
        let Some(Identity::User(account, _)) = self.identity() else {
            return self.parse(CommandName::FirstArgument, words);
        };
        let (spec, args) = find_request(words)?;
        let mut command = parse_as(spec, args)?;
        account.rights().permit(spec, args, &mut command).map_err(|denial| denial.failure)?;
        self.complete(&mut command)?;
        Ok(command)
    }

    /// Checks the commands that a binary EXEC stands for.
    pub(crate) fn check_transaction(&self, watches: bool) -> Result<(), Failure> {
        let (Some(caller), Some(Identity::User(account, _))) = (&self.secured, self.identity()) else {
            return Ok(());
        };
        account.rights().check_transaction(watches).map_err(|denial| caller.refuse(denial))
    }

    /// Checks a qualified key that a transaction watches, or that the node copies for a script.
    pub(crate) fn check_read(&self, key: &[u8]) -> Result<(), Failure> {
        let Some(caller) = &self.secured else { return Ok(()) };
        match &caller.identity {
            Identity::Anonymous | Identity::Root(_) => Ok(()),
            Identity::User(account, _) => {
                account.rights().check_read(split(key).1).map_err(|denial| caller.refuse(denial))
            }
            Identity::Unknown(missing) => Err(missing.failure()),
        }
    }
}

impl SecuredCaller {
    fn parse(&self, found: Found<'_>, is_on_sentinel: bool) -> Result<Command, Failure> {
        if let Identity::Unknown(missing) = self.identity {
            return found.map_err(|_| missing.failure()).and_then(|(spec, args)| missing.parse(spec, args));
        }
        let (spec, args) = found?;
        let mut command = parse_as(spec, args)?;
        match &self.identity {
            Identity::User(account, _) => {
                if let Err(denial) = account.rights().permit(spec, args, &mut command) {
                    let limited = if is_on_sentinel { limited_to_events(command) } else { None };
                    return limited.ok_or_else(|| self.refuse(denial));
                }
            }
            Identity::Anonymous if manages_users(&command) => {
                let text = "Authentication required. To see or change users, log in, for example as root.";
                return Err(Failure { code: Code::NoAuth, text: text.to_owned() });
            }
            _ => {}
        }
        Ok(command)
    }

    fn refuse(&self, denial: Denial) -> Failure {
        if denial.failure.code == Code::NoPerm {
            self.refusals.note_denial(self.identity.name().unwrap_or_default(), self.address, &denial);
        }
        denial.failure
    }
}

/// Returns the form of a command that needs no right on a Sentinel, if it has one.
fn limited_to_events(command: Command) -> Option<Command> {
    match command {
        Command::Live(LiveCommand::Subscribe(channels)) if are_for_events(&channels) => {
            Some(Command::Live(LiveCommand::SubscribeToEvents(channels)))
        }
        Command::Live(LiveCommand::Unsubscribe(_)) => Some(command),
        _ => None,
    }
}

fn manages_users(command: &Command) -> bool {
    use AclCommand::{Categories, Category, GeneratePassword, WhoAmI};
    match command {
        Command::Acl(command) => !matches!(command, WhoAmI | Categories | Category(_) | GeneratePassword(_)),
        command => matches!(command, Command::Op(op) if op.changes_users()),
    }
}
