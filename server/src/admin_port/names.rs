//! Shows the names and texts that users have chosen, which may be any bytes.

use std::fmt::Write;

use quorate_inspection::is_printable;

/// Returns a name as text. Different names give different texts. Backslashes, invalid UTF-8, and
/// characters that are invisible or reorder their neighbours are escaped as in Rust.
pub(super) fn printable(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character != '\\' && is_printable(character) {
                text.push(character);
            } else {
                text.extend(character.escape_debug());
            }
        }
        // Writing to a string cannot fail.
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

/// Like `printable`, for a text that people read: lines, tabs and backslashes stay as they are.
pub(super) fn printable_lines(text: &[u8]) -> String {
    let is_kept = |byte: &u8| b"\n\t\\".contains(byte);
    let mut lines = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_kept) {
        let kept = piece.last().copied().filter(is_kept);
        lines += &printable(&piece[..piece.len() - usize::from(kept.is_some())]);
        lines.extend(kept.map(char::from));
    }
    lines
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

/// Returns the pattern that matches only this name.
pub(super) fn as_pattern(name: &[u8]) -> Vec<u8> {
    name.iter().flat_map(|byte| b"*?[\\".contains(byte).then_some(b'\\').into_iter().chain([*byte])).collect()
}

/// The inverse of `printable`. A backslash that begins no escape stands for itself.
pub(super) fn from_printable(mut text: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    while let [first, rest @ ..] = text {
        let (bytes, rest) = unescape(text).unwrap_or_else(|| (vec![*first], rest));
        name.extend(bytes);
        text = rest;
    }
    name
}

/// Returns the bytes of the escape with which the text begins, and the rest of the text.
fn unescape(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let number = |digits: &[u8]| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    match text.strip_prefix(b"\\")? {
        [b'x', high, low, rest @ ..] => Some((vec![u8::try_from(number(&[*high, *low])?).ok()?], rest)),
        [b'u', b'{', rest @ ..] => {
            let end = rest.iter().take(7).position(|&byte| byte == b'}')?;
            Some((char::from_u32(number(&rest[..end])?)?.to_string().into_bytes(), &rest[end + 1..]))
        }
        [letter, rest @ ..] => {
            let at = br"0tnr\".iter().position(|known| known == letter)?;
            Some((vec![b"\0\t\n\r\\"[at]], rest))
        }
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{from_printable, printable};

    #[test]
    fn each_name_comes_back_from_its_text() {
        let pairs = (0..=u16::MAX).map(|pair| pair.to_be_bytes().to_vec());
        for name in pairs.chain([r"\xff\u{41}", "a\u{202e}\u{10ffff}'\u{301}"].map(Vec::from)) {
            assert_eq!(from_printable(printable(&name).as_bytes()), name);
        }
        for no_escape in [r"\", r"\q", r"\xf", r"\xzz", r"\u{", r"\u{}", r"\u{d800}"] {
            assert_eq!(from_printable(no_escape.as_bytes()), no_escape.as_bytes());
        }
    }

    #[test]
    fn only_what_could_mislead_is_escaped() {
        for plain in ["jobs:7", "it's \"\" <b>", "größe", "हिन्दी", "ที่", "作业"] {
            assert_eq!(printable(plain.as_bytes()), plain);
        }
        assert_eq!(printable(b"a\xff\n\x1b"), r"a\xff\n\u{1b}");
        assert_eq!(printable(br"a\xff"), r"a\\xff");
        assert_eq!(printable("a\u{202e}b\u{200d}".as_bytes()), r"a\u{202e}b\u{200d}");
    }
}
