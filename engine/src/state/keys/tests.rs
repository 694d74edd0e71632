//! Tests that keys follow the rules of Redis, and that random commands give the same results as on
//! a simple map.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::LogPos;
use quorate_protocol::limits::VALUE_MAX;
use quorate_protocol::op::{
    Append, Copy, Cursor, DelEx, Expire, ExpireAt, ExpireTime, Expiry, GetEx, GetRange, Incr, IncrByFloat,
    MSet, Moment, Only, Rename, Scan, Set, SetBit, SetRange, Ttl, When,
};
use quorate_protocol::wire::Added;

use super::*;
use crate::collections::hash_trie::Hashed;

struct Script {
    store: Keys,
    ctx: Ctx,
}

impl Script {
    fn new() -> Self {
        Self {
            store: Keys::new(),
            ctx: Ctx { at: LogPos { index: 1, offset: 1 }, time: 1000, level: FeatureLevel::NEWEST },
        }
    }

    fn apply(&mut self, op: Op) -> Reply {
        self.ctx.at.index += 1;
        self.store.expire(
            &self.ctx,
            &mut crate::state::work_budget::WorkBudget::endless(),
            &mut Outcomes::new(),
        );
        self.store.apply(&self.ctx, op)
    }

    fn set(&mut self, key: &str, value: &str, when: When, expiry: Expiry, get: bool) -> Reply {
        self.apply(Op::Set(Set { key: bytes(key), value: bytes(value), when, expiry, get }))
    }

    fn put(&mut self, key: &str, value: &str) {
        assert_eq!(self.set(key, value, When::Always, Expiry::Never, false), Reply::OK);
    }

    fn incr(&mut self, key: &str, by: i64) -> Reply {
        self.apply(Op::Incr(Incr { key: bytes(key), by }))
    }

    fn get(&self, key: &str) -> Option<String> {
        match self.store.read(&Op::Get(bytes(key)), self.ctx.time) {
            Reply::Bulk(value) => Some(String::from_utf8(value.to_vec()).unwrap()),
            Reply::Nil => None,
            other => panic!("{other:?}"),
        }
    }

