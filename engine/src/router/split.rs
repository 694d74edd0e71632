//! Divides a command among the shards that must execute it, and merges their replies into one.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{KEYS_PER_COMMAND_MAX, VALUES_MAX};
use quorate_protocol::op::{
    Cursor, Home, ListCursor, Merge, Op, PrefixReply, shard_of, shard_of_key, shard_of_topic,
};
use quorate_protocol::reply::{Code, Reply};

/// Determines how the replies of several shards are combined into one reply to the client.
#[derive(Debug, Default)]
pub(super) enum Gather {
    /// Each shard replies with a number. The client gets their sum.
    #[default]
    Sum,
    /// If every shard replies OK, the client gets OK.
    AllOk,
    /// The client gets one value for each key, in the order of the request. The list contains the
    /// shard of each key.
    Values(Box<[ShardId]>),
    /// Each shard replies with a list. The client gets all lists as one.
    Joined,
    /// Like `Joined`, and the topic with the most messages comes first.
    MostMessagesFirst,
    /// A page of SCAN or of another list that is read one shard after the other. The value is the
    /// number of shards. After the last shard, the client gets the cursor 0, which ends the scan.
    Page(u16),
    /// See `PrefixReply::merge`.
    Prefix,
}

/// The shards that must execute a command.
pub(super) enum Split {
    /// One shard gets the whole command, and the client gets its reply.
    Whole(ShardId),
    /// Each of these shards gets a command.
    Parts(Vec<(ShardId, Op)>, Gather),
}

#[inline]
pub(super) fn split(op: &Op, shards: u16) -> Result<Split, Reply> {
    if let Op::Del(keys) = op
        && keys.len() > KEYS_PER_COMMAND_MAX
    {
        let text = format!(
            "{} keys in one command exceed the limit of {KEYS_PER_COMMAND_MAX}; send several commands",
            keys.len()
        );
        return Err(Reply::error(Code::TooBig, text));
    }
    let page = |shard| Split::Parts([(ShardId(shard), op.clone())].into(), Gather::Page(shards));
    Ok(match op.home() {
        Home::First => Split::Whole(ShardId::FIRST),
        Home::Lock(name) => Split::Whole(shard_of(name, shards)),
        Home::Key(key) => Split::Whole(shard_of_key(key, shards)),
        Home::Topic(name) => Split::Whole(shard_of_topic(name, shards)),
        Home::Together | Home::Each(_) if shards == 1 => Split::Whole(ShardId::FIRST),
        Home::Together => Split::Whole(common_shard(op, shards)?),
        Home::Each(merge) => Split::Parts(op.split(shards), gather(merge, op, shards)),
        Home::All(merge) => Split::Parts(
            (0..shards).map(|shard| (ShardId(shard), op.clone())).collect(),
            gather(merge, op, shards),
        ),
        Home::Cursor(cursor) => match Cursor::read(cursor) {
            Some(at) if at.shard < shards => page(at.shard),
            _ => return Err(Reply::error(Code::Err, "invalid cursor")),
        },
        Home::Page(shard) if shard < shards => page(shard),
        Home::Page(_) => return Err(Reply::error(Code::Err, "invalid cursor; begin again with 0")),
    })
}

fn gather(merge: Merge, op: &Op, shards: u16) -> Gather {
    match merge {
        Merge::Sum => Gather::Sum,
        Merge::AllOk => Gather::AllOk,
        Merge::Concatenate => Gather::Joined,
        Merge::MostMessagesFirst => Gather::MostMessagesFirst,
        Merge::Prefix => Gather::Prefix,
        Merge::ByKey => Gather::Values(op.keys().into_iter().map(|key| shard_of_key(key, shards)).collect()),
    }
}

/// Returns the shard of a command whose names must all be in the same shard, or an error if they
/// are not.
fn common_shard(op: &Op, shards: u16) -> Result<ShardId, Reply> {
    let mut homes = op.shards(shards).into_iter();
    match (homes.next(), homes.next()) {
        (first, None) => Ok(first.unwrap_or(ShardId::FIRST)),
        _ => {
            let text = "Keys in request don't hash to the same slot: its locks, topics and keys lie in different \
                        shards; give their names a common {tag}, as in {cart}:1 and {cart}:2";
            Err(Reply::error(Code::CrossSlot, text))
        }
    }
}

pub(super) fn finish_scan_page(reply: Reply, gather: &Gather) -> Reply {
    let (Gather::Page(shards), Reply::Array(values)) = (gather, &reply) else { return reply };
    let [Reply::Bulk(cursor), names] = &values[..] else { return reply };
    let number = core::str::from_utf8(cursor).ok().and_then(|digits| digits.parse().ok());
    let of_scan = number.and_then(Cursor::read).map(|cursor| cursor.shard);
    match of_scan.or_else(|| Some(ListCursor::parse(cursor)?.shard)) {
        Some(shard) if shard >= *shards => Reply::Array([Reply::text("0"), names.clone()].into()),
        _ => reply,
    }
}

pub(super) fn merge(shards: Vec<ShardId>, replies: Vec<Reply>, gather: &Gather) -> Reply {
    let list = |reply| if let Reply::Array(values) = reply { values } else { Vec::new() };
    let values = match gather {
        Gather::Sum => {
            return Reply::Int(
                replies.iter().map(|reply| if let Reply::Int(n) = reply { *n } else { 0 }).sum(),
            );
        }
        Gather::AllOk => return Reply::OK,
        Gather::Prefix => return PrefixReply::merge(replies),
        Gather::Values(order) => {
            let lists = replies.into_iter().map(|reply| list(reply).into_iter());
            let mut lists: BTreeMap<ShardId, _> = shards.into_iter().zip(lists).collect();
            let next = |shard| lists.get_mut(shard)?.next();
            Reply::Array(order.iter().map(next).map(|value| value.unwrap_or(Reply::Nil)).collect())
        }
        Gather::MostMessagesFirst => most_messages_first(replies.into_iter().flat_map(list).collect()),
        Gather::Joined | Gather::Page(_) => Reply::Array(replies.into_iter().flat_map(list).collect()),
    };
    if values.weight() <= VALUES_MAX {
        return values;
    }
    let text = format!("the reply would exceed {VALUES_MAX} bytes; request less data at a time");
    Reply::error(Code::TooBig, text)
}

/// Sorts the rows of QSTATS as each shard has sorted its own.
fn most_messages_first(mut rows: Vec<Reply>) -> Reply {
    let number = |row: &Reply, name: &str| {
        let Reply::Map(fields) = row else { return None };
        fields.iter().find_map(|field| match field {
            (Reply::Bulk(key), Reply::Int(number)) if key == name => Some(*number),
            _ => None,
        })
    };
    rows.sort_by_cached_key(|row| core::cmp::Reverse([number(row, "messages"), number(row, "published")]));
    Reply::Array(rows)
}
