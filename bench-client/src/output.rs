//! Prints results and notes. `println!` would panic if the output is closed or full.

use std::fs;
use std::io::{ErrorKind, Write, stderr, stdout};
use std::path::Path;

use serde_json::Value;

/// Prints a result and a line break to standard output. It is no error if the reader has ended, as
/// in `bench-client … | head`.
pub(crate) fn print(text: &str) -> Result<(), String> {
    match writeln!(stdout(), "{text}") {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write to standard output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Prints text to standard error. An error is ignored, because there is no place to report it.
pub(crate) fn note(text: &str) {
    let _ = stderr().write_all(text.as_bytes());
}

/// Whether to print tables. They are omitted if the JSON goes to standard output, because a program
/// may read it from there.
pub(crate) fn shows_tables(json: Option<&Path>) -> bool {
    json != Some(Path::new("-"))
}

/// Writes the results as JSON to the file that the user has named, or to standard output for `-`.
pub(crate) fn write_json(json: Option<&Path>, figures: &Value) -> Result<(), String> {
    match json {
        Some(path) if shows_tables(json) => write_file(path, &format!("{figures:#}\n")),
        Some(_) => print(&format!("{figures:#}")),
        None => Ok(()),
    }
}

/// Creates the file if it is missing, so that a wrong path is reported before a long measurement.
pub(crate) fn check_writable(path: &Path) -> Result<(), String> {
    let opened = fs::File::options().append(true).create(true).open(path);
    opened.map(drop).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

pub(crate) fn write_file(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}
