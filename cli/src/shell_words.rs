//! Reads the arguments of a shell as bytes, and quotes bytes for a shell.

use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use quorate_inspection::shown_characters;

pub(crate) fn word() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|word| Bytes::from(word.into_vec()))
}

/// Returns a flag with its value, after a space.
pub(crate) fn flag(name: &str, value: &[u8]) -> String {
    format!(" --{name}{}{}", if value.starts_with(b"-") { '=' } else { ' ' }, quoted(value))
}

/// Unlike the usual quoting, this leaves no control character for the terminal. No quote and no
/// backslash of the word stands between quotes, where shells disagree about them.
pub(crate) fn quoted(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.,:/".contains(byte);
    match str::from_utf8(word) {
        Ok(text) if !text.is_empty() && word.iter().all(is_plain) => text.to_owned(),
        Ok(text) if shown_characters(text).all(|(_, character, is_shown)| is_shown && character != '\\') => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => {
            let byte = |byte: &u8| {
                if is_plain(byte) { char::from(*byte).to_string() } else { format!("\\{byte:03o}") }
            };
            format!("$'{}'", word.iter().map(byte).collect::<String>())
        }
    }
}