    fn ttl(&self, key: &str, millis: bool) -> Reply {
        self.store.read(&Op::Ttl(Ttl { key: bytes(key), millis }), self.ctx.time)
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[test]
fn a_failed_condition_changes_nothing() {
    let mut s = Script::new();
    assert_eq!(s.set("k", "1", When::Present, Expiry::Never, false), Reply::Nil);
    assert_eq!(s.set("k", "1", When::Version(0), Expiry::Never, false), Reply::OK);
    assert_eq!(s.set("k", "2", When::Absent, Expiry::Never, true), Reply::Bulk(bytes("1")));
    assert_eq!(s.get("k").as_deref(), Some("1"));
    let version = s.store.version_and_deadline(&bytes("k"), s.ctx.time).0;
    assert_eq!(s.set("k", "3", When::Version(version + 1), Expiry::Never, false), Reply::Nil);
    assert_eq!(s.set("k", "3", When::Version(version), Expiry::Never, true), Reply::Bulk(bytes("1")));
    assert_eq!(
        s.set("k", "4", When::Version(version), Expiry::Never, false),
        Reply::Nil,
        "every write changes the version"
    );
}

#[test]
fn an_integer_has_one_spelling() {
    for number in [0, 7, -7, 10, i64::MIN, i64::MAX] {
        assert_eq!(crate::numbers::parse_integer(number.to_string().as_bytes()), Some(number));
    }
    for text in ["", "-", "-0", "00", "07", "-07", "+7", " 7", "7 ", "7x", "--7", "9223372036854775808"] {
        assert_eq!(crate::numbers::parse_integer(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn a_full_shard_takes_a_set_that_needs_no_more_memory() {
    let mut s = Script::new();
    s.put("k", "1");
    let max_bytes = s.store.level.store_max_bytes();
    s.store.spaces.change(Database::FIRST, |space| space.pretend_bytes(max_bytes));
    s.put("k", "2");
    assert!(s.set("k", "33", When::Always, Expiry::Never, false).failure().is_some());
    assert_eq!(s.get("k").as_deref(), Some("2"));
}

#[test]
fn the_keys_exceed_16_gib_from_level_7_on() {
    for (level, gib, fits) in
        [(6, 15, true), (6, 16, false), (7, 16, true), (7, 1023, true), (7, 1024, false)]
    {
        let mut keys = Keys { level: FeatureLevel(level), ..Keys::default() };
        keys.spaces.change(Database::FIRST, |space| space.pretend_bytes(gib << 30));
        assert_eq!(keys.check_capacity(1).is_ok(), fits, "{gib} GiB at level {level}");
    }
}

#[test]
fn a_large_value_is_copied_out_of_its_log_entry_and_then_stays_in_place() {
    let mut s = Script::new();
    let (key, value) = (bytes("k"), Bytes::from(alloc::vec![7; 1000]));
    let place = |s: &Script| s.store.row(b"k").unwrap().value().as_ptr();
    s.apply(Op::MSet(MSet { pairs: alloc::vec![(key.clone(), value.clone())], absent: false }));
    assert_ne!(place(&s), value.as_ptr());
    let (when, expiry) = (When::Always, Expiry::After(5000));
    s.apply(Op::Set(Set { key: key.clone(), value: value.clone(), when, expiry, get: false }));
    let copy = place(&s);
    assert_ne!(copy, value.as_ptr());
    s.apply(Op::SetBit(SetBit { key: key.clone(), offset: 0, bit: true }));
    assert_eq!(s.apply(Op::Persist(key)), Reply::Int(1));
    assert_eq!(place(&s), copy);
}

#[test]
fn keys_expire_by_shard_time_at_a_log_entry() {
    let mut s = Script::new();
    s.set("k", "v", When::Always, Expiry::After(1500), false);
    assert_eq!(s.ttl("k", true), Reply::Int(1500));
    assert_eq!(s.ttl("k", false), Reply::Int(2));
    assert_eq!(s.set("k", "w", When::Always, Expiry::Keep, false), Reply::OK);
    assert_eq!(s.store.next_deadline(), Some(2501));
    s.ctx.time = 2499;
    assert_eq!(s.get("k").as_deref(), Some("w"), "the deadline has not passed");
    s.ctx.time = 2500;
    assert_eq!(
        s.set("k", "x", When::Present, Expiry::Keep, false),
        Reply::OK,
        "the last millisecond is not over"
    );
    assert_eq!((s.get("k").as_deref(), s.ttl("k", true)), (Some("x"), Reply::Int(1)));
    s.ctx.time = 2501;
    assert_eq!((s.get("k"), s.store.len()), (None, 1), "an expired key is invisible before it is removed");
    s.set("other", "v", When::Always, Expiry::Never, false);
    assert_eq!((s.get("k"), s.store.len()), (None, 1));
    assert_eq!((s.ttl("k", true), s.ttl("other", true)), (Reply::Int(-2), Reply::Int(-1)));
    let expire =
        |s: &mut Script, ms| s.apply(Op::Expire(Expire { key: bytes("other"), ms, only: Only::Always }));
    assert_eq!(expire(&mut s, 10), Reply::Int(1));
    assert_eq!(expire(&mut s, -1), Reply::Int(1));
    assert_eq!(expire(&mut s, 10), Reply::Int(0));
    assert_eq!((s.store.len(), s.store.bytes(), s.store.digest()), (0, 0, Keys::new().digest()));
}

#[test]
fn counters_follow_redis() {
    let mut s = Script::new();
    assert_eq!(s.incr("n", 5), Reply::Int(5));
    assert_eq!(s.incr("n", -7), Reply::Int(-2));
    for bad in ["", " 1", "+1", "01", "1.0", "9223372036854775808", "x"] {
        s.set("n", bad, When::Always, Expiry::Never, false);
        assert!(s.incr("n", 1).failure().is_some_and(|f| f.text.contains("not an integer")), "{bad:?}");
    }
    s.set("n", "9223372036854775807", When::Always, Expiry::Never, false);
    assert!(s.incr("n", 1).failure().is_some_and(|f| f.text.contains("overflow")));
    assert_eq!(s.get("n").as_deref(), Some("9223372036854775807"));
}

#[test]
fn random_commands_agree_with_a_simple_map() {
    let mut s = Script::new();
    let mut map: BTreeMap<String, (String, Option<u64>)> = BTreeMap::new();
    let mut seed = 42u64;
    let mut draw = move |n: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % n
    };
    for step in 0..20_000 {
        s.ctx.time += draw(20);
        let time = s.ctx.time;
        map.retain(|_, (_, deadline)| deadline.is_none_or(|d| d >= time));
        let key = draw(12).to_string();
        match draw(4) {
            0 => {
                let ms = 1 + draw(200);
                s.set(&key, &step.to_string(), When::Always, Expiry::After(ms), false);
                map.insert(key.clone(), (step.to_string(), Some(time + ms)));
            }
            1 => {
                let reply = s.set(&key, &step.to_string(), When::Absent, Expiry::Never, false);
                assert_eq!(reply == Reply::OK, !map.contains_key(&key));
                map.entry(key.clone()).or_insert((step.to_string(), None));
            }
            2 => {
                let keys = Vec::from([bytes(&key), bytes(&key)]);
                let reply = s.apply(Op::Del(keys));
                assert_eq!(reply, Reply::Int(i64::from(map.remove(&key).is_some())));
            }
            _ => {
                let old = map.get(&key).map_or(0, |(value, _)| value.parse().unwrap());
                assert_eq!(s.incr(&key, 1), Reply::Int(old + 1));
                map.entry(key.clone()).or_insert((String::new(), None)).0 = (old + 1).to_string();
            }
        }
        assert_eq!(s.get(&key).as_ref(), map.get(&key).map(|(value, _)| value));
        assert_eq!(s.store.len(), map.len());
        assert_eq!(s.store.next_deadline(), map.values().filter_map(|(_, d)| *d).min().map(over_at));
    }
    let space = &s.store.spaces[Database::FIRST];
    let rows = space.rows_from(0).map(|(row, _)| row).filter(|row| row.deadline().is_some());
    let deadlines = rows.map(Row::by_deadline).collect();
    let [section, _] = space.sections();
    assert_eq!((section.absolute.len(), &section.relative), (0, &deadlines), "the index matches the rows");
    assert_eq!(s.store.bytes(), space.rows_from(0).map(|(row, _)| row.cost()).sum::<u64>());
}

fn text(value: &str) -> Reply {
    Reply::Bulk(bytes(value))
}

#[test]
fn parts_of_values_are_read_and_written() {
    let mut s = Script::new();
    let append = |key: &str, value: &str| Op::Append(Append { key: bytes(key), value: bytes(value) });
    let write = |offset, value: &str| Op::SetRange(SetRange { key: bytes("k"), offset, value: bytes(value) });
    assert_eq!(s.apply(append("k", "Hello ")), Reply::Int(6));
    assert_eq!(s.apply(append("k", "World")), Reply::Int(11));
    assert_eq!(s.apply(write(6, "Redis")), Reply::Int(11));
    for (start, end, part) in [
        (0, 3, "Hell"),
        (-3, -1, "dis"),
        (0, -1, "Hello Redis"),
        (10, 100, "s"),
        (5, 4, ""),
        (-1, -3, ""),
        (90, 99, ""),
    ] {
        let op = Op::GetRange(GetRange { key: bytes("k"), start, end });
        assert_eq!(s.apply(op), text(part), "{start} {end}");
    }
    let nothing = Op::GetRange(GetRange { key: bytes("none"), start: 0, end: -1 });
    assert_eq!(s.apply(nothing), text(""));
    assert_eq!(s.apply(Op::Strlen(bytes("k"))), Reply::Int(11));
    assert_eq!(s.apply(Op::Del([bytes("k")].into())), Reply::Int(1));
    assert_eq!(s.apply(write(2, "")), Reply::Int(0), "nothing is written");
    assert_eq!(s.apply(Op::Type(bytes("k"))), Reply::Status("none"));
    assert_eq!(s.apply(write(2, "x")), Reply::Int(3));
    assert_eq!(s.get("k").as_deref(), Some("\0\0x"));
    let full = VALUE_MAX as u64 - 1;
    assert_eq!(s.apply(write(full, "x")), Reply::int(full + 1));
    let refused = s.apply(append("k", "y"));
    let words = "string exceeds maximum allowed size (proto-max-bulk-len)";
    assert_eq!(refused, Reply::error(Code::Err, words));
    assert_eq!(s.apply(Op::Strlen(bytes("k"))), Reply::int(full + 1), "a refused command changes nothing");
}

#[test]
fn expire_follows_its_conditions() {
    let mut s = Script::new();
    let expire = |s: &mut Script, ms, only| s.apply(Op::Expire(Expire { key: bytes("k"), ms, only }));
    s.put("k", "v");
    assert_eq!(expire(&mut s, 100, Only::Present), Reply::Int(0));
    assert_eq!(
        expire(&mut s, 100, Only::Later),
        Reply::Int(0),
        "a key that never expires cannot expire later"
    );
    assert_eq!(expire(&mut s, 100, Only::PresentEarlier), Reply::Int(0));
    assert_eq!(expire(&mut s, 100, Only::Earlier), Reply::Int(1));
    assert_eq!(expire(&mut s, 50, Only::Absent), Reply::Int(0));
    assert_eq!(expire(&mut s, 100, Only::Later), Reply::Int(0));
    assert_eq!(expire(&mut s, 200, Only::Later), Reply::Int(1));
    assert_eq!(expire(&mut s, 150, Only::PresentEarlier), Reply::Int(1));
    assert_eq!(s.ttl("k", true), Reply::Int(150));
    let version = s.store.version_and_deadline(&bytes("k"), s.ctx.time).0;
    assert_eq!(expire(&mut s, 300, Only::Absent), Reply::Int(0));
    assert_eq!(
        s.store.version_and_deadline(&bytes("k"), s.ctx.time).0,
        version,
        "a refused EXPIRE does not change the version"
    );
    assert_eq!(s.apply(Op::Persist(bytes("k"))), Reply::Int(1));
    assert_eq!(s.apply(Op::Persist(bytes("k"))), Reply::Int(0));
    assert_eq!(s.apply(Op::Persist(bytes("none"))), Reply::Int(0));
    assert_eq!(expire(&mut s, -5, Only::Present), Reply::Int(0), "a failed condition keeps the key");
    assert_eq!(expire(&mut s, -5, Only::Absent), Reply::Int(1));
    assert_eq!(s.get("k"), None);
}

#[test]
fn absolute_times_refer_to_the_clock_of_the_leader() {
    let mut s = Script::new();
    // Shard time 0 corresponds to the Unix time 1,000,000 ms.
    s.store.set_clock(1_000_000);
    let mut apply = |op: Op| s.apply(op);
    let set = |ms| {
        let (key, value, expiry) = (bytes("k"), bytes("v"), Expiry::At(Moment::Unix(ms)));
        Op::Set(Set { key, value, when: When::Always, expiry, get: false })
    };
    let when = |millis| Op::ExpireTime(ExpireTime { key: bytes("k"), millis });
    assert_eq!(apply(when(true)), Reply::Int(-2));
    assert_eq!(apply(set(1_002_600)), Reply::OK);
    assert_eq!((apply(when(true)), apply(when(false))), (Reply::Int(1_002_600), Reply::Int(1003)));
    assert_eq!(apply(Op::Ttl(Ttl { key: bytes("k"), millis: true })), Reply::Int(1600));
    assert_eq!(apply(set(1_000_900)), Reply::OK, "the deadline has passed already");
    assert_eq!(apply(Op::Exists([bytes("k")].into())), Reply::Int(0));
    apply(set(1_002_600));
    let at = |ms, only| Op::ExpireAt(ExpireAt { key: bytes("k"), at: Moment::Unix(ms), only });
    assert_eq!(apply(at(1_003_000, Only::Earlier)), Reply::Int(0));
    assert_eq!(apply(at(1_003_000, Only::Always)), Reply::Int(1));
    let read = |expiry| Op::GetEx(GetEx { key: bytes("k"), expiry });
    assert_eq!(apply(read(Expiry::At(Moment::Unix(1_004_000)))), text("v"));
    assert_eq!(apply(when(true)), Reply::Int(1_004_000));
    assert_eq!(apply(read(Expiry::Never)), text("v"));
    assert_eq!(apply(when(true)), Reply::Int(-1));
    assert_eq!(apply(at(0, Only::Always)), Reply::Int(1));
    assert_eq!(apply(when(true)), Reply::Int(-2));
}

/// While a cluster is down, shard time stands still, but the wall clock continues. Here the cluster
/// is down for an hour.
#[test]
fn only_relative_deadlines_stand_still_while_the_cluster_is_down() {
    let mut s = Script::new();
    s.store.set_clock(1_000_000);
    let set = |key, expiry| {
        Op::Set(Set { key: bytes(key), value: bytes("v"), when: When::Always, expiry, get: false })
    };
    s.apply(set("relative", Expiry::After(60_000)));
    s.apply(set("absolute", Expiry::At(Moment::Unix(1_061_000))));
    s.apply(set("late", Expiry::At(Moment::Unix(9_000_000))));
    s.store.set_clock(1_000_000 + 3_600_000);
    assert_eq!(s.store.next_deadline(), Some(1), "the absolute deadline has passed");
    assert_eq!([s.get("relative"), s.get("absolute")], [Some("v".into()), None]);
    let ttl = |key| Op::Ttl(Ttl { key: bytes(key), millis: true });
    assert_eq!(s.apply(ttl("relative")), Reply::Int(60_000));
    assert_eq!(s.apply(ttl("late")), Reply::Int(9_000_000 - 4_600_000 - 1000));
    let moment = Op::ExpireTime(ExpireTime { key: bytes("late"), millis: true });
    assert_eq!(s.apply(moment), Reply::Int(9_000_000));
}

#[test]
fn several_keys_are_read_and_written_together() {
    let mut s = Script::new();
    let pairs =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(key, value)| (bytes(key), bytes(value))).collect();
    let mset = |all: &[(&str, &str)], absent| Op::MSet(MSet { pairs: pairs(all), absent });
    assert_eq!(s.apply(mset(&[("a", "1"), ("b", "2"), ("a", "3")], false)), Reply::OK);
    assert_eq!(s.apply(mset(&[("c", "1"), ("b", "9")], true)), Reply::Int(0));
    assert_eq!(s.apply(mset(&[("c", "4")], true)), Reply::Int(1));
    let read = s.apply(Op::MGet([bytes("b"), bytes("x"), bytes("a"), bytes("c")].into()));
    assert_eq!(read, Reply::Array([text("2"), Reply::Nil, text("3"), text("4")].into()));
    assert_eq!(s.apply(Op::GetDel(bytes("a"))), text("3"));
    assert_eq!(s.apply(Op::GetDel(bytes("a"))), Reply::Nil);
    assert_eq!(s.apply(Op::DbSize), Reply::Int(2));
    s.put("big", &"x".repeat(VALUE_MAX));
    let big = || bytes("big");
    let much = s.apply(Op::MGet([big(), big(), big()].into()));
    assert!(
        much.failure().is_some_and(|failure| failure.code == Code::TooBig),
        "the size of the reply is limited"
    );
}

#[test]
fn a_scan_returns_every_key_that_exists_throughout() {
    let mut s = Script::new();
    for n in 0..500 {
        s.put(&alloc::format!("stays:{n}"), "v");
    }
    let (mut cursor, mut calls, mut shown) = (0, 0, BTreeMap::new());
    while Cursor::read(cursor).unwrap().shard == 0 {
        let pattern = Some(bytes("stays:*"));
        // The feature level rises during the scan.
        let level = if calls < 20 { FeatureLevel::FIRST } else { FeatureLevel::NEWEST };
        let reply =
            s.store.scan(&Scan { cursor, pattern, count: 7, scope: Added(None), none: false }, 0, level);
        let Reply::Array(page) = reply else { panic!("{reply:?}") };
        let [Reply::Bulk(next), Reply::Array(names)] = &page[..] else { panic!("{page:?}") };
        assert!(names.len() <= 7, "COUNT limits the names in a reply");
        for name in names {
            *shown.entry(alloc::format!("{name:?}")).or_insert(0) += 1;
        }
        cursor = core::str::from_utf8(next).unwrap().parse().unwrap();
        assert_eq!(cursor < 1 << 53, level == FeatureLevel::NEWEST);
        calls += 1;
        // Between the calls of SCAN, other keys are created and removed. This must not affect the
        // result.
        s.put(&alloc::format!("new:{calls}"), "v");
        s.apply(Op::Del([bytes(&alloc::format!("new:{}", calls / 2))].into()));
    }
    assert_eq!(shown.len(), 500);
    assert!(shown.values().all(|&times| times == 1));
    let old = Scan { cursor: 1 << 56, count: 10, ..Scan::of_keys(bytes("*")) };
    let Reply::Array(page) = s.store.scan(&old, 0, FeatureLevel::FIRST) else { panic!() };
    let next = s.store.spaces[Database::FIRST].rows_from(0).nth(10).unwrap().0.hash() >> 8;
    assert_eq!(page[0], text(&((1 << 56) | next).to_string()));
    let Reply::Array(names) = s.apply(Op::KeysAtOnce(bytes("stays:4?"))) else { panic!() };
    assert_eq!(names.len(), 10);
}

#[test]
fn flushall_removes_all_keys_at_once_and_drops_them_later() {
    let mut s = Script::new();
    for n in 0..1000 {
        s.set(&n.to_string(), "v", When::Always, Expiry::After(n + 1), false);
    }
    assert_eq!(s.store.apply(&s.ctx, Op::FlushAll), Reply::OK);
    assert_eq!((s.store.len(), s.store.bytes(), s.store.digest()), (0, 0, Keys::new().digest()));
    assert_eq!((s.store.next_deadline(), s.get("5")), (None, None));
    s.put("5", "w");
    assert_eq!(s.get("5").as_deref(), Some("w"));
    let mut deferred = DeferredDrop::default();
    s.store.take_deferred_drops(&mut deferred);
    assert!(deferred.drop_some() > 500);
}

/// If a reply says that the command took effect, then all keys of the command must have changed.
#[test]
fn a_reply_reports_a_change_only_if_it_happened() {
    let names = ["a", "b", "c"];
    let (mut s, mut seed, mut counts_by_command) = (Script::new(), 1u64, BTreeMap::new());
    let mut below = |n: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % n
    };
    for _ in 0..40_000 {
        let [key, other] = [(); 2].map(|()| bytes(names[usize::try_from(below(3)).unwrap()]));
        s.ctx.time += below(3);
        let version = s.store.version_and_deadline(&key, s.ctx.time).0;
        let value = bytes(["", "7"][usize::try_from(below(2)).unwrap()]);
        let expiry = match below(5) {
            0 => Expiry::Keep,
            1 => Expiry::After(1 + below(5)),
            2 => Expiry::At(Moment::Shard(s.ctx.time + below(5))),
            _ => Expiry::Never,
        };
        let when = match below(7) {
            0 => When::Absent,
            1 => When::Present,
            2 => When::Version(0),
            3 => When::Version(version + below(2)),
            4 => When::Equal(bytes("7").into()),
            5 => When::NotEqual(bytes("7").into()),
            _ => When::Always,
        };
        let only = [Only::Always, Only::Absent, Only::Present][usize::try_from(below(3)).unwrap()];
        let op = match below(16) {
            0..=2 => Op::Set(Set { key, value, when, expiry, get: below(2) == 0 }),
            3 => {
                Op::MSet(MSet { pairs: [(key, value.clone()), (other, value)].into(), absent: below(2) == 0 })
            }
            4 => Op::Del([key, other].into()),
            5 => Op::DelEx(DelEx { key, when }),
            6 => Op::Incr(Incr { key, by: 1 }),
            7 => Op::Append(Append { key, value }),
            8 => Op::SetRange(SetRange { key, offset: 0, value }),
            9 => Op::GetDel(key),
            10 => Op::GetEx(GetEx { key, expiry }),
            11 => Op::Rename(Rename { from: key, to: other, absent: below(2) == 0 }),
            12 => Op::Copy(Copy { from: key, to: other, database: Added(None), replace: below(2) == 0 }),
            13 => Op::IncrByFloat(IncrByFloat { key, by: value }),
            14 => Op::SetBit(SetBit { key, offset: 3, bit: below(2) == 0 }),
            _ if below(2) == 0 => Op::Persist(key),
            _ => Op::Expire(Expire { key, ms: 3, only }),
        };
        let lines = |s: &Script| {
            op.writes().iter().map(|key| s.store.version_and_deadline(key, s.ctx.time)).collect::<Vec<_>>()
        };
        let before = lines(&s);
        let reply = s.apply(op.clone());
        let changed = before.iter().zip(lines(&s)).all(|(before, after)| *before != after);
        // A SET with a deadline in the past reports success, but the key does not exist afterwards.
        // If the key did not exist before either, then the command seems to have changed nothing.
        // The reply is correct nevertheless, so the test accepts this case.
        let vanishes = matches!(&op, Op::Set(Set { expiry: Expiry::At(_), .. }));
        let done = op.done().matches(&reply);
        assert!(!done || changed || vanishes, "{op:?} got {reply:?}");
        let kind = alloc::format!("{:?}", core::mem::discriminant(&op));
        let counts: &mut [u32; 2] = counts_by_command.entry(kind).or_default();
        counts[usize::from(changed)] += u32::from(done == changed);
    }
    // Each kind of command must have changed keys, and reported this, in more than 50 cases.
    // Otherwise the random commands have not tested it enough.
    assert!(counts_by_command.values().all(|[_, changed]| *changed > 50), "{counts_by_command:?}");
}

#[test]
fn a_name_from_level_2_stays_in_database_0_although_it_looks_qualified() {
    let (mut s, name) = (Script::new(), Database::new(1).unwrap().key(b"k"));
    s.store.set_level(FeatureLevel(2));
    s.apply(Op::Append(Append { key: name.clone(), value: bytes("old") }));
    s.store.set_level(FeatureLevel(3));
    assert_eq!(s.apply(Op::Get(Database::FIRST.key(&name))), text("old"));
    assert_eq!(s.apply(Op::KeysAtOnce(bytes("*"))), Reply::Array([Reply::Bulk(name.clone())].into()));
    assert_eq!(s.apply(Op::Get(name)), Reply::Nil, "database 1 has no key k");
}
