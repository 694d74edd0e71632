//! Parses the arguments of the commands about the client's connection itself.

use bytes::Bytes;

use super::argument_reader::{
    LOOKUPS_MAX, REPEATED_ARGS_MAX, Words, failure, integer, shown, subcommand, unknown_subcommand,
};
use super::client_tracking::track;
use super::parsed::{
    ClientKill, ClientSwitch, Command, ConnectionCommand, Credentials, NodeCommand, Parsed, SlowLogCommand,
    connection,
};
use crate::acl::{DEFAULT_USER, PasswordHash};
use crate::database::Database;
use crate::feature_level::FeatureLevel;
use crate::id::{ClientId, ShardId};
use crate::limits::{CLIENT_NAME_MAX, SHARDS_MAX};
use crate::reply::{Code, Failure};

pub(super) fn ping(words: &mut Words<'_>) -> Parsed {
    let message = if words.rest.is_empty() { None } else { Some(words.next()?) };
    connection(ConnectionCommand::Ping(message))
}

pub(super) fn echo(words: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Echo(words.next()?))
}

pub(super) fn hello(words: &mut Words<'_>) -> Parsed {
    let mut version = None;
    if !words.rest.is_empty() {
        version = match integer(&words.next()?) {
            Some(2) => Some(2),
            Some(3) => Some(3),
            Some(_) => {
                return Err(failure(Code::NoProto, "unsupported protocol version; send HELLO 2 or HELLO 3"));
            }
            None => return Err(failure(Code::Err, "Protocol version is not an integer or out of range")),
        };
    }
    let (mut auth, mut name, mut seen) = (None, None, 0);
    // The usual error would show the unknown word, which may be a password.
    let unknown = words.syntax("an option is unknown or repeated");
    while let Some(option) = words.option(&["AUTH", "SETNAME"], &mut seen).map_err(|_| unknown.clone())? {
        if option == "AUTH" {
            auth = Some(credentials(&words.next()?, &words.next()?));
        } else {
            name = Some(client_name(words.next()?, "Client name")?);
        }
    }
    connection(ConnectionCommand::Hello { version, auth, name })
}

pub(super) fn auth(words: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Auth(match core::mem::take(&mut words.rest) {
        [password] => credentials(DEFAULT_USER.as_bytes(), password),
        [user, password] => credentials(user, password),
        _ => return Err(words.syntax("too many arguments")),
    }))
}

fn credentials(user: &[u8], password: &[u8]) -> Box<Credentials> {
    Box::new(Credentials { user: Bytes::copy_from_slice(user), password: PasswordHash::of(password) })
}

pub(super) fn ready(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Ready)
}

/// Checks the name of a client or of its library. Spaces and line breaks are not allowed, because
/// CLIENT LIST shows each client on one line.
fn client_name(name: Bytes, what: &str) -> Result<Bytes, Failure> {
    if name.len() > CLIENT_NAME_MAX {
        let text = format!("{what} of {} bytes exceeds the limit of {CLIENT_NAME_MAX}", name.len());
        return Err(failure(Code::TooBig, text));
    }
    let text = format!("{what}s cannot contain spaces, newlines or special characters.");
    if name.iter().all(u8::is_ascii_graphic) { Ok(name) } else { Err(failure(Code::Err, text)) }
}

