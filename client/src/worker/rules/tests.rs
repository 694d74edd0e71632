//! Runs the vectors that the workers of all languages pass.

use std::time::Duration;

use quorate_protocol::cause::Cause;
use serde_json::Value;

use super::outcome::{Outcome, nack_for};
use super::room::RoomWait;
use crate::queues::Nack;

fn cases(section: &str) -> Vec<Value> {
    let vectors: Value =
        serde_json::from_str(include_str!("../../../../tests/data/worker_rules.json")).expect("JSON");
    vectors[section].as_array().expect("a list of cases").clone()
}

fn millis(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}

#[test]
fn each_outcome_gets_the_nack_of_its_vector() {
    for case in cases("outcome") {
        let (given, wanted) = (&case["given"], &case["expect"]["nack"]);
        let reason = given["reason"].as_str().unwrap_or_default().to_owned();
        let outcome = match given["kind"].as_str().unwrap() {
            "returned" => Outcome::Returned,
            "postponed" => Outcome::Postponed(millis(&given["delay_ms"]).unwrap()),
            "lock_lost" => Outcome::LockLost,
            "no_room" => Outcome::NoRoom(reason),
            "retry" => Outcome::Retry(millis(&given["delay_ms"]).unwrap(), reason),
            "failed" => Outcome::Failed(reason),
            "rejected" => Outcome::Rejected(reason),
            kind => {
                assert!(wanted.is_null(), "{kind} needs an outcome");
                continue;
            }
        };
        let attempt = given["attempt"].as_u64().unwrap().try_into().unwrap();
        let random = given["random"].as_f64().unwrap_or(0.0);
        let nack = nack_for(outcome, attempt, given["is_dead_letter"] == true, random);
        let expected = Nack {
            delay: millis(&wanted["delay_ms"]),
            backoff: wanted["backoff"] == true,
            keep: wanted["keep"] == true,
            dead: wanted["dead"] == true,
            reason: wanted["reason"].as_str().map(|reason| reason.to_owned().into()),
        };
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
