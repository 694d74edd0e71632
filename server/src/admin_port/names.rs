//! Shows the names that users have chosen, which may be any bytes.

use std::fmt::Write;

/// Returns a name as text. Different names give different texts. Backslashes, invalid UTF-8, and
/// characters that are invisible or reorder their neighbours are escaped as in Rust.
pub(super) fn printable(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        for piece in chunk.valid().split_inclusive(['"', '\'']) {
            let unquoted = piece.trim_end_matches(['"', '\'']);
            // Writing to a string cannot fail.
            let _ = write!(text, "{}{}", unquoted.escape_debug(), &piece[unquoted.len()..]);
        }
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::printable;

    #[test]
    fn only_what_could_mislead_is_escaped() {
        for plain in ["jobs:7", "it's \"\" <b>", "größe", "नौकरी", "作业"] {
            assert_eq!(printable(plain.as_bytes()), plain);
        }
        assert_eq!(printable(b"a\xff\n\x1b"), r"a\xff\n\u{1b}");
        assert_eq!(printable(br"a\xff"), r"a\\xff");
        assert_eq!(printable("a\u{202e}b".as_bytes()), r"a\u{202e}b");
    }
}
