//! Commands that a connection answers without the engine: PING, HELLO, CLIENT, CONFIG, INFO,
//! SLOWLOG, COMMAND, HELP, TIME.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_protocol::command::{
    ConnectionCommand, REDIS_VERSION, command_count, command_docs, command_info, command_list, help,
    no_such_database,
};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resp::Dialect;

use super::node_handle::NodeHandle;
use super::{config_commands, info, sentinel_commands};
use crate::os::clock;

/// Runs a command. HELLO and RESET change `dialect`, beginning with their own reply. The caller
/// has checked the password of AUTH and HELLO.
pub(super) fn run(command: ConnectionCommand, dialect: &mut Dialect, node: &NodeHandle) -> Reply {
    let NodeHandle { conn, shared, client, .. } = node;
    match command {
        ConnectionCommand::Ping(_) | ConnectionCommand::Echo(_) | ConnectionCommand::Select(_) => {
            command.constant_reply().expect("these commands have a constant reply")
        }
        ConnectionCommand::SelectOther => Reply::Error(no_such_database().into()),
        ConnectionCommand::Ready => shared
            .why_not_ready((shared.description.node, shared.description.life))
            .map_or(Reply::OK, |why| Reply::error(Code::Loading, why)),
        ConnectionCommand::Hello { version, name, .. } => {
            *dialect = match version {
                Some(3) => Dialect::Resp3,
                Some(_) => Dialect::Resp2,
                None if *dialect == Dialect::Inline => Dialect::Resp2,
                None => *dialect,
            };
            hello(*dialect, name, node)
        }
        ConnectionCommand::Sentinel(command) => sentinel_commands::run(&command, shared),
        ConnectionCommand::ClientId => Reply::int(*conn),
        ConnectionCommand::ClientGetName => match client.address_and_name().1 {
            name if name.is_empty() => Reply::Nil,
            name => Reply::Bulk(name),
        },
        ConnectionCommand::ClientSetName(name) => {
            client.set_name(&name);
            Reply::OK
        }
        ConnectionCommand::ClientSetInfo(attribute, value) => {
            client.set_library_info(&attribute, &value);
            Reply::OK
        }
        ConnectionCommand::ClientInfo => Reply::text(client.line()),
        ConnectionCommand::ClientList => client.registry().list(),
        ConnectionCommand::ClientKill(_) => refuse("CLIENT KILL needs a text connection"),
        ConnectionCommand::ConfigGet(patterns) => config_commands::get(&patterns, shared),
        ConnectionCommand::ConfigSet(pairs) => config_commands::set(&pairs, shared),
        ConnectionCommand::SlowLog(command) => shared.slow_log.run(command),
        ConnectionCommand::BackupSaved => note_backup(node),
        ConnectionCommand::Info(sections) => Reply::text(info::text(&sections, shared, client.registry())),
        ConnectionCommand::Command => command_info(&[]),
        ConnectionCommand::CommandCount => command_count(),
        ConnectionCommand::CommandList => command_list(),
        ConnectionCommand::CommandInfo(names) => command_info(&names),
        ConnectionCommand::CommandDocs(names) => command_docs(&names),
        ConnectionCommand::Help(verb) => help(verb.as_deref(), *dialect == Dialect::Inline)
            .unwrap_or_else(|failure| Reply::Error(failure.into())),
        ConnectionCommand::Time => time(),
        ConnectionCommand::Reset => reset(dialect, node),
        ConnectionCommand::Auth(_)
        | ConnectionCommand::ClientSwitch(..)
        | ConnectionCommand::Quit
        | ConnectionCommand::Unwatch => Reply::OK,
        ConnectionCommand::Multi
        | ConnectionCommand::Exec
        | ConnectionCommand::Discard
        | ConnectionCommand::Watch(_) => refuse("this connection does not support transactions"),
        ConnectionCommand::Track(_) => {
            refuse("CLIENT TRACKING needs a RESP3 connection; send HELLO 3 on one")
        }
        ConnectionCommand::Cancel(_) | ConnectionCommand::CancelFill { .. } => {
            refuse("CANCEL needs the binary protocol; close the connection to end its wait")
        }
        ConnectionCommand::SessionOpen(_)
        | ConnectionCommand::SessionResume(_)
        | ConnectionCommand::SessionClose(_) => {
            refuse("client sessions need the binary protocol; see docs/protocol.md")
        }
    }
}

fn refuse(text: &str) -> Reply {
    Reply::error(Code::Err, text)
}

fn note_backup(node: &NodeHandle) -> Reply {
    node.shared.last_backup_unix_s.store(clock::wall().0, Ordering::Relaxed);
    Reply::OK
}

fn reset(dialect: &mut Dialect, node: &NodeHandle) -> Reply {
    node.client.set_name(b"");
    if *dialect == Dialect::Resp3 {
        *dialect = Dialect::Resp2;
    }
    Reply::Status("RESET")
}

fn hello(dialect: Dialect, name: Option<Bytes>, node: &NodeHandle) -> Reply {
    let proto = if dialect == Dialect::Resp3 { 3 } else { 2 };
    node.client.set_resp(proto);
    if let Some(name) = name {
        node.client.set_name(&name);
    }
    let fields = [
        ("server", Reply::text("redis")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::int(u64::from(proto))),
        ("id", Reply::int(node.conn)),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

/// Returns the reply to TIME.
fn time() -> Reply {
    let (seconds, micros) = clock::wall();
    Reply::Array(vec![Reply::text(seconds.to_string()), Reply::text(micros.to_string())])
}
