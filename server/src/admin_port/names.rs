//! Shows the names and texts that users have chosen, which may be any bytes.

use quorate_inspection::{push_byte_escapes, shown_characters};
use quorate_protocol::user_text::split_escape;

/// Returns a name as text, from which `user_text::unescaped` makes the name again. So a backslash
/// is escaped only where it would begin an escape.
pub(super) fn printable(name: &[u8]) -> String {
    escaped(name, |character, rest| (character == '\\' && split_escape(rest).is_some()).then_some(r"\x5c"))
}

/// Like `printable`, for a text that people read: lines, tabs and backslashes stay as they are.
pub(super) fn printable_lines(text: &[u8]) -> String {
    escaped(text, |character, rest| match character {
        '\n' => Some("\n"),
        '\t' => Some("\t"),
        '\r' if rest.starts_with(b"\r\n") => Some(""),
        _ => None,
    })
}

/// Returns data that is no text, with an escape for each byte that is not a printable ASCII one.
pub(super) fn printable_binary(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        match byte {
            b' '..=b'~' if *byte != b'\\' => text.push(char::from(*byte)),
            _ => push_byte_escapes(&mut text, &[*byte]),
        }
    }
    text
}

/// Escapes invalid UTF-8 as `\xff`, and characters that could deceive as `\u{202e}`. `replacement`
/// may decide otherwise; it gets each character, and the text from there on.
fn escaped(bytes: &[u8], replacement: impl Fn(char, &[u8]) -> Option<&'static str>) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (at, character, is_shown) in shown_characters(chunk.valid()) {
            match replacement(character, &chunk.valid().as_bytes()[at..]) {
                Some(other) => text += other,
                None if is_shown => text.push(character),
                None => text.extend(character.escape_unicode()),
            }
        }
        push_byte_escapes(&mut text, chunk.invalid());
    }
    text
}

/// Takes the beginning of a text of `size` bytes, and drops a character that the cut has divided.
pub(super) fn whole_characters(beginning: &[u8], size: usize) -> &[u8] {
    match str::from_utf8(beginning) {
        Err(error) if error.error_len().is_none() && beginning.len() < size => {
            &beginning[..error.valid_up_to()]
        }
        _ => beginning,
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::user_text::unescaped;

    use super::{printable, printable_lines};

    #[test]
    fn each_name_comes_back_from_its_text() {
        let pairs = (0..=u16::MAX).map(|pair| pair.to_be_bytes().to_vec());
        for name in pairs.chain([r"\xff\u{41}", "a\u{202e}\u{10ffff}'\u{301}"].map(Vec::from)) {
            assert_eq!(unescaped(printable(&name).as_bytes()), name);
        }
        for no_escape in [r"\", r"\q", r"\xf", r"\xzz", r"\u{", r"\u{}", r"\u{d800}"] {
            assert_eq!(unescaped(no_escape.as_bytes()), no_escape.as_bytes());
        }
    }

    #[test]
    fn only_what_could_mislead_is_escaped() {
        for plain in ["jobs:7", "it's \"\" <b>", "größe", "हिन्दी", "ที่", "作业", r"CORP\nancy", r"\\host\x"]
        {
            assert_eq!(printable(plain.as_bytes()), plain);
        }
        assert_eq!(printable(b"a\xff\n\x1b"), r"a\xff\u{a}\u{1b}");
        assert_eq!(printable(br"a\xff"), r"a\x5cxff");
        assert_eq!(printable_lines(b"a\r\n\tb\rc\\xff"), "a\n\tb\\u{d}c\\xff");
        assert_eq!(printable("a\u{202e}b\u{200d}".as_bytes()), r"a\u{202e}b\u{200d}");
    }
}
