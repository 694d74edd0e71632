//! Refuses a command whose cluster is named behind it.
//!
//! All words behind a command are its arguments. So `quorate DEL victim --server other:7411` would
//! delete three keys in the default cluster.

use std::ffi::OsString;
use std::net::IpAddr;

use quorate_security::Target;

use crate::error::CliError;

/// `words` are the last words of `command_line`. If `--` precedes them, they are all data.
pub(crate) fn check(words: &[OsString], command_line: &[OsString]) -> Result<(), CliError> {
    if command_line.iter().rev().nth(words.len()).is_some_and(|word| word == "--") {
        return Ok(());
    }
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    for (at, word) in words.iter().enumerate() {
        let next = words.get(at + 1).map(|word| &**word);
        let value_of = |flag: &str| match word.strip_prefix(flag)? {
            "" => next,
            rest => rest.strip_prefix('=').or((flag == "-s").then_some(rest)),
        };
        let flag = if value_of("--server").is_some() || value_of("-s").is_some_and(is_address_list) {
            "--server"
        } else if value_of("--url").is_some_and(|url| Target::from_url(url).is_ok()) {
            "--url"
        } else {
            continue;
        };
        return Err(CliError::usage(format!(
            "{flag} must stand before the command, so nothing was sent; if these words are arguments of the \
             command, put -- before the command"
        )));
    }
    Ok(())
}

fn is_address_list(text: &str) -> bool {
    let is_address = |text: &str| {
        let has_port =
            text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        has_port || text == "localhost" || text.parse::<IpAddr>().is_ok()
    };
    text.split(',').map(str::trim).any(is_address)
}
