//! Prints the body, the result and the progress of a job.

use quorate_client::reply::Reply;
use quorate_inspection::{JobOutput, JobValue, result_in_event};
use quorate_protocol::limits::EVENT_RESULT_BYTES_MAX;
use serde_json::{Value, json};

use crate::cells;
use crate::fields::{bytes_in, field, number_in};
use crate::output::{Screen, json};

const RESULT_COLUMNS: usize = 32;

/// Takes a map of QGET, or an event.
pub(super) fn print_body(screen: &Screen, job: &Reply) {
    let size = number_in(job, "size").unwrap_or(0);
    if field(job, "body") == Some(&Reply::Nil) {
        return screen.line(&format!(
            "\nbody, {size} bytes: too large for the history, or needs permission to read its dead letter"
        ));
    }
    print_start(screen, "body", bytes_in(job, "body"), size);
}

pub(super) fn print_output(screen: &Screen, output: &JobOutput) {
    for (name, value) in [("progress", &output.progress), ("result", &output.result)] {
        match value {
            JobValue::Missing => {}
            JobValue::Found { start, size } => {
                let rest = without_format(start);
                print_start(screen, name, rest, size.saturating_sub((start.len() - rest.len()) as u64));
            }
            JobValue::TooLarge => screen.line(&format!(
                "\n{name}: too large for the history, which keeps up to {EVENT_RESULT_BYTES_MAX} bytes"
            )),
            JobValue::Unknown(failure) => {
                screen.note(&format!("the {name} cannot be read: {}", cells::text(failure.text.as_bytes())));
            }
        }
    }
}

/// Values stay texts in their stored format, so that no number is rounded.
pub(super) fn add_output(job: &mut Value, output: &JobOutput) {
    for (name, value) in [("progress", &output.progress), ("result", &output.result)] {
        match value {
            JobValue::Missing => {}
            JobValue::Found { start, .. } => job[name] = json(&Reply::Bulk(start.clone())),
            JobValue::TooLarge => job["result_too_large"] = json!(1),
            JobValue::Unknown(failure) => job[format!("{name}_error")] = json!(failure.text),
        }
    }
}

pub(super) fn result_cell(event: &Reply) -> String {
    match result_in_event(event) {
        Some(JobValue::Found { start, .. }) => cells::start(without_format(&start), RESULT_COLUMNS),
        Some(JobValue::TooLarge) => "(too large)".to_owned(),
        _ => "-".to_owned(),
    }
}

fn without_format(stored: &[u8]) -> &[u8] {
    stored.strip_prefix(b"json:").or(stored.strip_prefix(b"bytes:")).unwrap_or(stored)
}

fn print_start(screen: &Screen, name: &str, start: &[u8], size: u64) {
    let part =
        if size > start.len() as u64 { format!("the first {} of ", start.len()) } else { String::new() };
    print_block(screen, &format!("{name}, {part}{size} bytes"), start);
}

/// The lines are indented, so that none looks like a hint of this program.
pub(super) fn print_block(screen: &Screen, title: &str, text: &[u8]) {
    screen.line(&format!("\n{title}:"));
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")).unwrap_or(line);
        let parts: Vec<_> = line.split(|byte| *byte == b'\t').map(cells::text).collect();
        screen.line(&format!("  {}", parts.join("\t")));
    }
}
