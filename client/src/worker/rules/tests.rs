//! Runs the vectors that the workers of all languages pass.

use std::time::Duration;

use quorate_protocol::cause::Cause;
use quorate_protocol::reply::Reply;
use serde_json::Value;

use super::decision::Decision;
use super::outcome::{Outcome, nack_for};
use super::overlap::Overlap;
use super::prefetch::{Limits, Prefetch, RunningJob, fetch_count};
use super::room::RoomWait;
use super::turns::{Fetch, Turns, rate_interval_in};
use crate::decode::Fields;
use crate::queues::Nack;

fn cases(section: &str) -> Vec<Value> {
    let vectors: Value =
        serde_json::from_str(include_str!("../../../../tests/data/worker_rules.json")).expect("JSON");
    vectors[section].as_array().expect("a list of cases").clone()
}

fn millis(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}

fn outcome(given: &Value) -> Outcome {
    let reason = given["reason"].as_str().unwrap_or_default();
    let delay = millis(&given["delay_ms"]).unwrap_or_default();
    let all = [
        Outcome::Committed,
        Outcome::Waiting,
        Outcome::Lost,
        Outcome::Returned,
        Outcome::Postponed(delay),
        Outcome::LockLost(reason.into()),
        Outcome::LockBusy(delay, reason.into()),
        Outcome::NoRoom(reason.into()),
        Outcome::Retry(delay, reason.into()),
        Outcome::Failed(reason.into()),
        Outcome::Rejected(reason.into()),
    ];
    all.into_iter().find(|outcome| given["kind"] == outcome.kind()).expect("a known kind")
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn check(case: &Value, call: &Value, result: impl Into<Value>) {
    if let Some(wanted) = call.get("returns") {
        assert_eq!(&result.into(), wanted, "{}: {call}", case["name"]);
    }
}

#[test]
fn each_outcome_gets_the_nack_of_its_vector() {
    // A plain ACK needs no outcome in this library.
    for case in cases("outcome").iter().filter(|case| case["given"]["kind"] != "done") {
        let given = &case["given"];
        let wanted = &case["expect"]["nack"];
        let outcome = outcome(given);
        let is_dead_letter = given["is_dead_letter"] == true;
        assert_eq!(outcome.failure().is_some(), case["expect"]["is_failure"] == true, "{case}");
        // Only steps ask for this, and dead letters have none.
        if !is_dead_letter {
            let is_final = outcome.final_failure(given["is_last_attempt"] == true).is_some();
            assert_eq!(is_final, case["expect"]["fails_for_good"] == true, "{case}");
        }
        let attempt = given["attempt"].as_u64().unwrap().try_into().unwrap();
        let nack = nack_for(outcome, attempt, is_dead_letter, given["random"].as_f64().unwrap_or(0.0));
        let expected = wanted.is_object().then(|| Nack {
            delay: millis(&wanted["delay_ms"]),
            backoff: wanted["backoff"] == true,
            keep: wanted["keep"] == true,
            dead: wanted["dead"] == true,
            reason: wanted["reason"].as_str().map(|reason| reason.to_owned().into()),
        });
        assert_eq!(format!("{nack:?}"), format!("{expected:?}"), "{}", case["name"]);
    }
}

#[test]
fn a_commit_waits_for_room_as_the_vectors_say() {
    let start = crate::clock::now();
    for case in cases("room") {
        let mut room = RoomWait::new(millis(&case["lease_ms"]).unwrap());
        for call in case["calls"].as_array().unwrap() {
            if call["call"] == "note_success" {
                room.note_success();
                continue;
            }
            let (cause, _) = Cause::ALL.iter().find(|(cause, _)| call["cause"] == cause.name()).unwrap();
            let [since, now] = ["since_ms", "now_ms"].map(|name| start + millis(&call[name]).unwrap());
            assert_eq!(room.may_wait(Some(*cause), since, now), call["returns"], "{}: {call}", case["name"]);
        }
    }
}

#[test]
fn the_outcome_of_the_vector_stands() {
    for case in cases("decision") {
        let mut decision = Decision::default();
        for call in items(&case["calls"]) {
            match call["call"].as_str().unwrap() {
                "is_open" => check(&case, call, decision.is_open()),
                "close" => decision.close(),
                "standing" => {
                    check(&case, call, decision.standing(call["has_cause"] == true).map(|it| it.kind()))
                }
                "decide" if call["provisional"] == true => {
                    check(&case, call, decision.decide_provisionally(outcome(call)).kind());
                }
                "decide" => check(&case, call, decision.decide(outcome(call)).kind()),
                "overrule" => {
                    // The vector has the earlier outcome only if that is a failure.
                    let first = decision.overrule(outcome(call));
                    check(&case, call, first.failure().map(|_| first.kind()));
                }
                other => panic!("unknown call {other}"),
            }
        }
    }
}

#[test]
fn names_are_claimed_as_the_vectors_say() {
    for case in cases("overlap") {
        let mut overlap = Overlap::default();
        for call in items(&case["calls"]) {
            let mut names = items(&call["names"]).iter().map(|name| name.as_str().unwrap());
            match call["call"].as_str().unwrap() {
                "claim" => match names.try_for_each(|name| overlap.claim(name)) {
                    Ok(()) => check(&case, call, Value::Null),
                    Err(text) => assert!(text.contains(call["returns"].as_str().unwrap()), "{call}: {text}"),
                },
                "claim_stored" => check(&case, call, names.all(|name| overlap.claim(name).is_ok())),
                "unclaim" => names.for_each(|name| overlap.unclaim(name)),
                // The compiler refuses calls that overlap.
                "begin" | "end" | "at_return" => {}
                other => panic!("unknown call {other}"),
            }
        }
    }
}

fn limits(given: &Value) -> Option<Limits> {
    given
        .is_object()
        .then(|| Limits { has_limit: given["has_limit"] == true, has_tenants: given["has_tenants"] == true })
}

#[test]
fn jobs_are_fetched_ahead_as_the_vectors_say() {
    let start = crate::clock::now();
    let time = |ms: &Value| start + millis(ms).unwrap_or_default();
    let job = |given: &Value| RunningJob {
        tenant: given["tenant"].as_str().map(|name| name.to_owned().into()),
        begun_at: time(&given["begun_at_ms"]),
    };
    for case in cases("prefetch") {
        let mut prefetch = Prefetch::default();
        for call in items(&case["calls"]) {
            let now = time(&call["now_ms"]);
            prefetch.running = (0..).zip(items(&call["running"]).iter().map(job)).collect();
            for _ in 0..call["times"].as_u64().unwrap_or(1) {
                match call["call"].as_str().unwrap() {
                    "should_ask_limits" => check(&case, call, prefetch.should_ask_limits(now)),
                    "count" => check(&case, call, prefetch.count(now)),
                    "note_end" => prefetch.note_end(&job(call), now),
                    "note_limits" => prefetch.note_limits(limits(&call["limits"]), now),
                    "note_tenant" => prefetch.has_tenants = true,
                    "held_until" => {
                        let until = prefetch.held_until(job(call).tenant.as_deref(), now);
                        assert_eq!(until.map(|until| until - start), millis(&call["returns"]), "{call}");
                    }
                    other => panic!("unknown call {other}"),
                }
            }
        }
    }
}

fn reply(value: &Value) -> Reply {
    let bulk = |text: &String| Reply::Bulk(text.clone().into());
    match value {
        Value::Null => Reply::Nil,
        Value::String(text) => bulk(text),
        Value::Array(values) => Reply::Array(values.iter().map(reply).collect()),
        Value::Object(fields) => {
            Reply::Map(fields.iter().map(|(name, value)| (bulk(name), reply(value))).collect())
        }
        number => Reply::Int(number.as_i64().expect("an integer")),
    }
}

#[test]
fn limits_are_read_as_the_vectors_say() {
    for case in cases("limits") {
        let found =
            Limits::of(Fields::of(reply(&case["info"])).unwrap(), case["group"].as_str().unwrap().as_bytes());
        assert_eq!(Some(found), limits(&case["expect"]), "{}", case["name"]);
    }
}

#[test]
fn a_fetch_has_the_count_of_its_vector() {
    for case in cases("fetch_count") {
        let [free, ready, ahead] =
            ["free", "ready", "ahead"].map(|name| case[name].as_u64().unwrap().try_into().unwrap());
        assert_eq!(fetch_count(free, ready, ahead), case["expect"], "{}", case["name"]);
    }
}

fn count(value: &Value) -> usize {
    value.as_u64().unwrap_or(0).try_into().expect("the counts are small")
}

#[test]
fn tasks_take_turns_as_the_vectors_say() {
    let start = crate::clock::now();
    let time = |ms: &Value| start + millis(ms).unwrap_or_default();
    let fetch = |given: &Value| Fetch {
        task: count(&given["task"]),
        slots: count(&given["slots"]),
        listens: given["listens"] == true,
        may_prefetch: given["may_prefetch"] == true,
    };
    for case in cases("turns") {
        let name = &case["name"];
        let mut turns =
            Turns::new(count(&case["concurrency"]), items(&case["task_limits"]).iter().map(count));
        for call in items(&case["calls"]) {
            let task = count(&call["task"]);
            let now = time(&call["now_ms"]);
            for _ in 0..call["times"].as_u64().unwrap_or(1) {
                match call["call"].as_str().unwrap() {
                    "note_limits" => turns.note_limits(task, limits(call).unwrap(), call["has_rate"] == true),
                    "note_ready" => turns.note_ready(task, count(&call["count"])),
                    "note_request" => turns.note_request(task, now),
                    "note_reply" => turns.note_reply(task, millis(&call["age_ms"]), now),
                    "note_requeue" => turns.note_requeue(task),
                    "note_start" => turns.note_start(task, now),
                    "note_end" => turns.note_end(task, time(&call["begun_at_ms"]), now),
                    "next_task" => check(&case, call, turns.next_task()),
                    "withdrawals" => check(&case, call, turns.withdrawals(now)),
                    "check_at" => {
                        let found = turns.check_at().map(|time| time - start);
                        assert_eq!(found, millis(&call["returns"]), "{name}: {call}");
                    }
                    "fetches" => {
                        let wanted: Vec<_> = items(&call["returns"]).iter().map(fetch).collect();
                        assert_eq!(turns.fetches(now), wanted, "{name}: {call}");
                    }
                    other => panic!("unknown call {other}"),
                }
            }
        }
    }
}

#[test]
fn a_rate_is_read_as_the_vectors_say() {
    for case in cases("rate_interval") {
        assert_eq!(
            Some(rate_interval_in(Fields::of(reply(&case["info"])).unwrap())),
            millis(&case["expect_ms"]),
            "{}",
            case["name"]
        );
    }
}
