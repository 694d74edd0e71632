//! Reads, checks and rewrites transcripts: text files with inputs and their expected output.
//!
//! docs/internals/testing.md describes the form. The caller gives the inputs their meaning.

mod pattern;
#[cfg(test)]
mod tests;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{env, fs};

use pattern::Variables;

/// Runs each case of a file. `start` returns a new system, which turns an input into its output.
/// With `QUORATE_BLESS=1`, the real output replaces the expected one in the file.
///
/// # Panics
/// If an output differs, and has not been replaced.
pub fn check<S: FnMut(&str) -> String>(path: &str, start: impl Fn() -> S) {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let blesses = env::var_os("QUORATE_BLESS").is_some();
    let (rewritten, failures) = run(&text, blesses, &|| Box::new(start()));
    if blesses && rewritten != text {
        fs::write(path, rewritten).expect("the transcript is writable");
    }
    let report: Vec<_> = failures.iter().map(|failure| format!("{path}:{failure}\n")).collect();
    assert!(report.is_empty(), "\n{}If the new output is right, set QUORATE_BLESS=1.", report.concat());
}

/// Returns the values of all lines such as `name: value`, one on each line.
#[must_use]
pub fn field(reply: &str, name: &str) -> String {
    let label = format!("{name}: ");
    let values = reply.lines().filter_map(|line| line.split_once(&label));
    let values = values.filter(|(before, _)| before.is_empty() || before.ends_with(' '));
    values.map(|(_, value)| value).collect::<Vec<_>>().join("\n")
}

type System<'a> = Box<dyn FnMut(&str) -> String + 'a>;

/// A line that is no output, and the output below it.
struct Entry<'a> {
    number: usize,
    line: &'a str,
    output: Vec<String>,
}

fn is_remark(line: &str) -> bool {
    line.is_empty() || line.starts_with("# ")
}

fn is_output(line: &str) -> bool {
    !is_remark(line) && !line.starts_with("> ") && !line.starts_with("== ")
}

fn parse(text: &str) -> Vec<Entry<'_>> {
    let mut entries: Vec<Entry<'_>> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if is_output(line) {
            let entry = entries.last_mut().filter(|entry| !is_remark(entry.line));
            entry.unwrap_or_else(|| panic!("line {number} follows no input")).output.push(line.to_owned());
        } else {
            entries.push(Entry { number, line, output: Vec::new() });
        }
    }
    entries
}

/// Returns the new text of the file, and the failures.
fn run<'a>(text: &str, blesses: bool, start: &dyn Fn() -> System<'a>) -> (String, Vec<String>) {
    let (mut entries, mut failures) = (parse(text), Vec::new());
    let first = entries.iter().position(|entry| !is_remark(entry.line)).expect("the file has a case");
    for case in entries[first..].chunk_by_mut(|_, next| !next.line.starts_with("== ")) {
        let (head, steps) = case.split_first_mut().expect("a chunk is not empty");
        assert!(head.line.starts_with("== "), "line {} belongs to no case", head.number);
        let (variants, is_recorded) = parse_head(&head.output);
        for (at, variables) in variants.into_iter().enumerate() {
            // All variants share the output, so the later ones must agree with the first.
            let found = run_case(steps, variables, blesses && !is_recorded && at == 0, start());
            if !found.is_empty() {
                failures.extend(found);
                break;
            }
        }
    }
    let mut text = String::new();
    for Entry { line, output, .. } in &entries {
        text.extend([line, "\n"]);
        text.extend(output.iter().flat_map(|line| [line, "\n"]));
    }
    (text, failures)
}

/// Returns the variables for each run of a case, and whether its output is from another program.
fn parse_head(lines: &[String]) -> (Vec<Variables>, bool) {
    let (mut variants, mut is_recorded) = (vec![Variables::default()], false);
    for line in lines.join("\n").replace("\n  | ", " | ").lines() {
        if line.starts_with("recorded from ") {
            is_recorded = true;
            continue;
        }
        let parts = line.strip_prefix("for ").and_then(|rest| rest.split_once(" in "));
        let (names, rows) = parts.unwrap_or_else(|| panic!("'{line}' is not: for NAME in A | B"));
        let names: Vec<_> = names.split(", ").collect();
        let earlier = std::mem::take(&mut variants);
        for row in rows.split(" | ") {
            let pairs = || names.iter().copied().zip(row.splitn(names.len(), ", "));
            variants.extend(earlier.iter().map(|variables| variables.with(pairs())));
        }
    }
    (variants, is_recorded)
}

fn run_case(
    steps: &mut [Entry<'_>],
    mut variables: Variables,
    blesses: bool,
    mut system: System<'_>,
) -> Vec<String> {
    let mut failures = Vec::new();
    for Entry { number, line, output } in steps {
        let Some(input) = line.strip_prefix("> ") else { continue };
        let input = variables.insert_into(input);
        let Ok(real) = catch_unwind(AssertUnwindSafe(|| perform(&input, &mut system))) else {
            failures.push(format!("{number}: {variables:?}\n> {input}\nhas panicked"));
            break;
        };
        let real: Vec<String> = real.lines().map(escape).collect();
        if variables.match_lines(output, &real) {
            continue;
        }
        let new = variables.rewrite(output, &real);
        if blesses {
            *output = new;
        } else {
            let (expected, real) = (output.join("\n- "), real.join("\n+ "));
            failures.push(format!("{number}: {variables:?}\n> {input}\n- {expected}\n+ {real}"));
        }
    }
    failures
}

fn perform(input: &str, system: &mut System<'_>) -> String {
    let Some(claim) = input.strip_prefix("assert ") else { return system(input) };
    let numbers = |sign| claim.split(sign).map(|n| n.parse::<i128>().expect("a number")).collect::<Vec<_>>();
    if claim.contains(" < ") {
        assert!(numbers(" < ").is_sorted_by(|a, b| a < b), "{claim}");
    } else {
        let all = numbers(" != ");
        assert!((0..all.len()).all(|at| !all[..at].contains(&all[at])), "{claim}");
    }
    String::new()
}

/// Marks what the parser would misread, or an editor would remove.
fn escape(line: &str) -> String {
    let (start, end) = (if is_output(line) { "" } else { "¦" }, if line.ends_with(' ') { "¦" } else { "" });
    format!("{start}{line}{end}")
}
