//! Parses ACL and the rules of ACL SETUSER.
//!
//! Invariant: no error shows a word that may be a password. That includes a rule that is not
//! understood, because it may be a password without its `>`.

use bytes::Bytes;

use super::argument_reader::{Words, failure, shown, subcommand};
use super::parsed::{AclCommand, Command, Parsed, op};
use crate::acl::{ALL_COMMANDS, Access, CommandRule, NamePattern, NameRule, PasswordHash, ROOT, UserRule};
use crate::limits::{
    PASSWORD_BYTES_MAX, PASSWORD_BYTES_MIN, USER_NAME_MAX, USER_PATTERN_BYTES_MAX, USER_RULES_MAX, USERS_MAX,
};
use crate::op::{Op, SetUser};
use crate::reply::{Code, Failure};

/// The number of entries that ACL LOG returns by default, as in Redis.
const LOG_COUNT: u64 = 10;
/// The default and the highest number of random bits of ACL GENPASS, as in Redis.
const PASSWORD_BITS: (u32, u32) = (256, 4096);

pub(super) fn acl(words: &mut Words<'_>) -> Parsed {
    let command = match subcommand(words)?.as_str() {
        "SETUSER" => return set_user(words),
        "DELUSER" => return delete_users(words),
        "WHOAMI" => AclCommand::WhoAmI,
        "LIST" => AclCommand::List,
        "USERS" => AclCommand::Users,
        "GETUSER" => AclCommand::GetUser(words.next()?),
        "CAT" if words.rest.is_empty() => AclCommand::Categories,
        "CAT" => AclCommand::Category(shown(&words.next()?).trim_start_matches('@').to_ascii_lowercase()),
        "GENPASS" if words.rest.is_empty() => AclCommand::GeneratePassword(PASSWORD_BITS.0),
        "GENPASS" => AclCommand::GeneratePassword(words.count("the number of bits", PASSWORD_BITS.1)?),
        "LOG" if words.rest.is_empty() => AclCommand::Log(LOG_COUNT),
        "LOG" if words.rest[0].eq_ignore_ascii_case(b"RESET") => {
            words.next().map(|_| AclCommand::ResetLog)?
        }
        "LOG" => AclCommand::Log(words.number("the number of entries", 0, i64::MAX as u64)?),
        "SAVE" | "LOAD" => {
            let text = "there is no ACL file: ACL SETUSER stores a user durably, for all nodes";
            return Err(failure(Code::Err, text));
        }
        _ => return Err(failure(Code::Err, "unknown subcommand. Try HELP ACL.")),
    };
    if words.rest.is_empty() { Ok(Command::Acl(command)) } else { Err(words.syntax("too many arguments")) }
}

fn set_user(words: &mut Words<'_>) -> Parsed {
    let name = user_name(&words.next()?)?;
    if words.rest.len() > USER_RULES_MAX {
        let text =
            format!("ACL SETUSER can have at most {USER_RULES_MAX} rules; use categories and prefixes");
        return Err(failure(Code::TooBig, text));
    }
    let mut rules = Vec::new();
    for (at, word) in words.take_rest().iter().enumerate() {
        let invalid = |why| failure(Code::Err, format!("Error in ACL SETUSER modifier {}: {why}", at + 1));
        rules.extend(rule(word).map_err(invalid)?);
    }
    op(Op::SetUser(SetUser { name, rules }))
}

fn delete_users(words: &mut Words<'_>) -> Parsed {
    if !(1..=USERS_MAX).contains(&words.rest.len()) {
        return Err(words.syntax(&format!("ACL DELUSER needs 1 to {USERS_MAX} names")));
    }
    op(Op::DeleteUsers(words.take_rest().iter().map(user_name).collect::<Result<_, _>>()?))
}

/// A `/` is not allowed, because it separates the user from the name of a lock owner.
fn user_name(word: &Bytes) -> Result<String, Failure> {
    let is_allowed = |byte: &u8| byte.is_ascii_graphic() && *byte != b'/';
    if word == ROOT {
        return Err(failure(
            Code::Err,
            "the user root cannot be changed; its password follows from the secret",
        ));
    }
    // A word that begins like a password or a hash probably is one, and the name is missing.
    if !(1..=USER_NAME_MAX).contains(&word.len())
        || !word.iter().all(is_allowed)
        || b"><#!".contains(&word[0])
    {
        let text = format!(
            "the name of a user must have 1 to {USER_NAME_MAX} visible ASCII characters, without a / and without \
             >, <, # or ! at its beginning"
        );
        return Err(failure(Code::Err, text));
    }
    Ok(String::from_utf8_lossy(word).into_owned())
}

