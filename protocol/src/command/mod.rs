//! Parses requests into commands, and describes the commands.
//!
//! `table.rs` is the table of all commands. The parser, the replies to HELP and COMMAND, and
//! docs/commands.md (`docs.rs`) use this table. Binary frames may name a command by its number in
//! the table.
//!
//! Invariant: an unknown or unsupported command or option causes an error. It is never ignored.

mod argument_reader;
mod binary_transaction;
mod client_tracking;
mod docs;
mod keys;
mod live_messages;
mod parse;
mod queues;
mod scripts;
mod table;

use bytes::Bytes;

pub use argument_reader::Words;
pub use binary_transaction::ExecArgs;
pub use client_tracking::{Track, Tracks};
pub use docs::{command_count, command_docs, command_info, command_list, help, markdown};
pub use scripts::{Eval, ScriptCommand, ScriptSource};
pub use table::{Family, Flags, Resend, Spec, TABLE, find, find_number};

use crate::aliases;
use crate::id::{ClientId, ShardId};
use crate::limits::REQUEST_MAX;
use crate::live_messages::LiveCommand;
use crate::op::Op;
use crate::peer::SnapshotAt;
use crate::reply::{Code, Failure, Reply};

/// HELLO, INFO and scripts report this version of Redis. Client libraries derive from it which
/// features they can use.
pub const REDIS_VERSION: &str = "7.4.0";

/// A command about the cluster that one node answers without asking others. The reply shows what
/// this node knows, which may be out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCommand {
    /// STATUS: shows the state of this node.
    Status,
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
        /// True if the client sent credentials.
        auth: bool,
        /// The new name of the connection.
        name: Option<Bytes>,
    },
    /// AUTH …: authenticates the client.
    Auth,
    /// CLIENT ID: returns the id of the connection.
    ClientId,
    /// CLIENT GETNAME: returns the name of the connection.
    ClientGetName,
    /// CLIENT SETNAME name: changes the name of the connection.
    ClientSetName(Bytes),
    /// CLIENT SETINFO attribute value: stores the name or the version of the client's library.
    ClientSetInfo(Bytes, Bytes),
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
    /// HELP [command]: explains a command, or lists all.
    Help(Option<Bytes>),
    /// SELECT 0: selects database 0, the only one.
    Select,
    /// SELECT with another number: returns an error and closes the connection.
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
}

impl ConnectionCommand {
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
            Self::Select => Some(Reply::OK),
            _ => None,
        }
    }
}

/// The connections that CLIENT KILL closes: those that match all filters.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientKill {
    /// `ID n`: closes only the connection with this id.
    pub id: Option<u64>,
    /// `ADDR ip:port`, or only `ip:port`: closes only the connection from this address.
    pub address: Option<String>,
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
}

/// Parses a request: the name of a command and its arguments.
///
/// # Errors
/// When the request is invalid. The error says what is wrong and what to send instead.
pub fn parse(args: &[Bytes]) -> Result<Command, Failure> {
    let Some((verb, rest)) = args.split_first() else {
        return Err(failure(Code::Err, "empty request; send HELP for a list of commands"));
    };
    let Some(spec) = find(verb).or_else(|| find(aliases::command_name(verb))) else {
        return Err(unknown(verb, rest));
    };
    parse_as(spec, rest)
}

/// Parses the arguments of a known command.
///
/// # Errors
/// When the arguments are invalid. The error says what is wrong and what to send instead.
pub fn parse_as(spec: &'static Spec, rest: &[Bytes]) -> Result<Command, Failure> {
    let words = rest.len() + 1;
    let fits =
        usize::try_from(spec.arity).map_or_else(|_| words >= spec.arity.unsigned_abs(), |n| words == n);
    if !fits {
        let name = spec.name.to_ascii_lowercase();
        let text = format!("wrong number of arguments for '{name}' command; usage: {}", spec.syntax);
        return Err(failure(Code::Err, text));
    }
    debug_assert!(
        rest.iter().map(Bytes::len).sum::<usize>() <= 4 * REQUEST_MAX,
        "the decoders limit the length of a request"
    );
    let mut words = Words::new(spec, rest);
    let command = (spec.parse)(&mut words)?;
    words.end()?;
    Ok(command)
}

fn failure(code: Code, text: impl Into<String>) -> Failure {
    Failure { code, text: text.into() }
}

/// The error for an unknown command shows at most this many bytes of each word of the request, as
/// in Redis.
const SHOWN_BYTES_MAX: usize = 128;

fn unknown(verb: &Bytes, rest: &[Bytes]) -> Failure {
    let shown = |bytes: &Bytes| bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string();
    let name = shown(verb);
    if let Some(alternative) = table::alternative(verb) {
        let text = format!("{} is not implemented yet; {alternative}", name.to_ascii_uppercase());
        return failure(Code::Err, text);
    }
    let mut text = format!("unknown command '{name}', with args beginning with: ");
    for arg in rest {
        if text.len() > 2 * SHOWN_BYTES_MAX {
            break;
        }
        text.push_str(&format!("'{}' ", shown(arg)));
    }
    failure(Code::Err, text)
}

#[cfg(test)]
mod tests;
