//! Parses the arguments of the commands about the cluster and its nodes.

use super::argument_reader::{Words, failure, subcommand, unknown_subcommand};
use super::parsed::{Command, ConnectionCommand, NodeCommand, Parsed, op};
use crate::id::{NodeId, ShardId};
use crate::limits::{NODE_ID_MAX, SHARDS_MAX};
use crate::op::{MemberAdd, MemberOp, Op};
use crate::peer::SnapshotAt;
use crate::placement::{LeaderChoice, Zone};
use crate::reply::{Code, Failure};

pub(super) fn status(words: &mut Words<'_>) -> Parsed {
    if words.rest.is_empty() {
        return Ok(Command::Node(NodeCommand::Status));
    }
    match subcommand(words)?.as_str() {
        "TOPICS" => Ok(Command::Node(NodeCommand::StatusWithTopics)),
        "CLIENTS" => Ok(Command::Node(NodeCommand::StatusWithClients)),
        _ => Err(words.syntax("STATUS takes only TOPICS or CLIENTS")),
    }
}

pub(super) fn members(_: &mut Words<'_>) -> Parsed {
    Ok(Command::Node(NodeCommand::Members))
}

pub(super) fn member(words: &mut Words<'_>) -> Parsed {
    let name = subcommand(words)?;
    if name == "SPREAD" {
        return op(Op::Spread);
    }
    if words.rest.is_empty() {
        return Err(words.wrong_count());
    }
    if name == "LEAD" {
        return op(Op::Lead(leader_choice(words)?));
    }
    let known = ["ADD", "DRAIN", "REMOVE", "CANCEL"].contains(&name.as_str());
    if !known {
        return unknown_subcommand(words, &name);
    }
    let node = NodeId(words.number("the node id", 1, NODE_ID_MAX)?);
    op(Op::Member(match name.as_str() {
        "ADD" => MemberOp::Add(MemberAdd { node, peer_address: words.address("peer address")? }),
        "DRAIN" => MemberOp::Drain(node),
        "REMOVE" => MemberOp::Remove(node),
        _ => MemberOp::Cancel(node),
    }))
}

fn leader_choice(words: &mut Words<'_>) -> Result<LeaderChoice, Failure> {
    let is_word = words.rest.first().and_then(|word| word.first()).is_some_and(u8::is_ascii_alphabetic);
    let keyword = if is_word { words.option(&["ZONE", "AUTO"], &mut 0)? } else { None };
    let optional_shard =
        |words: &mut Words<'_>| words.option(&["SHARD"], &mut 0)?.map(|_| shard(words)).transpose();
    Ok(match keyword {
        Some("ZONE") => {
            LeaderChoice::Zone(Zone::parse(&words.next()?).map_err(|why| failure(Code::Err, why))?)
        }
        Some(_) => LeaderChoice::Auto(optional_shard(words)?),
        None => {
            LeaderChoice::Node((NodeId(words.number("the node id", 1, NODE_ID_MAX)?), optional_shard(words)?))
        }
    })
}

fn shard(words: &mut Words<'_>) -> Result<ShardId, Failure> {
    let shard = words.number("the shard", 0, u64::from(SHARDS_MAX) - 1)?;
    Ok(ShardId(u16::try_from(shard).expect("the number is below SHARDS_MAX")))
}

pub(super) fn leader(_: &mut Words<'_>) -> Parsed {
    Ok(Command::Node(NodeCommand::Leader))
}

pub(super) fn shards(_: &mut Words<'_>) -> Parsed {
    Ok(Command::Node(NodeCommand::Shards))
}

pub(super) fn snapshot(words: &mut Words<'_>) -> Parsed {
    if words.rest.is_empty() {
        return Ok(Command::Node(NodeCommand::Snapshot));
    }
    match subcommand(words)?.as_str() {
        "LIST" => Ok(Command::Node(NodeCommand::Snapshots)),
        "SAVED" => Ok(Command::Connection(ConnectionCommand::BackupSaved)),
        "READ" => {
            let shard = shard(words)?;
            let index = words.number("the index", 1, i64::MAX as u64)?;
            let offset = words.number("the offset", 0, i64::MAX as u64)?;
            Ok(Command::Node(NodeCommand::SnapshotRead(SnapshotAt {
                shard,
                index,
                of_messages: false,
                offset,
            })))
        }
        name => {
            let name = name.to_owned();
            unknown_subcommand(words, &name)
        }
    }
}
