//! Finds the command that a request names, and parses its arguments.

use bytes::Bytes;

use super::argument_reader::{Words, failure, integer};
use super::categories::check_command_rules;
use super::help::instead_of;
use super::parsed::Command;
use super::redis_types;
use super::table::{self, Spec, find};
use super::times::doubtful_deadline;
use crate::limits::REQUEST_MAX;
use crate::op::Op;
use crate::reply::{Code, Failure};

/// Parses a request: the name of a command and its arguments.
///
/// # Errors
/// When the request is invalid. The error says what is wrong and what to send instead.
pub fn parse(args: &[Bytes]) -> Result<Command, Failure> {
    find_request(args).and_then(|(spec, rest)| parse_as(spec, rest))
}

/// Returns the command that a request names, and its arguments.
///
/// # Errors
/// When there is no such command.
pub fn find_request(args: &[Bytes]) -> Result<(&'static Spec, &[Bytes]), Failure> {
    let Some((verb, rest)) = args.split_first() else {
        return Err(failure(Code::Err, "empty request; send HELP for a list of commands"));
    };
    find(verb).map(|spec| (spec, rest)).ok_or_else(|| unknown(verb, rest))
}

/// Parses the arguments of a known command.
///
/// # Errors
/// When the arguments are invalid. The error says what is wrong and what to send instead.
pub fn parse_as(spec: &'static Spec, rest: &[Bytes]) -> Result<Command, Failure> {
    parse_words(spec, rest, false)
}

/// Checks the times in a command that a person may have typed: a line of text, or the arguments of
/// `quorate`. There, a duration below a second needs its unit, and a deadline must be plausible.
///
/// # Errors
/// When a time is probably in the wrong unit. Other mistakes may be reported too.
pub fn check_typed(spec: &'static Spec, rest: &[Bytes]) -> Result<(), Failure> {
    // This saves most commands the time of a second parse.
    if !rest.iter().any(|word| integer(word).is_some()) {
        return Ok(());
    }
    let Command::Op(op) = parse_words(spec, rest, true)? else { return Ok(()) };
    doubtful_deadline(&op)
        .map_or(Ok(()), |mistake| Err(failure(Code::Err, format!("syntax error: {mistake}"))))
}

#[inline]
fn parse_words(spec: &'static Spec, rest: &[Bytes], is_typed: bool) -> Result<Command, Failure> {
    let words = rest.len() + 1;
    let fits =
        usize::try_from(spec.arity).map_or_else(|_| words >= spec.arity.unsigned_abs(), |n| words == n);
    if !fits {
        let name = spec.name.to_ascii_lowercase();
        let last = spec.syntax.rsplit(' ').next().filter(|last| ["message", "value"].contains(last));
        let advice = last.filter(|_| words > spec.arity.unsigned_abs());
        let advice = match (advice, spec.name) {
            (Some(last), _) => format!("; quote the {last} if it has spaces"),
            (_, "MULTI" | "EXEC") if rest.iter().any(|word| word.eq_ignore_ascii_case(b"STRICT")) => {
                "; begin the transaction again, and send STRICT as a command after MULTI".to_owned()
            }
            _ => String::new(),
        };
        let text = format!("wrong number of arguments for '{name}' command; usage: {}{advice}", spec.syntax);
        return Err(failure(Code::Err, text));
    }
    debug_assert!(
        rest.iter().map(Bytes::len).sum::<usize>() <= 4 * REQUEST_MAX,
        "the decoders limit the length of a request"
    );
    let mut words = Words { name: spec.name, syntax: spec.syntax, rest, is_typed };
    let command = (spec.parse)(&mut words)?;
    words.end()?;
    if let Command::Op(Op::SetUser(op)) = &command {
        check_command_rules(&op.rules, &rest[2..])?;
    }
    Ok(command)
}

/// The error for an unknown command shows at most this many bytes of each word of the request, as
/// in Redis.
const SHOWN_BYTES_MAX: usize = 128;

/// Shows a word up to what may be a password or a hash: the request may be a misspelt ACL SETUSER,
/// or a line of an ACL file.
fn shown(word: &Bytes) -> String {
    let word = &word[..word.len().min(SHOWN_BYTES_MAX)];
    let begins_password =
        |at: &usize| b"><#!".contains(&word[*at]) && word[..*at].last().is_none_or(u8::is_ascii_whitespace);
    match (0..word.len()).find(begins_password) {
        Some(at) if at + 1 < word.len() => format!("{}...", word[..=at].escape_ascii()),
        _ => word.escape_ascii().to_string(),
    }
}

fn unknown(verb: &Bytes, rest: &[Bytes]) -> Failure {
    let name = shown(verb);
    if let Some(alternative) = table::alternative(verb) {
        let text = format!("{} is not implemented yet; {alternative}", name.to_ascii_uppercase());
        return failure(Code::Err, text);
    }
    let mut text = format!("unknown command '{name}', with args beginning with: ");
    for arg in rest {
        if text.len() > 2 * SHOWN_BYTES_MAX {
            break;
        }
        text.push_str(&format!("'{}' ", shown(arg)));
    }
    if let Some((kind, advice)) = redis_types::advice(verb) {
        text.push_str(&format!("(Quorate has no {kind}; {advice})"));
    } else if let Some(advice) = instead_of(verb) {
        text.push_str(&format!("({advice})"));
    } else if verb.iter().filter(|byte| **byte == 0).count() > 1 {
        text.push_str("(if the text is UTF-16, convert it to UTF-8)");
    } else if verb.eq_ignore_ascii_case(b"user") {
        text.push_str("(for a line of an ACL file such as users.acl, send ACL SETUSER instead of 'user')");
    }
    failure(Code::Err, text)
}
