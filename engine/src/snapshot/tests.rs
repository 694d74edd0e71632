//! Tests snapshots of a changing state, and damaged snapshots.

use super::*;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ShardId;
use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, LogPos, NodeId};
use quorate_protocol::op::{Expiry, Fetch, Op, Peek, Pub, Set, Start, When};
use quorate_protocol::peer::Work;
use quorate_protocol::wire::Malformed;

use crate::collections::deferred_drop::DeferredDrop;
use crate::persistent_types::{Configuration, Meta};
use crate::state::State;
use crate::state::outcome::{Ctx, Outcomes, Requester};
use crate::state::work_budget::WorkBudget;

const SHARD: ShardId = ShardId(3);

fn meta() -> Meta {
    Meta {
        cluster: ClusterId(1),
        node: NodeId(1),
        identity: Identity(1),
        boot: Boot(1),
        shards: 4,
        founders: Vec::new(),
    }
}

fn apply(state: &mut State, index: u64, op: Op) {
    let requester = Requester { conn: ConnId::default(), request: index, client: None };
    let ctx = Ctx { at: LogPos { index, offset: 1 }, time: index, level: FeatureLevel::NEWEST };
    state.begin_entry(ctx.level);
    state.apply(&ctx, &requester, Work::Op(op), &mut Outcomes::new());
}

fn set(n: u64, size: usize) -> Op {
    let expiry = if n.is_multiple_of(3) { Expiry::After(n * 1000) } else { Expiry::Never };
    let value = Bytes::from(alloc::vec![7; size]);
    Op::Set(Set { key: format!("key{n}").into(), value, when: When::Always, expiry, get: false })
}

fn filled() -> State {
    let mut state = State::new(SHARD, &meta());
    for n in 1..=600 {
        let size = usize::try_from(n).unwrap() * 3;
        apply(&mut state, n, set(n, size));
        let (topic, body) = (Bytes::from(format!("topic{}", n % 7)), Bytes::from(alloc::vec![1; 500]));
        apply(
            &mut state,
            1000 + n,
            Op::Pub(
                Pub {
                    id: Some(format!("{n}").into()),
                    start: Start::After(n % 2),
                    ..Pub::new(topic.clone(), body)
                }
                .into(),
            ),
        );
        if n.is_multiple_of(5) {
            apply(&mut state, 2000 + n, Op::Fetch(Fetch::new(topic, 1)));
        }
    }
    let waits = Fetch { block: 5000, ..Fetch::new("empty", 1) };
    apply(&mut state, 9000, Op::Fetch(waits));
    state
}

/// Writes a snapshot, and calls `meanwhile` after each part of the file, so that a test can change
/// the state in between.
fn written(state: &mut State, mut meanwhile: impl FnMut(&mut State, u64)) -> Vec<u8> {
    let conf = Configuration::founding(Vec::new(), Vec::new());
    let mut writer = Writer::new(Header::new(SHARD, (9000, 2), 77, conf), state);
    let mut file = Vec::new();
    let mut turn = 10_000;
    while let Some((offset, bytes)) = writer.slice(state) {
        assert_eq!(offset, file.len() as u64, "slices have no gaps");
        file.extend_from_slice(&bytes);
        turn += 1;
        meanwhile(state, turn);
    }
    assert_eq!(writer.len(), file.len() as u64);
    file
}

fn loader() -> Loader {
    Loader::new(SHARD, 9000, &meta())
}

#[test]
fn a_snapshot_contains_the_state_at_its_start() {
    let mut state = filled();
    let digest = state.digest();
    let file = written(&mut state, |state, turn| {
        for n in 0..50 {
            apply(state, turn * 100 + n, set((turn * 37 + n * 11) % 900, 10));
        }
    });
    assert_ne!(state.digest(), digest, "the state has changed");
    let mut loader = loader();
    let mut complete = false;
    for piece in file.chunks(1000) {
        assert!(!complete, "no bytes follow the footer");
        complete = loader.feed(piece).unwrap();
    }
    assert!(complete);
    let (header, mut loaded) = loader.into_state();
    assert_eq!((header.index, header.term, header.time), (9000, 2, 77));
    assert_eq!(loaded.digest(), digest);
    assert_eq!(written(&mut loaded, |_, _| ()), file, "the same state has the same bytes on every node");
    assert_eq!(check(&Bytes::from(file), SHARD, 9000), Ok(header));
}

#[test]
fn derived_data_is_rebuilt_from_loaded_rows() {
    let mut state = filled();
    let file = written(&mut state, |_, _| ());
    let mut loader = loader();
    assert!(loader.feed(&file).unwrap());
    let (_, mut loaded) = loader.into_state();
    assert_eq!(loaded.next_deadline(), state.next_deadline());
    // The original and the loaded state must behave in the same way when time passes: keys expire,
    // and messages are delivered again.
    for (index, time) in [(20_000, 40_000), (20_001, 90_000), (20_002, 2_000_000)] {
        let mut outs = [Outcomes::new(), Outcomes::new()];
        for (state, out) in [&mut state, &mut loaded].into_iter().zip(&mut outs) {
            state.expire(
                &Ctx { at: LogPos { index, offset: 0 }, time, level: FeatureLevel::NEWEST },
                &mut WorkBudget::endless(),
                out,
            );
        }
        assert_eq!(outs[0], outs[1]);
        assert_eq!(state.digest(), loaded.digest());
    }
}

