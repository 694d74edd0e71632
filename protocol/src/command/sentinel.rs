//! Parses SENTINEL and ROLE.

use super::argument_reader::{Words, subcommand, unknown_subcommand};
use super::parsed::{ConnectionCommand, MasterQuery, Parsed, SentinelCommand, connection};

pub(super) fn role(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Sentinel(SentinelCommand::Role))
}

pub(super) fn sentinel(words: &mut Words<'_>) -> Parsed {
    let command = match subcommand(words)?.as_str() {
        "HELP" => return connection(ConnectionCommand::Help(Some("SENTINEL".into()))),
        "MASTERS" => SentinelCommand::Masters,
        "MYID" => SentinelCommand::MyId,
        "GET-MASTER-ADDR-BY-NAME" => SentinelCommand::About(words.next()?, MasterQuery::Address),
        "MASTER" => SentinelCommand::About(words.next()?, MasterQuery::State),
        "REPLICAS" | "SLAVES" => SentinelCommand::About(words.next()?, MasterQuery::Replicas),
        "SENTINELS" => SentinelCommand::About(words.next()?, MasterQuery::Sentinels),
        "CKQUORUM" => SentinelCommand::About(words.next()?, MasterQuery::Quorum),
        name => {
            let Some(advice) = alternative(name) else { return unknown_subcommand(words, name) };
            words.rest = &[];
            SentinelCommand::Administer(advice)
        }
    };
    connection(ConnectionCommand::Sentinel(command))
}

/// Says what to use instead of a subcommand that administers the Sentinels of Redis.
fn alternative(subcommand: &str) -> Option<&'static str> {
    Some(match subcommand {
        "FAILOVER" | "SIMULATE-FAILURE" => {
            "to move the clients, restart the named node; to move a leader, use MEMBER LEAD"
        }
        "MONITOR" | "REMOVE" | "RESET" => {
            "use --sentinel-master for the name, and MEMBER ADD or MEMBER REMOVE for the nodes"
        }
        "SET" | "CONFIG" | "FLUSHCONFIG" | "DEBUG" => {
            "use the settings --sentinel-master and --sentinel-advertise"
        }
        "INFO-CACHE" | "IS-MASTER-DOWN-BY-ADDR" | "PENDING-SCRIPTS" => "use MEMBERS or STATUS",
        _ => return None,
    })
}
