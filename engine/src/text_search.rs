//! Finds the text of CONTAINS in a body or a reason.
//!
//! A user searches for what the program has published, but encoders store other bytes: JSON may
//! write `ä` as `\u00e4`, and Celery wraps its JSON in base64. So if the stored bytes lack the
//! text, they are decoded and searched again. The case of ASCII letters does not count.
//!
//! Invariant: a search reads a fixed multiple of its input at most.

use alloc::vec::Vec;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use memchr::memchr;
use memchr::memmem::{self, Finder};
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};

/// A string in JSON may itself be JSON, as the payload of a webhook often is.
const NESTED_JSON_MAX: usize = 2;

pub(crate) struct TextSearch {
    /// In lower case.
    text: Finder<'static>,
    decodes: bool,
}

impl TextSearch {
    pub(crate) fn new(text: &[u8], level: FeatureLevel) -> Self {
        let text = Finder::new(&text.to_ascii_lowercase()).into_owned();
        Self { text, decodes: level.has(LevelChange::EncodedTextFound) }
    }

    /// Adds the bytes that the search has examined to `read_bytes`.
    pub(crate) fn is_in(&self, stored: &[u8], read_bytes: &mut usize) -> bool {
        if !self.decodes {
            return self.is_in_json(stored, 0, read_bytes);
        }
        self.is_in_json(stored, NESTED_JSON_MAX, read_bytes)
            || celery_body(stored).is_some_and(|body| self.is_in_json(&body, NESTED_JSON_MAX, read_bytes))
    }

    /// Removes the escapes of JSON up to `depth` times.
    fn is_in_json(&self, text: &[u8], depth: usize, read_bytes: &mut usize) -> bool {
        *read_bytes += text.len();
        if self.text.find(&text.to_ascii_lowercase()).is_some() {
            return true;
        }
        depth > 0 && memchr(b'\\', text).is_some() && self.is_in_json(&unescaped(text), depth - 1, read_bytes)
    }
}

/// Replaces each escape of JSON by its character. Any other backslash stays.
fn unescaped(mut rest: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(rest.len());
    while let Some(at) = memchr(b'\\', rest) {
        text.extend_from_slice(&rest[..at]);
        let (character, length) = escape(&rest[at..]).unwrap_or(('\\', 1));
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[at + length..];
    }
    text.extend_from_slice(rest);
    text
}

/// The character for the escape at the beginning of `text`, and the length of the escape.
fn escape(text: &[u8]) -> Option<(char, usize)> {
    let character = match text.get(1)? {
        b'u' => {
            let units = [code_unit(text)?].into_iter().chain(code_unit(&text[6..]));
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        byte @ (b'"' | b'\\' | b'/') => char::from(*byte),
        _ => return None,
    };
    Some((character, 2))
}

/// Reads an escape such as `\u00e4`.
fn code_unit(text: &[u8]) -> Option<u16> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    let unit = digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?))?;
    u16::try_from(unit).ok()
}

/// The decoded body of a message of Celery, which is a JSON object whose first field is `body`.
fn celery_body(envelope: &[u8]) -> Option<Vec<u8>> {
    let value = envelope.strip_prefix(br#"{"body":"#)?.trim_ascii_start().strip_prefix(b"\"")?;
    let (encoded, rest) = value.split_at(memchr(b'"', value)?);
    memmem::find(rest, br#""body_encoding":"#)?;
    STANDARD.decode(encoded).ok()
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    fn is_found(text: &str, stored: &str) -> bool {
        TextSearch::new(text.as_bytes(), FeatureLevel::NEWEST).is_in(stored.as_bytes(), &mut 0)
    }

    #[test]
    fn text_is_found_as_the_usual_encoders_write_it() {
        for (text, stored) in [
            ("bäckerei", r#"{"shop": "B\u00e4ckerei"}"#),
            ("Bäckerei", r#"{"shop":"B\u00E4ckerei"}"#),
            ("Bäckerei & Co", r#"{"shop":"Bäckerei \u0026 Co"}"#),
            ("a 🥨 b", r#""a \ud83e\udd68 b""#),
            ("https://a/b", r#""https:\/\/a\/b""#),
            ("say \"no\"\n", r#""say \"no\"\n""#),
            (r"C:\new", r#""C:\\new""#),
            ("Bäckerei", r#"{"payload": "{\"shop\": \"B\\u00e4ckerei\"}"}"#),
            (r"B\u00e4ck", r#""B\u00e4ckerei""#),
        ] {
            assert!(is_found(text, stored), "{text} in {stored}");
        }
    }

    #[test]
    fn the_arguments_of_a_celery_task_are_found() {
        let body = STANDARD.encode(r#"[["B\u00e4ckerei"], {}, {"chain": null}]"#);
        let envelope = format!(r#"{{"body": "{body}", "properties": {{"body_encoding": "base64"}}}}"#);
        assert!(is_found("Bäckerei", &envelope));
        assert!(!is_found("Bäckerei", &format!(r#"{{"body": "{body}"}}"#)), "other base64 is not decoded");
    }

    #[test]
    fn broken_escapes_stay_as_they_are() {
        for stored in [
            r"\",
            r"\u",
            r"\u00e",
            r"\u+0e4",
            r"\ud83e",
            r"\ud83e\u0041",
            r"\udd68",
            r"\uä0e4",
            r#"{"body":""#,
        ] {
            assert!(is_found(stored, stored) && !is_found("🥨", stored), "{stored}");
        }
        assert!(is_found(r"\xä", r"\x\u00e4"));
    }

    #[test]
    fn level_4_searches_only_the_stored_bytes() {
        assert!(!TextSearch::new("ä".as_bytes(), FeatureLevel(4)).is_in(br"\u00e4", &mut 0));
    }
}
