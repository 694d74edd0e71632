//! Crosses each large state with each event and each command, at one size and at ten times that.
//! `.ci/crowds` runs it, and docs/internals/testing.md says how to read a failure.
#![allow(clippy::print_stdout, reason = "the figures explain a failure")]

mod client;
mod commands;
mod crowd;
mod engine_tests;
mod events;
mod figures;
mod forks;
mod loads;
mod memory;
mod nodes;
mod work;
mod world;

use events::Event;
use figures::{Check, Findings};
use quorate_engine::deliberate_bugs::Bug;

#[global_allocator]
static ALLOCATOR: memory::CountingAllocator = memory::CountingAllocator;

/// The number of members in the smaller crowd.
fn size() -> usize {
    std::env::var("QUORATE_CROWD").map_or(1000, |size| size.parse().expect("QUORATE_CROWD is a number"))
}

fn assert_none(findings: Findings) {
    let lines = Vec::from_iter(findings.iter().map(|(check, text)| format!("{check:?}: {text}")));
    assert!(lines.is_empty(), "{}", lines.join("\n"));
}

macro_rules! crowds {
    ($($name:ident: $crowd:ident,)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn meet_each_event() {
                // Without members, these two events are the same: nothing happens.
                let events = Event::ALL.into_iter().filter(|it| crowd::$crowd.member.is_some() || *it != Event::Deploy);
                let events = Vec::from_iter(events);
                assert_none(events::check_all(&events, stringify!($name), crowd::$crowd, size(), None));
            }

            #[test]
            fn meet_each_command() {
                assert_none(commands::check_all(stringify!($name), crowd::$crowd, size()));
            }
        }
    )*};
}

crowds! {
    waiters: WAITERS,
    waiters_in_sessions: WAITERS_IN_SESSIONS,
    waiting_holders: WAITING_HOLDERS,
    ending_waits: ENDING_WAITS,
    holders: HOLDERS,
    ending_leases: ENDING_LEASES,
    due_jobs: DUE_JOBS,
    expiring_jobs: EXPIRING_JOBS,
    dying_jobs: DYING_JOBS,
    topics: TOPICS,
    tenants: TENANTS,
    parents: PARENTS,
    families: FAMILIES,
    named_jobs: NAMED_JOBS,
    events_of_history: EVENTS,
    old_dead_letters: OLD_DEAD_LETTERS,
    idle_workers: IDLE_WORKERS,
    subscribers: SUBSCRIBERS,
    suspects: SUSPECTS,
    full_memory: FULL_MEMORY,
    expiring_keys: EXPIRING_KEYS,
    key_followers: KEY_FOLLOWERS,
    channel_followers: CHANNEL_FOLLOWERS,
    sessions: SESSIONS,
}

#[test]
fn deliberate_bugs_are_found() {
    for (bug, crowd, event, size, expected) in [
        (Bug::RepeatedWaitSearchesQueue, crowd::WAITERS, Event::NodeEnds, 150, Check::LinearWork),
        (Bug::FullNodeRefusesResults, crowd::FULL_MEMORY, Event::Resend, 100, Check::CrowdEnds),
        (Bug::SuspectHoldsForever, crowd::SUSPECTS, Event::LeaderResigns, 20, Check::CrowdEnds),
        (Bug::EventsNeverAge, crowd::EVENTS, Event::Resend, 20, Check::CrowdEnds),
        (Bug::TimersWaitForCrowd, crowd::DUE_JOBS, Event::Resend, 1000, Check::BystanderOnTime),
    ] {
        let name = format!("{bug:?}");
        assert_none(events::check_all(&[event], &name, crowd, size, None));
        let findings = events::check_all(&[event], &name, crowd, size, Some(bug));
        assert!(findings.iter().any(|(check, _)| *check == expected), "{bug:?} gives {findings:?}");
    }
}