#[test]
fn every_changed_byte_of_a_snapshot_is_detected() {
    let mut state = State::new(SHARD, &meta());
    apply(&mut state, 1, set(1, 20));
    let file = written(&mut state, |_, _| ());
    let sound = |file: &[u8]| {
        let complete = loader().feed(file) == Ok(true);
        assert_eq!(check(&Bytes::copy_from_slice(file), SHARD, 9000).is_ok(), complete);
        complete
    };
    assert!(sound(&file));
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(!sound(&damaged), "byte {at} flipped");
        assert!(!sound(&file[..at]), "cut at {at}");
    }
    for (shard, index) in [(ShardId(4), 9000), (SHARD, 9001)] {
        assert_ne!(
            Loader::new(shard, index, &meta()).feed(&file),
            Ok(true),
            "the snapshot belongs to another shard or index"
        );
    }
}

#[test]
fn a_snapshot_is_loaded_and_a_state_is_dropped_in_small_steps() {
    let mut state = filled();
    let file = written(&mut state, |_, _| ());
    let mut loader = loader();
    loader.take(file.clone().into());
    let mut turns = 0;
    loop {
        let mut budget = 20_000;
        let before = loader.waiting();
        let complete = loader.work(&mut budget).unwrap();
        assert!(before - loader.waiting() < 60_000, "{before} to {}", loader.waiting());
        turns += 1;
        if complete {
            break;
        }
        assert!(loader.has_work());
    }
    assert!(turns > 50, "{turns}");
    let (_, loaded) = loader.into_state();
    assert_eq!(loaded.digest(), state.digest());
    let mut deferred = DeferredDrop::default();
    loaded.discard(&mut deferred);
    let mut dropped = 0;
    while !deferred.is_empty() {
        let budget = deferred.drop_some();
        assert!(budget <= 4096, "{budget} items in a turn");
        dropped += budget;
    }
    // These items must be dropped: 600 keys, 600 messages with their payloads and ids, and the data
    // that is derived from them.
    assert!(dropped > 600 * 6, "{dropped}");
}

/// Moves all messages in memory to a message file, and returns its bytes.
fn move_to_file(state: &mut State) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(chunk) = state.queues.store_mut().move_to_chunk(SHARD, 1, bytes.len() as u64) {
        bytes.extend(chunk);
    }
    bytes
}

fn load_with_messages(snapshot: &[u8], file: &[u8]) -> Result<State, Malformed> {
    let mut loader = loader();
    assert!(loader.feed(snapshot)?);
    loader.load_messages(&[(1, Bytes::copy_from_slice(file))].into())?;
    Ok(loader.into_state().1)
}

#[test]
fn a_snapshot_names_the_messages_in_files() {
    let mut state = filled();
    let whole = written(&mut state, |_, _| {});
    let file = move_to_file(&mut state);
    for n in 1..=20 {
        let topic = Bytes::from(format!("topic{}", n % 7));
        apply(&mut state, 20_000 + n, Op::Pub(Pub::new(topic.clone(), "new").into()));
        apply(&mut state, 30_000 + n, Op::Purge(format!("topic{}", n % 2).into()));
    }
    let before = state.digest();
    let short =
        written(&mut state, |state, n| apply(state, 40_000 + n, Op::Pub(Pub::new("topic1", "later").into())));
    assert!(short.len() + 200_000 < whole.len(), "{} and {} bytes", short.len(), whole.len());
    let loaded = load_with_messages(&short, &file).unwrap();
    assert_eq!(loaded.digest(), before);
    let peek = |state: &State| state.read(0, &Work::Op(Op::Peek(Peek { topic: "topic3".into(), count: 99 })));
    assert_eq!(peek(&loaded), peek(&state));
}

#[test]
fn every_changed_byte_of_a_message_file_is_detected() {
    let mut state = State::new(SHARD, &meta());
    for n in 1..=3 {
        apply(&mut state, n, Op::Pub(Pub::new("t", format!("message {n}")).into()));
    }
    let file = move_to_file(&mut state);
    let snapshot = written(&mut state, |_, _| {});
    assert!(load_with_messages(&snapshot, &file).is_ok());
    for at in 0..file.len() {
        let mut bad = file.clone();
        bad[at] ^= 1;
        assert!(load_with_messages(&snapshot, &bad).is_err(), "byte {at}");
        assert!(load_with_messages(&snapshot, &file[..at]).is_err(), "cut at {at}");
    }
}
