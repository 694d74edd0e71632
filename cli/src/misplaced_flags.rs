//! Refuses a command whose cluster is named behind it.
//!
//! All words behind a command are its arguments. So `quorate DEL victim --server other:7411` would
//! delete three keys in the default cluster.

use std::ffi::OsString;
use std::net::IpAddr;

use quorate_protocol::command::{Command, parse};
use quorate_security::{Target, input};

use crate::arguments::bytes;
use crate::error::CliError;

/// `words` are the last words of `command_line`. If `--` precedes them, they are all data.
pub(crate) fn check(words: &[OsString], command_line: &[OsString]) -> Result<(), CliError> {
    if command_line.iter().rev().nth(words.len()).is_some_and(|word| word == "--") {
        return Ok(());
    }
    let texts: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    for (at, word) in texts.iter().enumerate() {
        let next = texts.get(at + 1).map(|word| &**word);
        let follows_write = || is_whole_write(&words[..at]);
        let (name, attached) =
            word.split_once('=').map_or((&**word, None), |(name, rest)| (name, Some(rest)));
        let is_misplaced = match name {
            "--server" => attached.or(next).is_some() || follows_write(),
            "--url" if attached.or(next).is_some_and(|url| Target::from_url(url).is_ok()) => true,
            "--url" | "--servers" => attached.or(next).is_none_or(has_address) && follows_write(),
            // Almost any word can name a host, so it counts only where a mistake does harm.
            "-s" if attached.is_none() => {
                next.is_some_and(|next| has_address(next) || is_server_list(next) && follows_write())
            }
            // The flags of redis-cli.
            "-h" | "--host" | "-u" => attached.or(next).is_some_and(has_address) && follows_write(),
            _ => {
                word.strip_prefix("-s").is_some_and(|rest| has_address(rest.trim_start_matches('=')))
                    && follows_write()
            }
        };
        if !is_misplaced {
            continue;
        }
        let flag = if ["--url", "-u"].contains(&name) { "--url" } else { "--server" };
        return Err(CliError::usage(format!(
            "{flag} must come before the command, so nothing was sent; if these words are arguments of the \
             command, put -- before the command"
        )));
    }
    Ok(())
}

fn is_server_list(text: &str) -> bool {
    Target::default().set_servers(&[text.to_owned()]).is_ok()
}

fn is_whole_write(words: &[OsString]) -> bool {
    matches!(parse(&bytes(words.to_vec())), Ok(Command::Op(op)) if !op.is_read())
}

fn has_address(text: &str) -> bool {
    input::list(text).any(|item| {
        let has_port = item.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let is_ip = item.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        has_port || is_ip || item.eq_ignore_ascii_case("localhost") || Target::from_url(item).is_ok()
    })
}
