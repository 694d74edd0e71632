//! The result of parsing a request.

use bytes::Bytes;

use super::client_tracking::Track;
use crate::acl::PasswordHash;
use crate::database::Database;
use crate::feature_level::FeatureLevel;
use crate::id::{ClientId, ShardId};
use crate::live_messages::LiveCommand;
use crate::op::{HashQuery, HashRead, Op, RandomFields};
use crate::peer::SnapshotAt;
use crate::reply::{Code, Failure, Reply};

/// A command about the cluster that one node answers without asking others. The reply shows what
/// this node knows, which may be out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCommand {
    /// STATUS: shows the state of this node.
    Status,
    /// STATUS TOPICS: also lists the largest topics of this node.
    StatusWithTopics,
    /// STATUS CLIENTS: also names the last clients that the nodes have closed for their memory.
    StatusWithClients,
    /// MEMBERS: lists the nodes of the cluster.
    Members,
    /// LEADER: shows the leader of shard 0.
    Leader,
    /// SHARDS: shows the leader and the replicas of each shard.
    Shards,
    /// SNAPSHOT: writes a snapshot of each shard on this node.
    Snapshot,
    /// SNAPSHOT LIST: lists the newest snapshot of each shard on this node.
    Snapshots,
    /// SNAPSHOT READ shard index offset: returns a part of a snapshot.
    SnapshotRead(SnapshotAt),
    /// CLIENT LEVEL n: checks that the cluster has at least this feature level.
    RequireLevel(FeatureLevel),
}

/// A command about the client's connection itself, such as PING or MULTI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionCommand {
    /// PING [message]: tests the connection.
    Ping(Option<Bytes>),
    /// ECHO message: returns the message.
    Echo(Bytes),
    /// HELLO [2|3] [AUTH …] [SETNAME name]: selects RESP2 or RESP3.
    Hello {
        /// The RESP version, 2 or 3. `None`: the version does not change.
        version: Option<u8>,
        /// The user as whom the client logs in.
        auth: Option<Box<Credentials>>,
        /// The new name of the connection.
        name: Option<Bytes>,
    },
    /// AUTH [user] password: logs in.
    Auth(Box<Credentials>),
    /// READY: checks that the node serves clients.
    Ready,
    /// SENTINEL and ROLE: tell a client of Redis Sentinel which node to use.
    Sentinel(SentinelCommand),
    /// CLIENT ID: returns the id of the connection.
    ClientId,
    /// CLIENT GETNAME: returns the name of the connection.
    ClientGetName,
    /// CLIENT SETNAME name: changes the name of the connection.
    ClientSetName(Bytes),
    /// CLIENT SETINFO attribute value: stores the name or the version of the client's library.
    ClientSetInfo(Bytes, Bytes),
    /// CLIENT CAUSES and CLIENT REMOVALS, with true for ON.
    ClientSwitch(ClientSwitch, bool),
    /// CLIENT INFO: describes the connection.
    ClientInfo,
    /// CLIENT LIST: describes all client connections of the node.
    ClientList,
    /// CLIENT KILL: closes client connections of the node.
    ClientKill(ClientKill),
    /// CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR: for clients with their own cache, to
    /// which the node reports changed keys.
    Track(Track),
    /// CONFIG GET pattern …: shows the configuration of the node.
    ConfigGet(Vec<Bytes>),
    /// CONFIG SET name value …: changes settings of the node until it stops.
    ConfigSet(Vec<(Bytes, Bytes)>),
    /// SLOWLOG: shows or forgets the slow commands of the node.
    SlowLog(SlowLogCommand),
    /// SNAPSHOT SAVED: tells the node that a backup is complete, for its metrics.
    BackupSaved,
    /// INFO [section …]: describes the node in the format of Redis.
    Info(Vec<Bytes>),
    /// COMMAND: describes all commands.
    Command,
    /// COMMAND COUNT: returns the number of commands.
    CommandCount,
    /// COMMAND LIST: returns the names of all commands.
    CommandList,
    /// COMMAND INFO [name …]: describes these commands, or all.
    CommandInfo(Vec<Bytes>),
    /// COMMAND DOCS [name …]: returns the documentation of these commands, or of all.
    CommandDocs(Vec<Bytes>),
    /// HELP [command | topic]: explains a command or a topic, or gives an overview.
    Help(Option<Bytes>),
    /// SELECT n: selects the database of the following commands.
    Select(Database),
    /// SELECT with a number that is out of range: returns an error.
    SelectOther,
    /// TIME: returns the time of the node's clock.
    Time,
    /// MULTI: begins a transaction.
    Multi,
    /// EXEC: executes the transaction.
    Exec,
    /// DISCARD: cancels the transaction.
    Discard,
    /// WATCH key …: the next EXEC does nothing if one of these keys has changed.
    Watch(Vec<Bytes>),
    /// UNWATCH: cancels WATCH.
    Unwatch,
    /// RESET: puts the connection into the state of a new one.
    Reset,
    /// QUIT: closes the connection.
    Quit,
    /// SESSION OPEN [shard]: opens a client session, in which a repeated request takes effect only
    /// once.
    SessionOpen(ShardId),
    /// SESSION RESUME id: continues a client session on this connection.
    SessionResume(ClientId),
    /// SESSION CLOSE id: ends a client session of this connection.
    SessionClose(ClientId),
    /// CANCEL id: ends the wait of the request with this correlation id.
    Cancel(u64),
    /// CANCEL FILL key: returns the turn to fill a key.
    CancelFill {
        /// The key.
        key: Bytes,
        /// `FAILED`: the value could not be computed.
        has_failed: bool,
    },
}

