//! Performs the effects of an engine on a simulated disk and network. The caller decides when the
//! resulting inputs arrive.

use quorate_engine::effect::{Effect, Input, Level, Side};
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::{SnapshotFrame, SnapshotPiece};

use super::disk::Disk;

/// What follows from an effect.
#[allow(clippy::large_enum_variant, reason = "each value is matched at once")]
pub(crate) enum Outcome {
    /// The disk has done its work, and this input tells the engine.
    DiskDone(Input),
    /// An input for another node.
    Sent(NodeId, Input),
    Logged(Level, String),
    /// An effect on connections, caches or users, which is not performed here.
    ForServer(Effect),
    Nothing,
}

/// Panics if the engine wants to stop its process.
pub(crate) fn perform(from: NodeId, disk: &mut Disk, effect: Effect) -> Outcome {
    match effect {
        Effect::Persist(persist) => {
            let seq = persist.seq;
            disk.persist(persist);
            Outcome::DiskDone(Input::Persisted(seq))
        }
        Effect::Background { number, ios } => {
            disk.perform(ios);
            Outcome::DiskDone(Input::BackgroundDone(number))
        }
        Effect::Map(file) => Outcome::DiskDone(Input::Mapped { file, bytes: disk.map(file) }),
        Effect::ReadLog { shard, from } => {
            Outcome::DiskDone(Input::LogRead { shard, from, entries: disk.read_log(shard, from) })
        }
        Effect::ReadPiece { conn, request, parts } => {
            Outcome::DiskDone(Input::PieceRead { conn, request, bytes: Ok(disk.read(&parts)) })
        }
        Effect::LoadPages(load) => Outcome::DiskDone(Input::PagesLoaded(load)),
        Effect::BypassCache(_) => Outcome::Nothing,
        Effect::SendPiece { to, at, parts } => {
            let bytes = disk.read(&parts).unwrap_or_default();
            Outcome::Sent(
                to,
                Input::Snapshot { from, frame: SnapshotFrame::Piece(SnapshotPiece { at, bytes }) },
            )
        }
        Effect::Snapshot { to, frame } => Outcome::Sent(to, Input::Snapshot { from, frame }),
        Effect::Raft { to, frame } => Outcome::Sent(to, Input::Raft { from, frame: Box::new(frame) }),
        Effect::Link { peer, side, frame } => {
            let side = if side == Side::Opener { Side::Reached } else { Side::Opener };
            Outcome::Sent(peer, Input::Link { peer: from, side, frame })
        }
        Effect::Log(level, line) => Outcome::Logged(level, line),
        Effect::LogEvent(level, event) => Outcome::Logged(level, event.to_string()),
        Effect::Stop(why) => panic!("node {} stops: {why}", from.0),
        Effect::Reply { .. }
        | Effect::Push { .. }
        | Effect::Close { .. }
        | Effect::Sentinel(_)
        | Effect::MessagesMissed(_)
        | Effect::Members(_)
        | Effect::FeatureLevel(_)
        | Effect::Users(_)
        | Effect::UsersValidUntil(_)
        | Effect::Cache(_)
        | Effect::Track(_) => Outcome::ForServer(effect),
    }
}
