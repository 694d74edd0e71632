//! Says what a word may have meant that is no command.
//!
//! The word is sent all the same, because a newer node may know it.

use std::ffi::OsString;

use clap::CommandFactory as _;
use quorate_protocol::command::{TABLE, find};
use quorate_security::input;

use crate::arguments::Args;

/// Returns `None` for a command of the cluster, and for a word that resembles nothing.
pub(crate) fn advice(words: &[OsString]) -> Option<String> {
    if words.first()?.eq_ignore_ascii_case("get") && words.iter().any(|word| word == "--prefix") {
        return Some("did you mean `quorate GETPREFIX PREFIX`?".to_owned());
    }
    let word = words.first()?.to_str().filter(|word| find(word.as_bytes()).is_none())?.to_lowercase();
    let meant = match word.as_str() {
        "dev" | "init" | "check" | "restore" | "salvage" => format!("quorate-server {word}"),
        "backup" | "save" | "bgsave" => "quorate snapshot save".to_owned(),
        "problems" | "queues" | "workers" | "usage" => format!("quorate show {word}"),
        _ => {
            let program = Args::command();
            let verbs = program.get_subcommands().map(clap::Command::get_name);
            let nearest = input::nearest(&word, verbs.chain(TABLE.iter().map(|spec| spec.name)))?;
            format!("quorate {}", nearest.to_lowercase())
        }
    };
    Some(format!("did you mean `{meant}`?"))
}
