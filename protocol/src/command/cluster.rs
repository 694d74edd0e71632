//! Parses the arguments of the commands about the cluster and its nodes.

use super::argument_reader::{Words, subcommand, unknown_subcommand};
use super::parsed::{Command, NodeCommand, Parsed, op};
use crate::id::{NodeId, ShardId};
use crate::limits::{NODE_ID_MAX, SHARDS_MAX};
use crate::op::{MemberAdd, MemberOp, Op};
use crate::peer::SnapshotAt;

pub(super) fn status(_: &mut Words<'_>) -> Parsed {
    Ok(Command::Node(NodeCommand::Status))
}

pub(super) fn members(_: &mut Words<'_>) -> Parsed {
    Ok(Command::Node(NodeCommand::Members))
}

pub(super) fn member(words: &mut Words<'_>) -> Parsed {
    let name = subcommand(words)?;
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
        "READ" => {
            let shard = words.number("the shard", 0, u64::from(SHARDS_MAX) - 1)?;
            let shard = ShardId(u16::try_from(shard).expect("the number is below SHARDS_MAX"));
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
