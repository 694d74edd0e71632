//! Loads the sound chunks of a damaged snapshot file.
//!
//! A snapshot contains the users, the sessions and locks, then the keys, then the queues and
//! scripts. Users and keys do not depend on each other, so every one that can be read is used. The
//! rows of the other parts refer to each other, so such a part is used only if all of it is sound.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ShardId;
use quorate_protocol::snapshot_chunks::{FOOTER, FRAME, ROWS};

use super::empty_state::state_without_data;
use crate::journal::Meta;
use crate::snapshot::{Header, Sections, chunk_at};
use crate::state::State;
use crate::state::queues::Queues;
use crate::state::table_id::TableId;

/// The length of the last chunk, which contains no rows.
const FOOTER_BYTES: usize = FRAME + 16;

/// The state of a snapshot, and descriptions of what it lacks.
pub(super) type Loaded = (State, Vec<String>);

/// Returns what is left of the state, and descriptions of what is lost. `None` if no chunk with
/// rows is sound. The header of the file must be sound.
///
/// # Errors
/// If a sound chunk cannot be decoded.
pub(super) fn load(header: &Header, file: &Bytes, meta: &Meta) -> Result<Option<Loaded>, &'static str> {
    let chunk = |offset| chunk_at(file, (header.shard, header.index), offset);
    let mut state = State::empty(header.shard, meta);
    let (mut has_rows, mut has_sessions, mut has_queues) = (false, true, true);
    let (mut offset, mut has_keys, mut sound_bytes) = (0, true, 0);
    loop {
        match chunk(offset) {
            Some((FOOTER, _)) => break,
            Some((kind, payload)) => {
                offset += FRAME + payload.len();
                sound_bytes += FRAME + payload.len();
                if kind == ROWS {
                    Sections::new(payload).load(&mut state, &mut usize::MAX.clone()).map_err(|why| why.0)?;
                    has_rows = true;
                }
            }
            None if offset + FOOTER_BYTES == file.len() => break,
            None => {
                has_sessions &= !state.keys.is_empty() || !state.queues.is_empty();
                let next = (offset..file.len().saturating_sub(FRAME))
                    .find(|&at| begins_with_keys(&file[at + FRAME..]) && chunk(at).is_some());
                has_keys &= !state.queues.is_empty();
                let Some(next) = next else {
                    has_queues = false;
                    break;
                };
                offset = next;
            }
        }
    }
    if !has_rows {
        return Ok(None);
    }
    let mut losses = Vec::new();
    if !has_queues {
        state.queues = Queues::new(meta.shards);
        losses.push(format!(
            "all topics and messages up to entry {}, because the snapshot is damaged",
            header.index
        ));
    }
    if !has_keys {
        // The row with the clock may be lost. The next leader logs its clock again.
        state.keys.set_clock(0);
        losses.push(format!(
            "keys, because only {sound_bytes} bytes of the snapshot are usable; its file has {}",
            file.len()
        ));
    }
    if !has_sessions {
        // The row with the version follows the last user.
        if header.shard == ShardId::FIRST
            && header.level().has(LevelChange::Users)
            && state.users.version() == 0
        {
            losses
                .push(format!("users up to entry {}, if the cluster had any; check ACL LIST", header.index));
        }
        state = without_sessions(state, header, meta)?;
        losses.push(format!(
            "writes after entry {} that needed a session or a lock of that time",
            header.index
        ));
    }
    if !losses.is_empty() {
        state.forget_restores();
    }
    state.share_downtime();
    state.begin_entry(header.level());
    Ok(Some((state, losses)))
}

fn begins_with_keys(payload: &[u8]) -> bool {
    let number = payload.first_chunk().copied().map(u64::from_le_bytes);
    number.and_then(TableId::from_number).and_then(TableId::database).is_some()
}

/// Keeps only the keys, the topics and the users of a state whose sessions are lost.
fn without_sessions(old: State, header: &Header, meta: &Meta) -> Result<State, &'static str> {
    let mut state = state_without_data(header, meta)?;
    state.downtime = old.downtime;
    state.keys = old.keys;
    state.queues = old.queues;
    state.queues.restore(header.level());
    state.users = old.users.restored();
    Ok(state)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::command::{Command, parse};
    use quorate_protocol::feature_level::FeatureLevel;
    use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, LogPos, NodeId};
    use quorate_protocol::peer::Work;

    use super::*;
    use crate::engine::founding;
    use crate::snapshot::{Writer, read_header};
    use crate::state::outcome::{Ctx, Outcomes, Requester};

    /// Damages a snapshot of which the first half are 200 users, and the second half keys. Returns
    /// the number of salvaged users, and true if a loss of users is reported.
    fn salvage_users(damaged_percent: usize) -> (usize, bool) {
        let (shard, level, node) = (ShardId::FIRST, FeatureLevel::NEWEST, NodeId(1));
        let founders = [(node, "peer".into())].into();
        let meta =
            Meta { cluster: ClusterId(1), node, identity: Identity(1), boot: Boot(1), shards: 1, founders };
        let mut state = State::new(shard, &meta);
        state.begin_entry(level);
        let patterns: String = (0..60).map(|n| format!(" ~{n:0250}")).collect();
        let users = (0..200).map(|n| format!("ACL SETUSER u{n}{patterns}"));
        for (index, line) in (1..).zip(users.chain((0..3000).map(|n| format!("SET k{n} {n:01000}")))) {
            let words: Vec<Bytes> = line.split(' ').map(|word| String::from(word).into()).collect();
            let Ok(Command::Op(op)) = parse(&words) else { panic!("{line}") };
            let ctx = Ctx { at: LogPos { index, offset: 1 }, time: 0, level };
            let requester = Requester { conn: ConnId::default(), request: index, client: None };
            state.apply(&ctx, &requester, Work::Op(op), &mut Outcomes::new());
        }
        let mut writer = Writer::new(Header::new(shard, (9999, 1), 0, founding(shard, &meta)), &mut state);
        let mut file = Vec::new();
        while let Some((_, slice)) = writer.slice(&mut state) {
            file.extend(slice);
        }
        let damaged = file.len() * damaged_percent / 100;
        file[damaged] ^= 1;
        let file = Bytes::from(file);
        let (state, losses) = load(&read_header(&file, shard, 9999).unwrap(), &file, &meta).unwrap().unwrap();
        (state.users.page(0).user_versions.len(), losses.iter().any(|loss| loss.starts_with("users")))
    }

    #[test]
    fn the_users_before_the_damage_are_kept_and_a_loss_of_others_is_reported() {
        assert_eq!(salvage_users(80), (200, false));
        let (users, is_reported) = salvage_users(35);
        assert!((1..200).contains(&users) && is_reported, "{users} users");
    }
}
