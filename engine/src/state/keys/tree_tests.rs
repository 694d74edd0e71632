//! Tests that large hashes behave as the flat ones of level 3, and cost little.

use alloc::string::{String, ToString};

use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::LogPos;
use quorate_protocol::limits::MULTI_WORK_MAX;

use super::*;
use crate::hash::FieldIndex;
use crate::state::test_commands::{Random, copy_rows};

fn op(line: &str) -> Op {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_string().into()).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for the shard") };
    op
}

fn apply(keys: &mut Keys, level: u16, index: u64, op: &Op) -> Reply {
    let level = FeatureLevel(level);
    keys.set_level(level);
    keys.apply(&Ctx { at: LogPos { index, offset: 1 }, time: 0, level }, op.clone())
}

fn random_command(random: &mut Random, shrinks: bool) -> Op {
    let count = if random.below(20) == 0 { 100 } else { 1 + random.below(3) };
    let names: Vec<String> = (0..count).map(|_| format!("f{}", random.below(300))).collect();
    let (field, fields) = (&names[0], names.join(" "));
    let longest = if count < 100 && random.below(8) == 0 { 3000 } else { 30 };
    let value = "7".repeat(random.below(longest).try_into().unwrap());
    op(&match random.below(16) {
        0..=6 if shrinks => format!("HDEL h {fields}"),
        0..=3 => format!("HSET h {} 1", names.join(&format!(" {value} "))),
        4 => format!("HSETNX h {field} {value}"),
        5 => format!("HINCRBY h {field} 5"),
        6 => format!("HINCRBYFLOAT h {field} 0.5"),
        7 => format!("HGETDEL h FIELDS {count} {fields}"),
        8 => format!("HMGET h {fields}"),
        9 => format!("HGET h {field}"),
        10 => format!("HEXISTS h {field}"),
        11 => format!("HSTRLEN h {field}"),
        _ => {
            let others = [
                "HGETV h",
                "HLEN h",
                "EXPIRE h 9",
                "COPY h c REPLACE",
                "HGETALL c",
                "OBJECT ENCODING h",
                "GET h",
            ];
            others[usize::try_from(random.below(7)).unwrap()].into()
        }
    })
}

#[test]
fn trees_give_the_replies_of_flat_hashes_also_after_a_snapshot() {
    compare_with_flat_hashes(ActiveBug::default());
}

#[should_panic(expected = "the digest of level 3")]
#[test]
fn an_early_tree_is_found() {
    compare_with_flat_hashes(ActiveBug(Some(crate::deliberate_bugs::Bug::TreeBelowItsLevel)));
}

fn compare_with_flat_hashes(bug: ActiveBug) {
    for seed in 0..4 {
        let mut random = Random::new(seed);
        let (mut flat, mut keys, mut loaded) = (Keys::new(), Keys::new(), Keys::new());
        keys.set_bug(bug);
        let mut tree_steps = 0;
        for index in 1..2000 {
            let level = if index < 200 { 3 } else { 4 };
            let commands = [random_command(&mut random, index / 500 == 1), op("HRANDFIELD h 3")];
            let [command, choice] = &commands;
            assert_eq!(keys.forecast(&commands, 0).work, loaded.forecast(&commands, 0).work);
            let reply = apply(&mut flat, 3, index, command);
            assert_eq!(apply(&mut keys, level, index, command), reply, "seed {seed}, step {index}");
            assert!(level == 4 || keys.digest() == flat.digest(), "the digest of level 3");
            assert_eq!(apply(&mut loaded, level, index, command), reply);
            if let Op::HashRead(read) = command {
                let cached = keys.stored_hash(&read.key, 0).unwrap().to_flat();
                assert_eq!(FieldIndex::of(&cached).answer(&cached, &read.query), reply);
            }
            if index % 40 == 0 {
                loaded = Keys::new();
                loaded.set_level(FeatureLevel(level));
                copy_rows(&mut keys, &mut loaded);
            }
            assert_eq!((keys.bytes(), keys.digest()), (flat.bytes(), loaded.digest()));
            assert_eq!(keys.read(choice, 0), loaded.read(choice, 0));
            tree_steps += usize::from(keys.digest() != flat.digest());
        }
        assert!((500..1750).contains(&tree_steps), "both forms must occur: {tree_steps}");
    }
}

#[test]
fn the_work_of_a_command_on_one_field_does_not_grow_with_the_hash() {
    let [small, large] = [100, 16_000].map(|fields| {
        let pairs: Vec<_> = (0..fields).map(|n| format!("field{n} {n}")).collect();
        let mut keys = Keys::new();
        apply(&mut keys, 4, 1, &op(&format!("HSET h {}", pairs.join(" "))));
        keys
    });
    for line in [
        "HSET h field7 x",
        "HSET h new x",
        "HDEL h field7",
        "HINCRBY h field7 1",
        "HGET h field7",
        "HEXISTS h new",
    ] {
        let commands = alloc::vec![op(line); 500];
        let [small, large] = [&small, &large].map(|keys| keys.forecast(&commands, 0).work);
        assert!(large <= 3 * small && large < MULTI_WORK_MAX / 10, "{line}: {large} and {small}");
    }
}
