//! Prints results and notes. `println!` would panic if the output is closed or full.

use std::io::{ErrorKind, Write, stderr, stdout};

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