pub(super) fn client(words: &mut Words<'_>) -> Parsed {
    let name = subcommand(words)?;
    connection(match name.as_str() {
        "ID" => ConnectionCommand::ClientId,
        "GETNAME" => ConnectionCommand::ClientGetName,
        "SETNAME" => ConnectionCommand::ClientSetName(client_name(words.next()?, "Client name")?),
        "SETINFO" => {
            let attribute = words.next()?;
            if !attribute.eq_ignore_ascii_case(b"LIB-NAME") && !attribute.eq_ignore_ascii_case(b"LIB-VER") {
                let text = format!("Unrecognized option '{}'; use LIB-NAME or LIB-VER", shown(&attribute));
                return Err(failure(Code::Err, text));
            }
            let what = shown(&attribute).to_ascii_lowercase();
            ConnectionCommand::ClientSetInfo(attribute, client_name(words.next()?, &what)?)
        }
        "CAUSES" => ConnectionCommand::ClientSwitch(ClientSwitch::Causes, is_on(words, &name)?),
        "REMOVALS" => ConnectionCommand::ClientSwitch(ClientSwitch::Removals, is_on(words, &name)?),
        "LEVEL" => {
            let level = words.number("the level", 1, u16::MAX.into())?;
            let level = FeatureLevel(u16::try_from(level).unwrap_or(u16::MAX));
            return Ok(Command::Node(NodeCommand::RequireLevel(level)));
        }
        "INFO" => ConnectionCommand::ClientInfo,
        "LIST" => ConnectionCommand::ClientList,
        "KILL" => ConnectionCommand::ClientKill(client_kill(words)?),
        "TRACKING" | "CACHING" | "TRACKINGINFO" | "GETREDIR" => {
            ConnectionCommand::Track(track(&name, words)?)
        }
        "REPLY" | "PAUSE" | "UNPAUSE" | "NO-EVICT" | "NO-TOUCH" => {
            return Err(failure(
                Code::Err,
                format!("CLIENT {name} is not implemented yet; HELP CLIENT lists the subcommands"),
            ));
        }
        _ => return unknown_subcommand(words, &name),
    })
}

fn is_on(words: &mut Words<'_>, subcommand: &str) -> Result<bool, Failure> {
    match words.next().unwrap_or_default().to_ascii_uppercase().as_slice() {
        b"ON" => Ok(true),
        b"OFF" => Ok(false),
        _ => Err(words.syntax(&format!("CLIENT {subcommand} requires ON or OFF"))),
    }
}

fn client_kill(words: &mut Words<'_>) -> Result<ClientKill, Failure> {
    if let [address] = words.rest {
        let address = Some(shown(address));
        words.take_rest();
        return Ok(ClientKill { address, includes_sender: true, is_old_form: true, ..ClientKill::default() });
    }
    let (mut kill, mut seen) = (ClientKill::default(), 0);
    while let Some(option) = words.option(&["ID", "ADDR", "USER", "SKIPME"], &mut seen)? {
        match option {
            "ID" => kill.id = Some(words.number("ID", 1, i64::MAX as u64)?),
            "ADDR" => kill.address = Some(shown(&words.next()?)),
            "USER" => kill.user = Some(String::from_utf8_lossy(&words.next()?).into_owned()),
            _ => kill.includes_sender = words.next()?.eq_ignore_ascii_case(b"no"),
        }
    }
    if kill.id.is_none() && kill.address.is_none() && kill.user.is_none() {
        return Err(words.syntax("CLIENT KILL needs ID n, ADDR ip:port or USER name; CLIENT LIST shows them"));
    }
    Ok(kill)
}

pub(super) fn config(words: &mut Words<'_>) -> Parsed {
    match subcommand(words)?.as_str() {
        "GET" if words.rest.is_empty() => Err(words.syntax("CONFIG GET requires a parameter or pattern")),
        "GET" => connection(ConnectionCommand::ConfigGet(words.take_up_to(LOOKUPS_MAX, "pattern")?)),
        "SET" if words.rest.is_empty() || !words.rest.len().is_multiple_of(2) => {
            Err(words.syntax("CONFIG SET requires pairs of a name and a value"))
        }
        "SET" => {
            words.limit_rest(REPEATED_ARGS_MAX, "argument")?;
            let pairs = words.take_rest().chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
            connection(ConnectionCommand::ConfigSet(pairs))
        }
        "REWRITE" | "RESETSTAT" => Err(failure(
            Code::Err,
            "the configuration cannot be changed at run time; change the file or the flags and restart the node",
        )),
        name => {
            let name = name.to_owned();
            unknown_subcommand(words, &name)
        }
    }
}

