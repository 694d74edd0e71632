//! Finds the text of CONTAINS in a body or a reason.
//!
//! A user searches for what the program has published, but encoders store other bytes: JSON may
//! write `ä` as `\u00e4`, and Celery wraps its JSON in base64. So if the stored bytes lack the
//! text, they are decoded and searched again.
//!
//! A user also pastes what a tool has shown: with escapes, with indented JSON, or with spaces for
//! line breaks. So if the text is not there as it is, its folded form is searched.
//!
//! Invariant: a search reads a fixed multiple of its input at most.

use alloc::vec::Vec;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use memchr::memchr;
use memchr::memmem::{self, Finder};
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::user_text;

use crate::text_folding::{folded, is_ignored, is_json_sign, with_least_spaces};

/// A string in JSON may itself be JSON, as the payload of a webhook often is.
const NESTED_JSON_MAX: usize = 2;
/// A byte that is folded, or whose spaces are reduced, counts as this many more that were read.
const FOLDING_COST: usize = 8;

pub(crate) struct TextSearch {
    /// The text in ASCII lower case. If it has escapes, also the bytes for which it stands.
    exact: Vec<Finder<'static>>,
    /// Those of them that are UTF-8.
    folded: Vec<FoldedText>,
    /// True if ASCII that lacks the exact texts may have a folded one.
    folds_ascii: bool,
    /// True if the user searches for an invisible character.
    keeps_invisible: bool,
    decodes: bool,
}

struct FoldedText {
    /// It is there if the whole text is, whatever the spaces are.
    longest_word: Finder<'static>,
    /// The whole text with the least spaces, if it has any.
    whole: Option<Finder<'static>>,
}

impl FoldedText {
    fn new(text: &[u8]) -> Self {
        if !text.iter().any(u8::is_ascii_whitespace) {
            return Self { longest_word: finder(text), whole: None };
        }
        let words = text.split(|byte| byte.is_ascii_whitespace() || is_json_sign(*byte));
        let longest_word = finder(words.max_by_key(|word| word.len()).unwrap_or_default());
        Self { longest_word, whole: Some(finder(&with_least_spaces(text))) }
    }

    fn is_in(&self, folded: &[u8], read_bytes: &mut usize) -> bool {
        self.longest_word.find(folded).is_some()
            && self.whole.as_ref().is_none_or(|whole| {
                *read_bytes += FOLDING_COST * folded.len();
                whole.find(&with_least_spaces(folded)).is_some()
            })
    }
}

fn finder(text: &[u8]) -> Finder<'static> {
    Finder::new(text).into_owned()
}

impl TextSearch {
    pub(crate) fn new(text: &[u8], level: FeatureLevel) -> Self {
        let folds = level.has(LevelChange::ShownTextFound);
        let mut texts = Vec::from([text.to_ascii_lowercase()]);
        texts.extend(folds.then(|| user_text::unescaped(text).to_ascii_lowercase()));
        texts.dedup();
        let valid = Vec::from_iter(texts.iter().filter(|_| folds).flat_map(|text| str::from_utf8(text)));
        let keeps_invisible = valid.iter().any(|text| text.contains(is_ignored));
        Self {
            exact: texts.iter().map(|text| finder(text)).collect(),
            folded: valid.iter().map(|text| FoldedText::new(&folded(text, keeps_invisible).0)).collect(),
            folds_ascii: valid.iter().any(|text| !text.bytes().all(|byte| byte.is_ascii_graphic())),
            keeps_invisible,
            decodes: level.has(LevelChange::EncodedTextFound),
        }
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
        let lower = text.to_ascii_lowercase();
        if self.exact.iter().any(|text| text.find(&lower).is_some()) || self.has_folded(&lower, read_bytes) {
            return true;
        }
        depth > 0 && memchr(b'\\', text).is_some() && self.is_in_json(&unescaped(text), depth - 1, read_bytes)
    }

    /// Takes a stored text in ASCII lower case. Binary data is not folded.
    fn has_folded(&self, lower: &[u8], read_bytes: &mut usize) -> bool {
        if self.folded.is_empty() || lower.is_ascii() {
            return self.folds_ascii && self.folded.iter().any(|text| text.is_in(lower, read_bytes));
        }
        let Ok(lower) = str::from_utf8(lower) else { return false };
        let (stored, folded_bytes) = folded(lower, self.keeps_invisible);
        *read_bytes += FOLDING_COST * folded_bytes;
        self.folded.iter().any(|text| text.is_in(&stored, read_bytes))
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
    fn text_is_found_as_people_read_it() {
        for (text, stored) in [
            ("müller", "MÜLLER"),
            ("müller", r#""M\u00dcLLER""#),
            ("иванов", "ИВАНОВ"),
            ("οδος", "ΟΔΟΣ 1"),
            ("STRASSE", "Straße"),
            ("Straße", "STRASSE"),
            ("istanbul", "İSTANBUL"),
            ("ışık", "IŞIK"),
            ("1 299 €", "1\u{202f}299\u{a0}€"),
            ("山田\u{3000}太郎", "山田 太郎"),
            ("Donauschiff", "Donau\u{ad}schiff"),
            ("one two", "one\r\n\ttwo"),
            (r#""id": 17,   "tags": [     1"#, r#"{"id":17,"tags":[1]}"#),
            (r"a\u{202e}B\x00", "a\u{202e}b\0"),
            (r"b'\xff'", r"cannot decode b'\xff'"),
        ] {
            assert!(is_found(text, stored), "{text} in {stored}");
        }
    }

    #[test]
    fn other_text_is_not_found() {
        for (text, stored) in [
            ("order 1 ", "order 17"),
            (" 7", "order 17"),
            ("id: ", "id:7"),
            ("a b", "ab"),
            ("muller", "müller"),
            ("\u{200b}", "ä"),
            ("ad\u{200b}min", "admin ä"),
            (" ", "ä"),
        ] {
            assert!(!is_found(text, stored), "{text} in {stored}");
        }
    }

    #[test]
    fn only_folding_counts_as_more_work() {
        let work = |text: &str, stored: &str| {
            let mut read_bytes = 0;
            TextSearch::new(text.as_bytes(), FeatureLevel::NEWEST).is_in(stored.as_bytes(), &mut read_bytes);
            read_bytes
        };
        assert_eq!([work("x", "a b"), work("x y", "a b"), work("ü", "a b")], [3, 3, 3]);
        assert_eq!(work("x", "a ä"), 4 + 2 * FOLDING_COST);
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
    fn level_8_ignores_only_the_case_of_ascii() {
        for (text, stored) in [("ü", "Ü"), ("a b", "a  b"), (r"\x41", "A")] {
            assert!(!TextSearch::new(text.as_bytes(), FeatureLevel(8)).is_in(stored.as_bytes(), &mut 0));
        }
    }

    #[test]
    fn level_4_searches_only_the_stored_bytes() {
        assert!(!TextSearch::new("ä".as_bytes(), FeatureLevel(4)).is_in(br"\u00e4", &mut 0));
    }
}