/// Returns `None` for a rule that Redis prints in ACL LIST, and that has no meaning here.
fn rule(word: &[u8]) -> Result<Option<UserRule>, String> {
    let hash =
        |hex| PasswordHash::from_hex(hex).ok_or("a hash must be the 64 hexadecimal digits of a SHA-256");
    Ok(Some(match word {
        [b'>', password @ ..] if !(PASSWORD_BYTES_MIN..=PASSWORD_BYTES_MAX).contains(&password.len()) => {
            return Err(format!(
                "a password must have {PASSWORD_BYTES_MIN} to {PASSWORD_BYTES_MAX} bytes; ACL GENPASS makes one"
            ));
        }
        [b'>', password @ ..] => UserRule::AddPassword(PasswordHash::of(password)),
        [b'<', password @ ..] => UserRule::RemovePassword(PasswordHash::of(password)),
        [b'#', hex @ ..] => UserRule::AddPassword(hash(hex)?),
        [b'!', hex @ ..] => UserRule::RemovePassword(hash(hex)?),
        [b'~', text @ ..] => {
            UserRule::AddNames(NameRule { pattern: pattern(text)?, access: Access::ReadWrite })
        }
        [b'%', rest @ ..] => UserRule::AddNames(name_rule(rest)?),
        [b'&', text @ ..] => UserRule::AddChannels(pattern(text)?),
        [sign @ (b'+' | b'-'), name @ ..] => {
            let name = String::from_utf8_lossy(name).to_ascii_lowercase();
            UserRule::Commands(CommandRule { allows: *sign == b'+', name })
        }
        [b'(', ..] => return Err("selectors are not supported; create a second user".to_owned()),
        _ => return keyword(word),
    }))
}

fn keyword(word: &[u8]) -> Result<Option<UserRule>, String> {
    let all_commands = |allows| UserRule::Commands(CommandRule { allows, name: ALL_COMMANDS.to_owned() });
    Ok(Some(match &word.to_ascii_lowercase()[..] {
        b"on" => UserRule::Enable(true),
        b"off" => UserRule::Enable(false),
        b"reset" => UserRule::Reset,
        b"resetpass" => UserRule::ResetPasswords,
        b"resetkeys" => UserRule::ResetNames,
        b"resetchannels" => UserRule::ResetChannels,
        b"allkeys" => return rule(b"~*"),
        b"allchannels" => return rule(b"&*"),
        b"allcommands" => all_commands(true),
        b"nocommands" => all_commands(false),
        b"sanitize-payload" | b"skip-sanitize-payload" | b"clearselectors" => return Ok(None),
        b"nopass" => return Err("nopass is not allowed; give the user a password with >password".to_owned()),
        _ => {
            return Err("unknown rule; a password needs > before it, and HELP ACL lists the rules".to_owned());
        }
    }))
}

/// Parses what follows the `%` of `%R~pattern`.
fn name_rule(rest: &[u8]) -> Result<NameRule, String> {
    let at = rest.iter().position(|&byte| byte == b'~').unwrap_or(0);
    let access = match &rest[..at].to_ascii_uppercase()[..] {
        b"R" => Access::Read,
        b"W" => Access::Write,
        b"RW" | b"WR" => Access::ReadWrite,
        _ => return Err("write %R~pattern, %W~pattern or %RW~pattern".to_owned()),
    };
    Ok(NameRule { pattern: pattern(&rest[at + 1..])?, access })
}

fn pattern(word: &[u8]) -> Result<NamePattern, String> {
    let (text, is_prefix) = word.strip_suffix(b"*").map_or((word, false), |prefix| (prefix, true));
    let is_plain =
        |text: &&str| !text.contains(|c: char| "*?[\\".contains(c) || c.is_whitespace() || c.is_control());
    match core::str::from_utf8(text).ok().filter(is_plain) {
        Some(text) if (1..=USER_PATTERN_BYTES_MAX).contains(&word.len()) => {
            Ok(NamePattern { text: text.to_owned(), is_prefix })
        }
        _ => Err(format!(
            "a pattern must be a name, or a prefix followed by *, in 1 to {USER_PATTERN_BYTES_MAX} bytes of UTF-8; \
             spaces, ?, [, \\ and a further * are not supported"
        )),
    }
}