pub(super) fn slow_log(words: &mut Words<'_>) -> Parsed {
    let name = subcommand(words)?;
    connection(ConnectionCommand::SlowLog(match name.as_str() {
        "GET" if words.rest.is_empty() => SlowLogCommand::Get(10),
        "GET" => match integer(&words.next()?) {
            Some(count @ -1..) => SlowLogCommand::Get(usize::try_from(count).unwrap_or(usize::MAX)),
            _ => return Err(failure(Code::Err, "count should be greater than or equal to -1")),
        },
        "LEN" => SlowLogCommand::Len,
        "RESET" => SlowLogCommand::Reset,
        "HELP" => return connection(ConnectionCommand::Help(Some(words.name.into()))),
        _ => return unknown_subcommand(words, &name),
    }))
}

pub(super) fn info(words: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Info(words.take_up_to(REPEATED_ARGS_MAX, "section")?))
}

pub(super) fn command(words: &mut Words<'_>) -> Parsed {
    if words.rest.is_empty() {
        return connection(ConnectionCommand::Command);
    }
    match subcommand(words)?.as_str() {
        "COUNT" => connection(ConnectionCommand::CommandCount),
        "LIST" => connection(ConnectionCommand::CommandList),
        "INFO" => connection(ConnectionCommand::CommandInfo(words.take_up_to(LOOKUPS_MAX, "name")?)),
        "DOCS" => connection(ConnectionCommand::CommandDocs(words.take_up_to(LOOKUPS_MAX, "name")?)),
        name => {
            let name = name.to_owned();
            unknown_subcommand(words, &name)
        }
    }
}

pub(super) fn help(words: &mut Words<'_>) -> Parsed {
    let verb = if words.rest.is_empty() { None } else { Some(words.next()?) };
    connection(ConnectionCommand::Help(verb))
}

pub(super) fn select(words: &mut Words<'_>) -> Parsed {
    connection(
        Database::new(words.integer()?).map_or(ConnectionCommand::SelectOther, ConnectionCommand::Select),
    )
}

pub(super) fn time(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Time)
}

pub(super) fn reset(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Reset)
}

pub(super) fn quit(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Quit)
}

pub(super) fn cancel(words: &mut Words<'_>) -> Parsed {
    let word = words.next()?;
    if word.eq_ignore_ascii_case(b"FILL") {
        let (key, has_failed) = (words.key()?, words.option(&["FAILED"], &mut 0)?.is_some());
        return connection(ConnectionCommand::CancelFill { key, has_failed });
    }
    // Unlike other numbers, a correlation id may need all 64 bits.
    match std::str::from_utf8(&word[..]).ok().and_then(|digits| digits.parse().ok()) {
        Some(id) => connection(ConnectionCommand::Cancel(id)),
        None => Err(words.syntax("the id must be the correlation id of a request, in decimal digits")),
    }
}

fn session_id(words: &mut Words<'_>) -> Result<ClientId, Failure> {
    words.number("the session id", 1, i64::MAX as u64).map(ClientId)
}

pub(super) fn session(words: &mut Words<'_>) -> Parsed {
    match subcommand(words)?.as_str() {
        "OPEN" if words.rest.is_empty() => connection(ConnectionCommand::SessionOpen(ShardId(0))),
        "OPEN" => {
            let shard = words.number("the shard", 0, u64::from(SHARDS_MAX) - 1)?;
            let shard = u16::try_from(shard).expect("the number is below SHARDS_MAX");
            connection(ConnectionCommand::SessionOpen(ShardId(shard)))
        }
        "RESUME" => connection(ConnectionCommand::SessionResume(session_id(words)?)),
        "CLOSE" => connection(ConnectionCommand::SessionClose(session_id(words)?)),
        name => {
            let name = name.to_owned();
            unknown_subcommand(words, &name)
        }
    }
}
