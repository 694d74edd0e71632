//! Loads the sound chunks of a damaged snapshot file.
//!
//! A snapshot contains the sessions and locks, then the keys, then the queues and scripts. Keys do
//! not depend on each other, so every sound chunk of keys is used. The rows of the other parts
//! refer to each other, so such a part is used only if all of it is sound.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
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
                let begins_with_keys = |at: &usize| {
                    file[at + FRAME..].starts_with(&TableId::Keys.number().to_le_bytes())
                        && chunk(*at).is_some()
                };
                let next = (offset..file.len().saturating_sub(FRAME)).find(begins_with_keys);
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
        let State { keys, mut queues, .. } =
            core::mem::replace(&mut state, state_without_data(header, meta)?);
        queues.restore();
        (state.keys, state.queues) = (keys, queues);
        losses.push(format!(
            "writes after entry {} that needed a session or a lock of that time",
            header.index
        ));
    }
    state.begin_entry(header.level());
    Ok(Some((state, losses)))
}
