//! Compares the forecast of a write that changes nothing with its real effect.

use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::{ConnId, NodeId};
use quorate_protocol::peer::Work;
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::state::outcome::{Outcome, Outcomes};
use crate::state::test_commands::ctx_at;
use crate::state::tests::state_with_session;
use crate::state::work_budget::WorkBudget;

/// Each of these is answered without an entry at times. `#` stands for one of a few names.
const CONDITIONAL: [&str; 19] = [
    "SET # v NX PX 40",
    "SET # w XX",
    "SET # v IFEQ w",
    "SETNX # w",
    "GETDEL #",
    "GETEX # PERSIST",
    "DEL # a",
    "DELEX # IFEQ v",
    "PEXPIRE # 30",
    "PEXPIRE # 30 NX",
    "PEXPIRE # 30 XX",
    "PERSIST #",
    "HSETNX # f v",
    "HDEL # f g",
    "LOCK # TTL 100",
    "LOCK # SHARED OWNER me TTL 100",
    "LOCK # SLOTS 2 TTL 100",
    "FETCH #",
    "FETCH # COUNT 5",
];
const OTHERS: [&str; 9] = [
    "SET # w",
    "HSET # g v",
    "UNLOCK #",
    "LOCK # WAIT 50 TTL 100",
    "PUB # body",
    "PUB # body DELAY 30",
    "PURGE #",
    "QPAUSE #",
    "QRESUME #",
];

#[test]
fn a_write_that_is_answered_without_an_entry_would_have_changed_nothing() {
    let (mut state, session) = state_with_session();
    let (mut time, mut answered) = (1, [0; CONDITIONAL.len()]);
    for index in 1..4000u64 {
        let random = |stream: u64, count: usize| {
            usize::try_from(xxh3_64(&(index * 8 + stream).to_le_bytes()) % count as u64).unwrap()
        };
        let kind = random(0, CONDITIONAL.len() + OTHERS.len());
        let line =
            CONDITIONAL.iter().chain(&OTHERS).nth(kind).unwrap().replace('#', ["a", "b"][random(1, 2)]);
        let words = Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_string())));
        let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is no command") };
        let conn = ConnId { node: NodeId(1), session, conn_number: random(2, 3) as u64 };
        let (requester, applied) = (Requester { conn, request: index, client: None }, time);
        time += random(3, 2) as u64;
        let forecast = state.reply_if_unchanged(&requester, &op, (applied, time));

        let (ctx, mut out) = (ctx_at(index, time), Outcomes::new());
        state.expire(&ctx, &mut WorkBudget::of_entry(0, 0), &mut out);
        let before = state.digest();
        state.apply(&ctx, &requester, Work::Op(op), &mut out);
        let Some(forecast) = forecast else { continue };
        let is_reply = |it: &Outcome| matches!(it, Outcome::Reply { to, reply } if *to == requester && *reply == forecast);
        assert!(out.iter().any(is_reply), "{line} gets another reply than {forecast:?}");
        assert_eq!(state.digest(), before, "{line} has changed the state");
        answered[kind] += 1;
    }
    assert!(!answered.contains(&0), "{answered:?}");
}
