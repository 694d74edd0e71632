//! Parses the commands that run and store Lua scripts: EVAL, EVALSHA and SCRIPT.

use bytes::Bytes;

use super::argument_reader::{Words, check_key, failure, subcommand, unknown_subcommand};
use super::parsed::{Command, Eval, Parsed, ScriptCommand, ScriptSource};
use crate::limits::{MANY_MAX, SCRIPT_BYTES_MAX};
use crate::long_keys::WATCHED_BYTES_MAX;
use crate::reply::{Code, Failure};

/// The length of a SHA-1 as text.
const SHA_DIGITS: usize = 40;

fn run(words: &mut Words<'_>, script: ScriptSource, read_only: bool) -> Parsed {
    let count = words.integer()?;
    let count = usize::try_from(count).map_err(|_| failure(Code::Err, "Number of keys can't be negative"))?;
    let rest = core::mem::take(&mut words.rest);
    if count > rest.len() {
        return Err(failure(Code::Err, "Number of keys can't be greater than number of args"));
    }
    if count > MANY_MAX {
        let text =
            format!("{count} keys exceed the limit of {MANY_MAX} for one script; run it several times");
        return Err(failure(Code::TooBig, text));
    }
    let (keys, args) = (rest[..count].to_vec(), rest[count..].to_vec());
    keys.iter().filter(|key| !key.is_empty()).try_for_each(check_key)?;
    if keys.iter().map(Bytes::len).sum::<usize>() > WATCHED_BYTES_MAX {
        let text =
            format!("the names of a script's keys exceed {WATCHED_BYTES_MAX} bytes; run it several times");
        return Err(failure(Code::TooBig, text));
    }
    Ok(Command::Script(ScriptCommand::Run(Eval { script, keys, args, read_only })))
}

fn text(words: &mut Words<'_>) -> Result<Bytes, Failure> {
    let text = words.next()?;
    if text.len() > SCRIPT_BYTES_MAX {
        let length = text.len();
        let error = format!("a script of {length} bytes exceeds the limit of {SCRIPT_BYTES_MAX}");
        return Err(failure(Code::TooBig, error));
    }
    Ok(text)
}

/// Returns a SHA-1 in lower case. A text that is no SHA-1 names no script, so it stays as it is.
fn sha(word: &Bytes) -> Bytes {
    if word.len() == SHA_DIGITS { word.to_ascii_lowercase().into() } else { word.clone() }
}

pub(super) fn eval(words: &mut Words<'_>) -> Parsed {
    let script = ScriptSource::Text(text(words)?);
    run(words, script, false)
}

pub(super) fn eval_ro(words: &mut Words<'_>) -> Parsed {
    let script = ScriptSource::Text(text(words)?);
    run(words, script, true)
}

pub(super) fn eval_sha(words: &mut Words<'_>) -> Parsed {
    let script = ScriptSource::Sha(sha(&words.next()?));
    run(words, script, false)
}

pub(super) fn eval_sha_ro(words: &mut Words<'_>) -> Parsed {
    let script = ScriptSource::Sha(sha(&words.next()?));
    run(words, script, true)
}

pub(super) fn script(words: &mut Words<'_>) -> Parsed {
    let name = subcommand(words)?;
    Ok(Command::Script(match name.as_str() {
        "LOAD" => ScriptCommand::Load(text(words)?),
        "EXISTS" => ScriptCommand::Exists(words.names("SHA-1")?.iter().map(sha).collect()),
        "FLUSH" => {
            words.option(&["ASYNC", "SYNC"], &mut 0)?;
            ScriptCommand::Flush
        }
        _ => return unknown_subcommand(words, &name),
    }))
}
