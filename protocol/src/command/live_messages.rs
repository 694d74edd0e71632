//! Parses the commands about live messages: SUBSCRIBE, PUBLISH, PUBSUB and related ones.

use bytes::Bytes;

use super::argument_reader::Words;
use super::parsed::{Command, Parsed};
use crate::live_messages::{ChannelFilter, ChannelKind, ChannelNames, LiveCommand, LiveMessage};

fn live(command: LiveCommand) -> Parsed {
    Ok(Command::Live(command))
}

fn channels(words: &mut Words<'_>, kind: ChannelKind) -> Result<ChannelNames, crate::reply::Failure> {
    let what = if kind == ChannelKind::Pattern { "pattern" } else { "channel" };
    Ok(ChannelNames { kind, names: words.names(what)? })
}

pub(super) fn subscribe_channels(words: &mut Words<'_>) -> Parsed {
    live(LiveCommand::Subscribe(channels(words, ChannelKind::Channel)?))
}

pub(super) fn subscribe_patterns(words: &mut Words<'_>) -> Parsed {
    live(LiveCommand::Subscribe(channels(words, ChannelKind::Pattern)?))
}

pub(super) fn subscribe_sharded(words: &mut Words<'_>) -> Parsed {
    live(LiveCommand::Subscribe(channels(words, ChannelKind::Sharded)?))
}

pub(super) fn unsubscribe_channels(words: &mut Words<'_>) -> Parsed {
    live(LiveCommand::Unsubscribe(channels(words, ChannelKind::Channel)?))
}

pub(super) fn unsubscribe_patterns(words: &mut Words<'_>) -> Parsed {
    live(LiveCommand::Unsubscribe(channels(words, ChannelKind::Pattern)?))
}

pub(super) fn unsubscribe_sharded(words: &mut Words<'_>) -> Parsed {
    live(LiveCommand::Unsubscribe(channels(words, ChannelKind::Sharded)?))
}

fn message(words: &mut Words<'_>, is_sharded: bool) -> Parsed {
    let (channel, body) = (words.name("channel")?, words.value("message")?);
    live(LiveCommand::Publish(LiveMessage { is_sharded, channel, body }))
}

pub(super) fn publish_live(words: &mut Words<'_>) -> Parsed {
    message(words, false)
}

pub(super) fn publish_sharded(words: &mut Words<'_>) -> Parsed {
    message(words, true)
}

pub(super) fn pubsub(words: &mut Words<'_>) -> Parsed {
    let filter = |words: &mut Words<'_>, kind| {
        let pattern: Option<Bytes> = if words.rest.is_empty() { None } else { Some(words.name("pattern")?) };
        live(LiveCommand::Channels(ChannelFilter { kind, pattern }))
    };
    let word = words.next()?.to_ascii_uppercase();
    match &word[..] {
        b"CHANNELS" => filter(words, ChannelKind::Channel),
        b"SHARDCHANNELS" => filter(words, ChannelKind::Sharded),
        b"NUMSUB" => live(LiveCommand::NumSub(channels(words, ChannelKind::Channel)?)),
        b"SHARDNUMSUB" => live(LiveCommand::NumSub(channels(words, ChannelKind::Sharded)?)),
        b"NUMPAT" => live(LiveCommand::NumPat),
        _ => Err(words.syntax("unknown subcommand")),
    }
}
