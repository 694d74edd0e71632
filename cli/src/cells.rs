//! Formats names, texts, numbers and durations for tables.

use quorate_client::reply::Reply;
use quorate_inspection::with_byte_escapes;
use quorate_protocol::backup::format_utc;
use quorate_protocol::user_text::split_escape;

use crate::fields::field;

/// Returns a name as it can be typed at the prompt. The result has no character that a terminal
/// would interpret, and different names have different results.
pub(crate) fn name(name: &[u8]) -> String {
    in_single_quotes(name).unwrap_or_else(|| word(name))
}

/// Like `name`, for a name in a sentence.
pub(crate) fn quoted(name: &[u8]) -> String {
    in_single_quotes(name).unwrap_or_else(|| in_double_quotes(name))
}

/// Like `name`, for output that scripts read: it has only double quotes.
pub(crate) fn word(name: &[u8]) -> String {
    let text = with_byte_escapes(name, &['"', '\\']);
    let needs_quotes = |character: char| character.is_whitespace() || matches!(character, '\\' | '\'');
    if text.is_empty() || text.contains(needs_quotes) { format!("\"{text}\"") } else { text }
}

pub(crate) fn in_double_quotes(bytes: &[u8]) -> String {
    format!("\"{}\"", with_byte_escapes(bytes, &['"', '\\']))
}

/// Double quotes would double the backslash of a name such as `CORP\nancy`.
fn in_single_quotes(name: &[u8]) -> Option<String> {
    let text = text(name);
    let is_plain = text.as_bytes() == name && !text.contains(['"', '\'']) && !text.ends_with('\\');
    (is_plain && text.contains('\\')).then(|| format!("'{text}'"))
}

/// Returns a field of a map as a name, or a dash.
pub(crate) fn name_in(map: &Reply, field_name: &str) -> String {
    if let Some(Reply::Bulk(bytes)) = field(map, field_name) { name(bytes) } else { "-".to_owned() }
}

/// Returns any bytes as one harmless line. Quotes and backslashes stay, so that JSON is readable.
pub(crate) fn text(bytes: &[u8]) -> String {
    with_byte_escapes(bytes, &[])
}

/// Returns at most `characters` of `text(bytes)`, with a space for each tab and line break.
pub(crate) fn start(bytes: &[u8], characters: usize) -> String {
    let is_break = |byte: &u8| b"\t\r\n".contains(byte);
    let lines = Vec::from_iter(bytes.split(is_break).filter(|line| !line.is_empty()));
    let text = text(&lines.join(&b' '));
    if text.chars().count() <= characters {
        return if text.is_empty() { "-".to_owned() } else { text };
    }
    let start = String::from_iter(text.chars().take(characters - 1));
    // A search would not find half an escape.
    let is_divided = |at: &usize| {
        split_escape(&text.as_bytes()[*at..]).is_some_and(|(_, rest)| text.len() - rest.len() > start.len())
    };
    format!("{}…", &start[..start.rfind('\\').filter(is_divided).unwrap_or(start.len())])
}

pub(crate) fn number(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

pub(crate) fn size(bytes: u64) -> String {
    const MIB: u64 = 1 << 20;
    match bytes / MIB {
        0 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        1..10 => format!("{}.{} MiB", bytes / MIB, bytes % MIB * 10 / MIB),
        mib => format!("{mib} MiB"),
    }
}

/// Takes milliseconds since 1970.
pub(crate) fn time(ms: Option<u64>) -> String {
    ms.map_or_else(|| "-".to_owned(), format_utc)
}

/// Shows the two largest units.
pub(crate) fn duration(ms: Option<u64>) -> String {
    let Some(ms) = ms else { return "-".to_owned() };
    match ms / 1000 {
        s @ 0..10 => format!("{s}.{}s", ms % 1000 / 100),
        s @ 10..60 => format!("{s}s"),
        s @ 60..3600 => format!("{}m{:02}s", s / 60, s % 60),
        s @ 3600..86_400 => format!("{}h{:02}m", s / 3600, s / 60 % 60),
        s => format!("{}d{:02}h", s / 86_400, s / 3600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_harmless_text() {
        for plain in ["jobs:{a}.dlq", "größe", "队列", "हिन्दी", "<b>"] {
            assert_eq!(name(plain.as_bytes()), plain);
        }
        assert_eq!(name(b"a\x1b[2J\n\xff"), r#""a\x1b[2J\x0a\xff""#);
        assert_eq!(name("\u{9b}\u{202e}".as_bytes()), r#""\xc2\x9b\xe2\x80\xae""#);
        assert_eq!(name(br#"a "b" \xff"#), r#""a \"b\" \\xff""#);
    }

    #[test]
    fn durations_have_two_units() {
        let shown = [0, 1_250, 59_999, 61_000, 7_260_000, 90_000_000].map(|ms| duration(Some(ms)));
        assert_eq!(shown, ["0.0s", "1.2s", "59s", "1m01s", "2h01m", "1d01h"]);
    }
}
