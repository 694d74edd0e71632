//! Which characters of a user's text are shown as they are.
//!
//! Only what could deceive is escaped: what controls a terminal, begins a line, overrides the
//! direction of writing, or hides among ASCII characters.

use std::fmt::Write as _;

use quorate_protocol::user_text::{is_invisible, split_escape};

/// The flag of Scotland has six invisible characters in a row.
const INVISIBLE_RUN_MAX: usize = 8;
const SOFT_HYPHEN: &str = "\u{ad}";

/// Returns each character of a text with its position, and true if it may be shown as it is.
pub fn shown_characters(text: &str) -> impl Iterator<Item = (usize, char, bool)> {
    let (mut run_end, mut is_run_shown) = (0, false);
    text.char_indices().map(move |(at, character)| {
        if is_invisible(character) && at >= run_end {
            run_end = text[at..].find(|next| !is_invisible(next)).map_or(text.len(), |length| at + length);
            let neighbours = [text[..at].chars().next_back(), text[run_end..].chars().next()];
            is_run_shown = is_part_of_writing(&text[at..run_end], neighbours);
        }
        (at, character, !is_control(character) && (is_run_shown || !is_invisible(character)))
    })
}

fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{206f}' | '\u{fff9}'..='\u{fffb}')
}

/// Persian, Thai and emoji need invisible characters. Between ASCII characters, they would only
/// make two names look alike.
fn is_part_of_writing(invisible: &str, neighbours: [Option<char>; 2]) -> bool {
    if invisible == SOFT_HYPHEN {
        return neighbours.iter().all(|neighbour| neighbour.is_some_and(char::is_alphabetic));
    }
    invisible.chars().count() <= INVISIBLE_RUN_MAX
        && neighbours.into_iter().flatten().any(|neighbour| !neighbour.is_ascii() && !is_control(neighbour))
}

/// Returns any bytes as one harmless line, with the escapes `\xff` as a request has them. Each of
/// the `special` characters gets a backslash.
#[must_use]
pub fn with_byte_escapes(bytes: &[u8], special: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (_, character, is_shown) in shown_characters(chunk.valid()) {
            match character {
                _ if special.contains(&character) => text.extend(['\\', character]),
                _ if is_shown => text.push(character),
                _ => push_byte_escapes(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        push_byte_escapes(&mut text, chunk.invalid());
    }
    text
}

/// Appends an escape such as `\xff` for each byte.
pub fn push_byte_escapes(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "\\x{byte:02x}");
    }
}

/// A node escapes each byte beyond ASCII in the names that an error quotes. This returns the error
/// with the letters of these names.
#[must_use]
pub fn readable_error(error: &str) -> String {
    let (mut text, mut rest) = (String::new(), error);
    while let Some(first) = rest.chars().next() {
        let mut bytes = Vec::new();
        while rest.starts_with(r"\x")
            && let Some((byte, after)) = split_escape(rest.as_bytes()).filter(|(byte, _)| !byte.is_ascii())
        {
            bytes.extend(byte);
            rest = &rest[rest.len() - after.len()..];
        }
        text += &with_byte_escapes(&bytes, &[]);
        if bytes.is_empty() {
            let (kept, after) = rest.split_at(if rest.starts_with(r"\\") { 2 } else { first.len_utf8() });
            text += kept;
            rest = after;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_is_not_escaped() {
        for text in [
            "山田\u{3000}太郎",
            "1\u{202f}299,00\u{a0}€",
            "👨\u{200d}👩\u{200d}👧 ❤\u{fe0f}\u{200d}🔥 1\u{fe0f}\u{20e3}",
            "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
            "می\u{200c}خواهم שלום\u{200e} 1",
            "ภาษา\u{200b}ไทย ශ්\u{200d}රී 葛\u{e0100}",
            "Donau\u{ad}schiff mu\u{308}ller \u{f8ff}",
        ] {
            assert_eq!(with_byte_escapes(text.as_bytes(), &[]), text);
        }
    }

    #[test]
    fn what_could_deceive_is_escaped() {
        let hidden_message = format!("é{}", "\u{e0041}".repeat(9));
        for text in [
            "ad\u{200b}min",
            "admin\u{ad}",
            "admin\u{3164}",
            "\u{feff}a",
            "ש\u{202e}ל",
            "ש\u{2067}ל",
            "ä\u{2028}ä",
            "ä\u{85}\u{9b}\u{1b}\r\n",
            &hidden_message,
        ] {
            let shown = with_byte_escapes(text.as_bytes(), &[]);
            assert!(shown.chars().all(|it| it.is_ascii_graphic() || "éäשל".contains(it)), "{shown:?}");
        }
    }

    #[test]
    fn an_error_shows_the_letters_of_a_name() {
        let error = |name: &[u8]| readable_error(&format!("no '{}'", name.escape_ascii()));
        assert_eq!(error("größe 队列".as_bytes()), "no 'größe 队列'");
        assert_eq!(error("\u{1b}\u{202e}".as_bytes()), r"no '\x1b\xe2\x80\xae'");
        assert_eq!(error(b"\\xc3\xa4"), r"no '\\xc3\xa4'");
    }
}
