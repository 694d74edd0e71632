//! What the tools that show a user's text have in common with the search for it.
//!
//! Invariant: the replies to CONTAINS depend on this file, so each change is a `LevelChange`.

/// Returns true if a character has no shape of its own.
///
/// Source: Unicode's `Default_Ignorable_Code_Point`, which includes the ranges for future ones.
#[must_use]
pub fn is_invisible(character: char) -> bool {
    matches!(
        u32::from(character),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f | 0x200b..=0x200f
            | 0x202a..=0x202e | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0
            | 0xfff0..=0xfff8 | 0x1_bca0..=0x1_bca3 | 0x1_d173..=0x1_d17a | 0xe_0000..=0xe_0fff
    )
}

/// Replaces the escapes `\xff` and `\u{202e}`. Any other backslash stands for itself, as in
/// `CORP\nancy`.
#[must_use]
pub fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        text = match split_escape(text) {
            Some((escaped, rest)) => {
                bytes.extend(escaped);
                rest
            }
            None => {
                bytes.push(*first);
                rest
            }
        };
    }
    bytes
}

/// If the text begins with an escape, returns the bytes for which it stands, and the rest.
#[must_use]
pub fn split_escape(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let number = |digits: &[u8]| {
        digits.iter().try_fold(0, |number, digit| Some(number << 4 | char::from(*digit).to_digit(16)?))
    };
    match text.strip_prefix(b"\\")? {
        [b'x', high, low, rest @ ..] => Some((vec![u8::try_from(number(&[*high, *low])?).ok()?], rest)),
        [b'u', b'{', rest @ ..] => {
            let end = rest.iter().take(7).position(|&byte| byte == b'}').filter(|end| *end > 0)?;
            Some((char::from_u32(number(&rest[..end])?)?.to_string().into_bytes(), &rest[end + 1..]))
        }
        _ => None,
    }
}
