//! Compares the hashed IDs with a sorted map that has no index.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::Wire;

use super::hashes::HashedIds;
use crate::state::id_hash::IdHash;
use crate::state::ordered_table::{Rows, Table};
use crate::state::queues::types::{HashedId, HashedKey, IdHolder, TenantHash, Topic};
use crate::state::table_id::TableId;
use crate::state::tables::Tables;
use crate::state::test_commands::Random;

type Model = BTreeMap<HashedKey, HashedId>;

/// With the seed 0, the first two have equal entries in both indexes.
fn any_text(random: &mut Random) -> Bytes {
    match random.below(10) {
        0 => "69235".into(),
        1 => "95303".into(),
        _ => format!("{}", random.below(150)).into(),
    }
}

fn loaded(model: &Model, seed: u64) -> HashedIds {
    let mut ids = HashedIds::with_seed(seed);
    for (key, row) in model {
        ids.load(&Topic { number: key.topic(), ..Topic::default() }, *key, *row);
    }
    while ids.index_loaded() > 0 {}
    ids
}

fn check_searches(ids: &HashedIds, model: &Model, topic: u64, message: u64, time: u64) {
    let of_topic = || model.iter().filter(|(key, _)| key.topic() == topic);
    assert_eq!((ids.len(), ids.stored(topic)), (model.len(), of_topic().count()));
    let of_message = of_topic().filter(|(_, row)| row.holder.message == message);
    assert!(ids.of_message(topic, message).eq(of_message.map(|(key, _)| *key)));
    let first = model.keys().map(|key| (key.until.get(), key.topic())).min();
    assert_eq!(ids.first_deadline(), first);
    assert_eq!(ids.due(time).count(), model.keys().filter(|key| key.until.get() < time).count());
}

/// A snapshot that is written while the rows change.
#[derive(Default)]
struct Snapshot {
    written: Vec<u8>,
    expected: Vec<u8>,
}

impl Snapshot {
    /// Writes one row. After the last one, checks all, and begins the next snapshot.
    fn advance(&mut self, ids: &mut HashedIds, model: &Model) {
        let table = ids.table(TableId::HashedIds).unwrap();
        let (_, has_more) = table.write_rows(0, &mut self.written);
        if has_more {
            return;
        }
        assert_eq!(self.written, self.expected);
        assert_eq!(table.digest(), Rows::digest(&Table::with_rows(TableId::HashedIds, model.clone())));
        *self = Self::default();
        model.iter().for_each(|(key, row)| (*key, *row).put(&mut self.expected));
        table.begin_snapshot_scan();
    }
}

#[test]
fn searches_sweeps_and_snapshots_see_the_rows_of_a_sorted_map() {
    for seed in 0..4 {
        let mut random = Random::new(seed);
        let (mut ids, mut model) = (HashedIds::default(), Model::new());
        let (mut snapshot, mut time) = (Snapshot::default(), 0);
        for step in 0..3000 {
            time += if random.below(50) == 0 { 1 << random.below(36) } else { random.below(4) / 3 };
            let topic = Topic { number: 1 << (20 * random.below(3)), ..Topic::default() };
            // A message belongs to one topic.
            let message = (1 << (10 * random.below(7))) + 3 * topic.number;
            let text = any_text(&mut random);
            let hash = IdHash::of(&text);
            let stored = model.iter().find(|(key, _)| key.topic() == topic.number && key.hash == hash);
            let stored = stored.map(|(key, row)| (*key, *row));
            assert_eq!(ids.find(topic.number, &text), stored, "seed {seed}, step {step}");
            let key = HashedKey::new(topic.number, time + random.below(4) / 3 * 1000, hash);
            if let Some((stored, _)) = stored {
                ids.remove(&topic, &stored);
                model.remove(&stored);
            } else if step / 750 % 2 == 0 {
                let tenants = [TenantHash::UNKNOWN, TenantHash::of(None), TenantHash::of(Some(&text))];
                let holder = IdHolder { message, tenant: tenants[step % tenants.len()] };
                assert_eq!(IdHolder::from_wire(holder.to_wire()), Ok(holder));
                let row = HashedId::new(holder, 1 << random.below(50));
                ids.insert(&topic, key, row);
                model.insert(key, row);
            } else {
                let first = HashedKey::new(topic.number, time >> random.below(64), hash);
                let rows = model.range(first..).take_while(|(key, _)| key.topic() == topic.number);
                let rows = Vec::from_iter(rows.take(6).map(|(key, row)| (*key, *row)));
                let next = ids.remove_where(&topic, first, 5, |_, row| row.holder.message <= message);
                assert_eq!(next, rows.get(5).map(|(key, _)| *key));
                for (key, _) in rows.iter().take(5).filter(|(_, row)| row.holder.message <= message) {
                    model.remove(key);
                }
            }
            if step % 700 == 0 {
                (ids, snapshot) = (loaded(&model, seed), Snapshot::default());
            }
            check_searches(&ids, &model, topic.number, message, time);
            snapshot.advance(&mut ids, &model);
        }
        assert!(ids.iter().eq(model));
    }
}

#[test]
fn a_hash_is_encoded_as_a_little_endian_number() {
    let mut encoded = Vec::new();
    IdHash::of(b"abc").put(&mut encoded);
    assert_eq!(encoded, 0xba78_16bf_8f01_cfea_4141_40de_5dae_2223_u128.to_le_bytes());
    assert_eq!(IdHash::take(&mut encoded.into()), Ok(IdHash::of(b"abc")));
}