/// Output that a connection gets only if it asks, because other clients do not expect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientSwitch {
    /// Errors have fields (`cause.rs`).
    Causes,
    /// The client is told if one of its jobs is removed.
    Removals,
}

impl ConnectionCommand {
    /// Returns the user and the password of AUTH or HELLO.
    #[must_use]
    pub fn credentials(&self) -> Option<&Credentials> {
        match self {
            Self::Auth(credentials) | Self::Hello { auth: Some(credentials), .. } => Some(credentials),
            _ => None,
        }
    }

    /// Returns the reply to PING, ECHO or SELECT, which depends on nothing but the command itself.
    /// So they are also allowed in transactions and scripts. Returns `None` for all other commands.
    #[must_use]
    pub fn constant_reply(&self) -> Option<Reply> {
        match self {
            Self::Ping(None) => Some(Reply::Status("PONG")),
            // Without a copy, the message would keep the whole read buffer in memory.
            Self::Ping(Some(message)) | Self::Echo(message) => {
                Some(Reply::Bulk(Bytes::copy_from_slice(message)))
            }
            Self::Select(_) => Some(Reply::OK),
            _ => None,
        }
    }
}

/// ROLE, or a subcommand of SENTINEL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SentinelCommand {
    /// ROLE: says whether the node takes writes.
    Role,
    /// SENTINEL MASTERS: describes the master, in a list.
    Masters,
    /// SENTINEL MYID: returns the id of this Sentinel.
    MyId,
    /// A query about the master with this name.
    About(Bytes, MasterQuery),
    /// A subcommand that Quorate refuses, with what to use instead.
    Administer(&'static str),
}

/// A subcommand of SENTINEL that has the name of a master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MasterQuery {
    /// GET-MASTER-ADDR-BY-NAME.
    Address,
    /// MASTER.
    State,
    /// REPLICAS or SLAVES.
    Replicas,
    /// SENTINELS.
    Sentinels,
    /// CKQUORUM.
    Quorum,
}

/// A subcommand of SLOWLOG.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlowLogCommand {
    /// SLOWLOG GET [count]: returns at most this many entries, the newest first.
    Get(usize),
    /// SLOWLOG LEN: returns the number of entries.
    Len,
    /// SLOWLOG RESET: removes all entries.
    Reset,
}

/// What a client sends to log in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The name of the user.
    pub user: Bytes,
    /// The hash of the password.
    pub password: PasswordHash,
}

/// An ACL command that the client's node answers from its copy of the users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AclCommand {
    /// ACL WHOAMI: returns the user of the connection.
    WhoAmI,
    /// ACL LIST: returns the rules of each user.
    List,
    /// ACL USERS: returns the names of the users.
    Users,
    /// ACL GETUSER name: describes a user.
    GetUser(Bytes),
    /// ACL CAT: returns the names of the categories.
    Categories,
    /// ACL CAT category: returns the commands of a category, whose name is in lower case.
    Category(String),
    /// ACL GENPASS [bits]: returns a random password.
    GeneratePassword(u32),
    /// ACL LOG [count]: returns the latest refusals of this node.
    Log(u64),
    /// ACL LOG RESET: forgets these refusals.
    ResetLog,
}

