//! Runs transcripts: text files with commands and their expected output.
//!
//! | line | meaning |
//! |---|---|
//! | `== name` | begins a case with an empty state |
//! | `> 2 LOCK db` | connection 2 sends a command; one that waits has no reply |
//! | `> 2 QINFO jobs \| ready` | the same, but only these fields of the reply are compared |
//! | `> advance 100` | shard time advances by 100 ms |
//! | `> close 2`, `> end session` | one connection ends; all connections end |
//! | `# text` | a comment |
//!
//! The other lines are output: the reply, then what others get (`Script::take_output`). The nth `>`
//! line of a case has the log position n, which is also the ID of a message that it publishes.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::id::ConnId;

use crate::state::test_commands::{Script, StateMachine, conn};

/// # Panics
/// If the output differs. The message contains the real transcript of each such case.
pub(crate) fn check<S: StateMachine + Default>(transcript: &str) {
    let mut failures = String::new();
    for case in transcript.split("== ").skip(1) {
        let (name, expected) = case.split_once('\n').expect("a case has lines");
        let expected: Vec<&str> = expected.lines().filter(|line| !line.is_empty()).collect();
        let (mut script, mut real) = (Script::new(S::default()), Vec::new());
        for line in expected.iter().filter(|line| line.starts_with(['>', '#'])) {
            real.push(line.to_string());
            if let Some(input) = line.strip_prefix("> ") {
                real.extend(run(&mut script, input).lines().map(String::from));
                real.extend(script.take_output());
            }
        }
        if real.join("\n") != expected.join("\n") {
            failures += &format!("\n== {name}\n{}\n", real.join("\n"));
        }
    }
    assert!(failures.is_empty(), "these cases have another output:\n{failures}");
}

/// Returns the reply, if there is one.
fn run<S: StateMachine>(script: &mut Script<S>, input: &str) -> String {
    let number = |text: &str| text.parse().expect("a number");
    match input.split_once(' ').expect("an input has several words") {
        ("advance", ms) => script.advance(number(ms)),
        ("close", counter) => script.event(|state, ctx, out| state.close(ctx, conn(number(counter)), out)),
        ("end", "session") => {
            let ConnId { node, session, .. } = conn(0);
            script.event(|state, ctx, out| state.end_session(ctx, node, session, out));
        }
        (counter, command) => {
            let Some((command, field)) = command.split_once(" | ") else {
                return script.send(number(counter), command);
            };
            let (reply, label) = (script.send(number(counter), command), format!("{field}: "));
            let values: Vec<&str> =
                reply.lines().filter_map(|line| Some(line.split_once(&label)?.1)).collect();
            return values.join("\n");
        }
    }
    String::new()
}
