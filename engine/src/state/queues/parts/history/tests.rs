//! Compares the searches of an index with a scan of all events.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::op::{EventOutcome, ListEvents, Op, TimeRange};
use xxhash_rust::xxh3::xxh3_64;

use super::{Event, EventIndex, LoadedEvent};
use crate::state::queues::types::Label;
use crate::state::test_commands::Random;

const OUTCOMES: [EventOutcome; 3] = [EventOutcome::Failed, EventOutcome::Done, EventOutcome::Expired];
/// The index has the same hash for these.
const COLLIDING_NAMES: [&str; 2] = ["50446", "129050"];

fn name_hash(name: &[u8]) -> u64 {
    xxh3_64(name) % (1 << 32)
}

fn any_name(random: &mut Random) -> Bytes {
    match random.below(8) {
        0 => COLLIDING_NAMES[0].into(),
        1 => COLLIDING_NAMES[1].into(),
        _ => format!("{}", random.below(100)).into(),
    }
}

fn any_label(random: &mut Random) -> Option<Bytes> {
    (random.below(2) == 0).then(|| format!("{}", random.below(3)).into())
}

fn any_outcome(random: &mut Random) -> EventOutcome {
    OUTCOMES[usize::try_from(random.below(3)).unwrap()]
}

/// Mostly a small number, and sometimes one that needs up to five bytes.
fn any_step(random: &mut Random) -> u64 {
    if random.below(20) == 0 { 1 << random.below(40) } else { random.below(3) }
}

fn next_event(random: &mut Random, events: &[(u64, Event)]) -> (u64, Event) {
    let (last_id, last_time, last_clock) =
        events.last().map_or((0, 0, 0), |(id, event)| (*id, event.time, event.ended_at - event.time));
    let (id, time) = (last_id + 1 + any_step(random), last_time + any_step(random));
    let clock = if random.below(30) == 0 { random.below(100) } else { last_clock };
    let event = Event {
        outcome: any_outcome(random),
        first_id: if random.below(5) == 0 { 1 } else { id.saturating_sub(any_step(random)) },
        time,
        name: (random.below(5) > 0).then(|| any_name(random)),
        tenant: any_label(random).as_deref().map(Label::new),
        key: any_label(random).as_deref().map(Label::new),
        group: Bytes::new(),
        attempt: 1,
        worker: None,
        reason: None,
        published_at: None,
        started_at: None,
        ended_at: time + clock,
        job: None,
    };
    (id, event)
}

/// Returns a search, and the shard time of the oldest event that it may find.
fn any_search(random: &mut Random, events: &[(u64, Event)]) -> (ListEvents, u64) {
    let Ok(Command::Op(Op::ListEvents(mut op))) = parse(&["QHISTORY".into(), "t".into()]) else { panic!() };
    let [a, b, c, d, e] =
        [(); 5].map(|()| &events[usize::try_from(random.below(events.len() as u64)).unwrap()]);
    op.last = if random.below(2) == 0 { u64::MAX } else { a.0 - random.below(2) };
    op.range.0 = (random.below(3) == 0).then_some(TimeRange { since: b.1.ended_at, until: c.1.ended_at });
    op.job = (random.below(3) == 0).then_some(d.1.first_id);
    op.name = (random.below(2) == 0).then(|| any_name(random));
    op.outcome = (random.below(3) == 0).then(|| any_outcome(random));
    op.filter.tenant = any_label(random);
    op.filter.key = any_label(random);
    (*op, if random.below(3) == 0 { e.1.time } else { 0 })
}

/// What `EventIndex::candidates` must return. Each candidate counts toward the end of a page.
fn scan(events: &[(u64, Event)], op: &ListEvents, since: u64) -> Vec<(u64, bool)> {
    let has_name = |event: &Event| {
        op.name.is_none() || op.name.as_deref().map(name_hash) == event.name.as_deref().map(name_hash)
    };
    let is_examined = |(id, event): &&(u64, Event)| {
        *id <= op.last
            && event.time >= since
            && op.range.is_none_or(|range| (range.since..range.until).contains(&event.ended_at))
            && op.job.map_or(has_name(event), |job| job == event.first_id)
    };
    let may_match = |event: &Event| {
        has_name(event)
            && op.outcome.is_none_or(|outcome| outcome == event.outcome)
            && (op.filter.tenant.is_none() || op.filter.tenant.as_deref() == event.tenant.as_deref())
            && (op.filter.key.is_none() || op.filter.key.as_deref() == event.key.as_deref())
    };
    events.iter().rev().filter(is_examined).map(|(id, event)| (*id, may_match(event))).collect()
}

fn loaded_in_any_order(random: &mut Random, events: &[(u64, Event)]) -> EventIndex {
    let mut chunks = Vec::from_iter(events.chunks(1 + usize::try_from(random.below(40)).unwrap()));
    chunks.sort_by_cached_key(|_| random.below(1000));
    let (mut index, mut names) = (EventIndex::default(), Vec::new());
    for chunk in chunks {
        let chunk = Vec::from_iter(chunk.iter().map(|(id, event)| LoadedEvent::of(*id, event)));
        index.load(&chunk, |entry| names.push(entry));
    }
    names.sort_unstable();
    index.index_names(&names);
    index
}

#[test]
fn a_search_finds_what_a_scan_of_all_events_finds() {
    assert_eq!(name_hash(COLLIDING_NAMES[0].as_bytes()), name_hash(COLLIDING_NAMES[1].as_bytes()));
    for seed in 0..8 {
        let mut random = Random::new(seed);
        let (mut index, mut events) = (EventIndex::default(), Vec::new());
        for step in 0..2000 {
            let shrinks = step / 500 % 2 == 1;
            if events.len() > 1 && (random.below(6) > 0) == shrinks {
                let (oldest, _) = events.remove(0);
                assert_eq!(index.remove_oldest(), Some(oldest));
            } else {
                let (id, event) = next_event(&mut random, &events);
                index.insert(id, &event);
                events.push((id, event));
            }
            if step % 300 == 0 {
                let loaded = loaded_in_any_order(&mut random, &events);
                assert!(loaded == index && loaded.ids().eq(events.iter().map(|(id, _)| *id)));
                index = loaded;
            }
            assert_eq!((index.len(), index.oldest()), (events.len(), Some((events[0].0, events[0].1.time))));
            let (op, since) = any_search(&mut random, &events);
            let found = Vec::from_iter(index.candidates(&op, since));
            assert_eq!(found, scan(&events, &op, since), "seed {seed}, step {step}: {op:?}");
        }
    }
}
