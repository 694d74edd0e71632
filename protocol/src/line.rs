//! Splits a line of text into words, and quotes a word so that it fits on one line.
//!
//! Invariant: a word has exactly the bytes that the line spells. A line that leaves a doubt is
//! refused as a whole.
//!
//! Source: quotes work as in redis-cli.

use core::fmt::Write as _;

use bytes::Bytes;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Why a line is no request. The next line is not affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineFault {
    /// A quote is not closed, or a word continues after its closing quote.
    Quotes,
    /// Within double quotes, a backslash precedes a byte with which it has no meaning.
    Escape(u8),
    /// A CR stands between two words, so the line may be meant as several.
    CarriageReturn,
    /// The byte 0xFF may be text, or may begin a command of Telnet.
    MaybeTelnet,
}

impl core::fmt::Display for LineFault {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Quotes => f.write_str(
                r#"unbalanced quotes; put single quotes around the whole value, as in PUB orders '{"id": 7}'"#,
            ),
            Self::Escape(byte) => write!(
                f,
                r"unknown escape \{} in double quotes; write \\ for a backslash, or use single quotes",
                byte.escape_ascii()
            ),
            Self::CarriageReturn => f.write_str("a CR stands within the line; end each line with LF or CR LF"),
            Self::MaybeTelnet => f.write_str(
                r"the byte 0xFF may begin a command of Telnet; send UTF-8, or write \xff within double quotes",
            ),
        }
    }
}

/// Removes the white space before a line, and a UTF-8 mark. Files that were joined have such a mark
/// in the middle, too.
#[must_use]
pub fn trim_start(line: &[u8]) -> &[u8] {
    line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii_start()
}

/// Splits a line into words at white space.
///
/// Words may be quoted. `"…"` supports the escapes `\n \r \t \b \a \\ \" \' \xHH`, and `'…'`
/// supports `\'`.
///
/// # Errors
/// When the line leaves a doubt about its words.
pub fn words(line: &[u8]) -> Result<Vec<Bytes>, LineFault> {
    let (mut words, mut rest) = (Vec::new(), trim_start(line));
    while !rest.is_empty() {
        let (word, tail) = word(rest)?;
        words.push(Bytes::from(word));
        rest = tail.trim_ascii_start();
        if !rest.is_empty() && tail[..tail.len() - rest.len()].contains(&b'\r') {
            return Err(LineFault::CarriageReturn);
        }
    }
    Ok(words)
}

fn word(text: &[u8]) -> Result<(Vec<u8>, &[u8]), LineFault> {
    let (word, tail) = match text {
        [b'"', rest @ ..] => double_quoted(rest)?,
        [b'\'', rest @ ..] => single_quoted(rest)?,
        _ => {
            let (word, tail) =
                text.split_at(text.iter().position(u8::is_ascii_whitespace).unwrap_or(text.len()));
            (word.to_vec(), tail)
        }
    };
    // As in redis-cli, a closing quote ends the word.
    if tail.first().is_none_or(u8::is_ascii_whitespace) { Ok((word, tail)) } else { Err(LineFault::Quotes) }
}

fn double_quoted(mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), LineFault> {
    let mut text = Vec::new();
    loop {
        rest = match rest {
            [] | [b'\\', b'\r'] => return Err(LineFault::Quotes),
            [b'"', tail @ ..] => return Ok((text, tail)),
            [b'\\', b'x', a, b, tail @ ..] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit() => {
                text.push(16 * hex(*a) + hex(*b));
                tail
            }
            [b'\\', escaped, tail @ ..] => {
                text.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    b'\\' | b'"' | b'\'' => *escaped,
                    other => return Err(LineFault::Escape(*other)),
                });
                tail
            }
            [byte, tail @ ..] => {
                text.push(*byte);
                tail
            }
        }
    }
}

fn single_quoted(mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), LineFault> {
    let mut text = Vec::new();
    loop {
        rest = match rest {
            [] => return Err(LineFault::Quotes),
            [b'\'', tail @ ..] => return Ok((text, tail)),
            [b'\\', b'\'', tail @ ..] => {
                text.push(b'\'');
                tail
            }
            [byte, tail @ ..] => {
                text.push(*byte);
                tail
            }
        }
    }
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => digit - b'A' + 10,
    }
}

/// Returns true if a value would take several lines.
#[must_use]
pub fn has_line_break(value: &[u8]) -> bool {
    memchr::memchr2(b'\n', b'\r', value).is_some()
}

/// Returns a value in double quotes, from which `words` makes the same bytes.
#[must_use]
pub fn quoted(value: &[u8]) -> String {
    let push_hex = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "\\x{byte:02x}");
        }
    };
    let mut text = String::from('"');
    for chunk in value.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' | '\n' | '\r' | '\t' => text.extend(character.escape_default()),
                _ if character.is_control() => {
                    push_hex(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes())
                }
                _ => text.push(character),
            }
        }
        push_hex(&mut text, chunk.invalid());
    }
    text.push('"');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_value_is_one_line_and_one_word_with_the_same_bytes() {
        let all_bytes: Vec<u8> = (0..=255).collect();
        for value in [&all_bytes[..], b"", "é \u{85}'\"\\n\r\n".as_bytes()] {
            let text = quoted(value);
            assert!(!text.contains(char::is_control), "{text}");
            assert_eq!(words(text.as_bytes()), Ok(vec![Bytes::copy_from_slice(value)]));
        }
    }
}
