//! Asks before a change of many things.

use std::io::{self, IsTerminal as _, Write as _};

use crate::error::{CliError, REFUSED, USAGE};

/// Fails unless a person at a terminal agrees.
pub(crate) fn confirm(fact: &str, change: &str) -> Result<(), CliError> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(CliError::new(USAGE, format!("{fact}; nothing was changed; add --yes to {change}")));
    }
    let mut answer = String::new();
    let asked =
        write!(io::stderr(), "{fact}; {change}? [y/N] ").and_then(|()| io::stdin().read_line(&mut answer));
    if asked.is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(CliError::new(REFUSED, "nothing was changed"))
}
