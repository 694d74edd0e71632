//! Runs each Rust program of docs/coding as a process, and compares its output with the page. The
//! programs are modules of this test binary, which starts itself again, so that they need no builds
//! of their own.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the programs of the guides print")]

mod children;
mod computed_key;
mod conditional_write;
mod election;
mod first;
mod instance;
mod keys;
mod limiter;
mod lock;
mod lock_in_axum;
mod nested_locks;
mod pages;
mod program;
mod registry;
mod results;
mod saga;
mod settings;
mod shutdown;
mod tenants;
mod testing;

use std::time::Duration;

use quorate_client::{Lock, Set, Ttl};

use crate::support::{HOUR, wait_until};
use program::{Program, response, send};

const INSTANCE: &str = "services/api/10.0.0.7:8080";

/// In the pattern, `…` stands for any text.
fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('…') else { return pattern == line };
    line.strip_prefix(start)
        .is_some_and(|rest| rest.char_indices().any(|(at, _)| matches(pattern, &rest[at..])))
}

#[test]
fn first() {
    let mut program = Program::start("first", first::MAIN);
    assert_eq!(program.output(Some("INT")), program.shown);
    assert_eq!(program.beside(async |client| client.get("{shop}revenue").await), Ok(Some("12".into())));
}

#[test]
fn results() {
    Program::start("results", results::MAIN).prints_what_is_shown();
}

#[test]
fn saga() {
    Program::start("saga", saga::MAIN).prints_what_is_shown();
}

#[test]
fn children() {
    Program::start("children", children::MAIN).prints_what_is_shown();
}

#[test]
fn tenants() {
    Program::start("tenants", tenants::MAIN).prints_what_is_shown();
}

#[test]
fn shutdown() {
    let mut program = Program::start("shutdown", shutdown::MAIN);
    let lines = program.output(Some("TERM"));
    // Further jobs may run before the signal arrives.
    assert!(lines.iter().any(|line| matches(&program.shown[0], line)), "{lines:#?}");
    assert_eq!(lines.last(), program.shown.get(1));
}

#[test]
fn lock() {
    let lines =
        ["I hold the lock with token 1", "the rival does not get it", "the rival holds it with token 2"];
    Program::start("lock", lock::MAIN).prints_only(&lines);
}

#[test]
fn nested_locks() {
    Program::start("nested_locks", nested_locks::MAIN).prints_only(&["transferring"]);
}

#[test]
fn lock_in_axum() {
    let program = Program::start("lock_in_axum", lock_in_axum::MAIN);
    let address = program.address();
    program.beside(async |client| {
        let waiters = async || client.lock_info("{shop}stock").await.unwrap().waiters.len();
        let lock = client.lock("{shop}stock", Lock::default()).await.unwrap().unwrap();
        let callers = Vec::from_iter((0..100).map(|_| send(&address, "POST /deliveries")));
        wait_until(async || waiters().await == 100).await;
        // The callers leave while the lock passes from one handler to the next.
        lock.unlock().await.unwrap();
        drop(callers);
        let last = response(send(&address, "POST /deliveries"));
        assert!(last.starts_with("HTTP/1.1 204"), "a lock has stayed for its lease: {last}");
        let counts = client.get_many(["{shop}apples", "{shop}deliveries"]).await.unwrap();
        assert!(counts[0].is_some() && counts[0] == counts[1]);
    });
}

#[test]
fn keys() {
    Program::start("keys", keys::MAIN).prints_only(&["hello", "Ada has the plan free", "visit 1"]);
}

#[test]
fn conditional_write() {
    Program::start("conditional_write", conditional_write::MAIN).prints_only(&["apple;", "apple;pear;"]);
}

#[test]
fn computed_key() {
    Program::start("computed_key", computed_key::MAIN).prints_only(&[
        "rendering",
        "42 pages",
        "42 pages",
        "42 pages",
    ]);
}

#[test]
fn election() {
    let mut program = Program::start("election", election::MAIN);
    program.prints(&["waiting", "leading"]);
    program.beside(async |client| {
        wait_until(async || client.exists(["{plans}next"]).await == Ok(1)).await;
        assert_eq!(client.force_unlock("{plans}scheduler").await, Ok(1));
    });
    program.prints(&["no longer leading", "waiting"]);
    assert_eq!(program.output(Some("TERM")), ["leading"]);
    assert_eq!(
        program.beside(async |client| client.follow_leader("{plans}scheduler").next().await),
        Ok(None)
    );
}

#[test]
fn settings() {
    let program = Program::start("settings", settings::MAIN);
    program.prints(&["5 uploads of 100 MB"]);
    program.beside(async |client| client.set("config/uploads", "8", Set::default()).await).unwrap();
    program.prints(&["8 uploads of 100 MB"]);
    program.beside(async |client| client.set("config/megabytes", "200", Set::default()).await).unwrap();
    program.prints(&["8 uploads of 200 MB"]);
}

#[test]
fn instance() {
    Program::start("instance", instance::MAIN).beside(async |client| {
        for _ in 0..2 {
            wait_until(async || client.get(INSTANCE).await == Ok(Some("zone=a".into()))).await;
            assert!(
                matches!(client.ttl(INSTANCE).await, Ok(Ttl::Left(left)) if left <= Duration::from_secs(10))
            );
            client.del([INSTANCE]).await.unwrap();
        }
    });
}

#[test]
fn registry() {
    let program = Program::start("registry", registry::MAIN);
    program
        .beside(async |client| client.set(INSTANCE, "zone=a", Set::default().expires_in(HOUR)).await)
        .unwrap();
    program.prints(&[&format!("up {INSTANCE} zone=a")]);
    program.beside(async |client| client.expire(INSTANCE, Duration::from_millis(1)).await).unwrap();
    program.prints(&[&format!("down {INSTANCE}")]);
}

#[test]
fn limiter() {
    let program = Program::start("limiter", limiter::MAIN);
    let address = program.address();
    let [allowed @ .., refused] = [(); 4].map(|()| response(send(&address, "GET /")));
    assert!(allowed.iter().all(|text| text.ends_with("\r\n\r\nhello\n")), "{allowed:?}");
    let seconds = refused.lines().find_map(|line| line.strip_prefix("retry-after: ")?.parse().ok());
    assert!(refused.starts_with("HTTP/1.1 429") && matches!(seconds, Some(1..=20)), "{refused}");
}