/// The connections that CLIENT KILL closes: those that match all filters.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientKill {
    /// `ID n`: closes only the connection with this id.
    pub id: Option<u64>,
    /// `ADDR ip:port`, or only `ip:port`: closes only the connection from this address.
    pub address: Option<String>,
    /// `USER name`: closes only the connections of this user.
    pub user: Option<String>,
    /// `SKIPME no`: the connection that sends CLIENT KILL is closed too, if it matches.
    pub includes_sender: bool,
    /// True if the client has sent the old form `CLIENT KILL ip:port`. The reply is then OK instead
    /// of a number.
    pub is_old_form: bool,
}

/// A parsed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A command on locks, queues, keys or members. The leaders of the affected shards execute it.
    Op(Op),
    /// A command about the cluster that the node answers without asking others.
    Node(NodeCommand),
    /// A command about live messages, such as SUBSCRIBE. Each node executes it for its own clients.
    Live(LiveCommand),
    /// A command about the client's connection itself, such as PING or MULTI.
    Connection(ConnectionCommand),
    /// A command that runs or stores Lua scripts, such as EVAL. The node of the client runs them.
    Script(ScriptCommand),
    /// A command that shows users or their rights.
    Acl(AclCommand),
}

impl Command {
    /// The arguments of HRANDFIELD.
    #[inline]
    pub fn random_fields_mut(&mut self) -> Option<&mut RandomFields> {
        let Self::Op(Op::HashRead(HashRead { query: HashQuery::Random(random), .. })) = self else {
            return None;
        };
        Some(random)
    }

    /// Qualifies the keys of a command that has just been parsed. `database` is `None` after a
    /// refused SELECT.
    ///
    /// # Errors
    /// If the command needs a database and there is none. See also `Op::qualify`.
    #[inline]
    pub fn qualify(&mut self, database: Option<Database>) -> Result<(), Failure> {
        let selected = || database.ok_or_else(no_database);
        match self {
            Self::Op(op) if database.is_some() || op.needs_database() => return op.qualify(selected()?),
            Self::Connection(ConnectionCommand::CancelFill { key, .. }) => selected()?.qualify(key),
            Self::Connection(ConnectionCommand::Watch(keys))
            | Self::Script(ScriptCommand::Run(Eval { keys, .. })) => {
                let database = selected()?;
                // Libraries pass an empty name for a key that the script does not need.
                keys.iter_mut().filter(|key| !key.is_empty()).for_each(|key| database.qualify(key));
            }
            _ => {}
        }
        Ok(())
    }
}

/// The error for a command on keys while its connection has no database.
#[must_use]
pub fn no_database() -> Failure {
    let text = "no database is selected, because a SELECT has failed or its transaction has; send SELECT with a \
                database from 0 to 15 that this user may use, or correct the database in the URL";
    Failure { code: Code::Err, text: text.to_owned() }
}

/// The script that a command names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptSource {
    /// The text of the script.
    Text(Bytes),
    /// The SHA-1 of the text as 40 lower-case hexadecimal digits.
    Sha(Bytes),
}

/// `EVAL script number-of-keys [key ...] [argument ...]` and its variants: runs a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eval {
    /// The script.
    pub script: ScriptSource,
    /// The keys, which the script sees as the table KEYS.
    pub keys: Vec<Bytes>,
    /// The other arguments, which the script sees as the table ARGV.
    pub args: Vec<Bytes>,
    /// True for EVAL_RO and EVALSHA_RO: the script may not change anything.
    pub read_only: bool,
}

/// A command about scripts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptCommand {
    /// EVAL, EVALSHA, EVAL_RO and EVALSHA_RO: run a script.
    Run(Eval),
    /// SCRIPT LOAD: stores a script.
    Load(Bytes),
    /// SCRIPT EXISTS: says for each SHA-1 whether its script is known.
    Exists(Vec<Bytes>),
    /// SCRIPT FLUSH: removes all stored scripts.
    Flush,
}

pub(super) type Parsed = Result<Command, Failure>;

pub(super) fn op(op: Op) -> Parsed {
    Ok(Command::Op(op))
}

pub(super) fn connection(command: ConnectionCommand) -> Parsed {
    Ok(Command::Connection(command))
}
