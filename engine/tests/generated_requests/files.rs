//! Takes a state through a snapshot, a backup and a restore.

use bytes::{Bytes, BytesMut};
use quorate_engine::backup_restore::{count_elapsed_time, restore_shard};
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::journal::Meta;
use quorate_engine::snapshot::{Header, Loader, Writer};
use quorate_engine::state::State;
use quorate_protocol::backup::{self, Head, Part, Piece, Reader};
use quorate_protocol::wire::Wire;

/// Completes a snapshot that began when the state had `digest`. Returns the file, and the state
/// that it gives.
pub(crate) fn write_and_load(
    (mut writer, digest): (Writer, u64),
    state: &mut State,
    meta: &Meta,
    bug: ActiveBug,
) -> Result<(Bytes, State), String> {
    let slices = Vec::from_iter(std::iter::from_fn(|| writer.slice(state)).map(|(_, slice)| slice));
    let file = Bytes::from(slices.concat());
    if let Some(why) = writer.defect() {
        return Err(format!("the writer refuses its snapshot: {why}"));
    }
    let loaded = load(writer.header(), file.clone(), meta, bug)?;
    if loaded.digest() == digest { Ok((file, loaded)) } else { Err("the loaded state differs".into()) }
}

fn load(header: &Header, file: Bytes, meta: &Meta, bug: ActiveBug) -> Result<State, String> {
    let mut loader = Loader::new(header.shard, header.index, meta);
    loader.state().set_bug(bug);
    loader.take(file);
    match loader.work(&mut usize::MAX.clone()) {
        Ok(true) => Ok(loader.into_state().1),
        other => Err(format!("a snapshot does not load: {other:?}")),
    }
}

/// Returns the first state of a cluster that is restored from a backup with this snapshot.
pub(crate) fn back_up_and_restore(
    header: &Header,
    file: &Bytes,
    meta: &Meta,
) -> Result<(Header, State), String> {
    let &Header { shard, index, term, time, .. } = header;
    let part = Part { shard, index, term, time, bytes: file.len() as u64 };
    let (mut backup, mut checksum) = (BytesMut::new(), backup::Writer::default());
    for bytes in [&Head::new(meta.cluster, 1, 0).to_wire(), &part.to_wire(), file] {
        checksum.update(bytes);
        backup.extend_from_slice(bytes);
    }
    backup.extend_from_slice(&checksum.tail());

    let (mut reader, mut pieces) = (Reader::new(), Vec::new());
    while let Some(piece) =
        reader.next(&mut backup).map_err(|why| format!("a backup does not load: {why}"))?
    {
        if let Piece::Bytes(bytes) = piece {
            pieces.push(bytes);
        }
    }
    assert!(reader.is_done(), "the backup is complete");
    let saved = load(header, pieces.concat().into(), meta, ActiveBug::default())?;
    let key_bytes = saved.keys.bytes();
    let (header, mut state) = restore_shard(header, saved, meta, 1)?;
    count_elapsed_time(&header, &mut state, 1_800_000_000_000);
    let snapshot = (Writer::new(header.clone(), &mut state), state.digest());
    let (_, restored) = write_and_load(snapshot, &mut state, meta, ActiveBug::default())?;
    assert_eq!(restored.keys.bytes(), key_bytes, "a restore keeps the keys");
    Ok((header, restored))
}
