//! Text files, white space, quotes, lists and misspelt names.

/// Decodes a file in UTF-8, or in UTF-16 as Windows PowerShell writes it. The result has LF for
/// CR LF and CR, and no byte order marks. Invalid bytes give `Err`, with U+FFFD in their places.
pub fn file_text(bytes: &[u8]) -> Result<String, String> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    // Files that were joined have a mark in the middle, too.
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace('\u{feff}', "");
    if has_errors { Err(text) } else { Ok(text) }
}

/// Removes a byte order mark, white space and one pair of quotes around a value. A file of
/// variables leaves them there if it was written on Windows, or for a shell.
pub fn trim(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}').trim();
    let unquoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote).filter(|rest| !rest.contains(quote));
    ['"', '\''].into_iter().find_map(unquoted).map_or(text, str::trim)
}

/// Returns the items between commas, semicolons or white space. No item is empty.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |c: char| c == ',' || c == ';' || c.is_whitespace();
    trim(text).split(is_separator).map(trim).filter(|item| !item.is_empty())
}

/// Returns a value as an error may show it: in one line, and never a URL with its password.
pub fn quoted(text: &str) -> String {
    if text.contains('@') || text.contains("://") {
        return "a URL".to_owned();
    }
    format!("'{}'", text.escape_debug())
}

/// Returns the name that `typed` was probably meant to be. Case, `-` and `_` do not count.
pub fn nearest<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let letters = |name: &str| name.replace(['-', '_'], "").to_lowercase();
    let typed = letters(typed);
    let distance = |name: &'a str| {
        let known = letters(name);
        let edits = strsim::damerau_levenshtein(&typed, &known);
        let is_part = typed.len().min(known.len()) >= 4 && (known.contains(&typed) || typed.contains(&known));
        (edits <= known.len().div_ceil(4) || is_part).then_some((edits, name))
    };
    names.into_iter().filter_map(distance).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_have_any_mark_and_line_end() {
        let windows = "\u{feff}é\r\n\u{feff}b\r";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(bytes));
        for bytes in [windows.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(file_text(&bytes).as_deref(), Ok("é\nb\n"));
        }
        for broken in [&b"a\xe9"[..], b"\xff\xfea\0b"] {
            assert_eq!(file_text(broken), Err("a\u{fffd}".to_owned()));
        }
    }

    #[test]
    fn a_list_has_any_usual_separator() {
        for text in ["a,b", " a , b, ", "a b", "a;b", "a\r\nb\r\n", "\u{feff}\"a, b\"", "'a','b'", ",a,,b"] {
            assert_eq!(list(text).collect::<Vec<_>>(), ["a", "b"], "{text:?}");
        }
        assert_eq!(list(" \"\" ").count(), 0);
    }

    #[test]
    fn a_quoted_value_is_one_line_without_a_password() {
        assert_eq!(quoted("a\n\x1b"), r"'a\n\u{1b}'");
        assert_eq!(["app:word@a", "redis://app:word"].map(quoted), ["a URL"; 2]);
    }
}
