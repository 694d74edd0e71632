//! Removes from a text what a reader does not tell apart, so that a search ignores it.
//!
//! Invariant: replicas must agree, so the table of cases is that of a fixed release of `unicase`,
//! and not that of the compiler.

use alloc::vec::Vec;
use quorate_protocol::user_text::is_invisible;
use unicase::UniCase;

/// Turkish `İ` folds to `i` and this mark.
const DOT_ABOVE: char = '\u{307}';

/// Folds the case of all characters beyond ASCII, and turns each of their spaces into the usual
/// one. Also returns how many bytes these characters had.
pub(crate) fn folded(mut rest: &str, keeps_invisible: bool) -> (Vec<u8>, usize) {
    let (mut text, mut folded_bytes) = (Vec::with_capacity(rest.len()), 0);
    while let Some(start) = rest.bytes().position(|byte| !byte.is_ascii()) {
        text.extend_from_slice(&rest.as_bytes()[..start]);
        let length = rest[start..].bytes().take_while(|byte| !byte.is_ascii()).count();
        for character in UniCase::unicode(&rest[start..start + length]).to_folded_case().chars() {
            match character {
                'ı' => text.push(b'i'),
                _ if character.is_whitespace() => text.push(b' '),
                _ if !keeps_invisible && is_ignored(character) => {}
                _ => text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        folded_bytes += length;
        rest = &rest[start + length..];
    }
    text.extend_from_slice(rest.as_bytes());
    (text, folded_bytes)
}

/// Returns true if `folded` may leave a character out.
pub(crate) fn is_ignored(character: char) -> bool {
    character == DOT_ABOVE || is_invisible(character)
}

/// Returns true for the signs beside which JSON may have any white space.
pub(crate) fn is_json_sign(byte: u8) -> bool {
    matches!(byte, b'{' | b'}' | b'[' | b']' | b':' | b',')
}

/// Replaces each run of white space by one space, or by none if it stands beside a sign of JSON. A
/// space at either end stays, because users type it to end a word.
pub(crate) fn with_least_spaces(text: &[u8]) -> Vec<u8> {
    let (mut least, mut follows_space) = (Vec::with_capacity(text.len()), false);
    for &byte in text {
        let is_space = byte.is_ascii_whitespace();
        if !is_space {
            if follows_space && least.last().is_none_or(|last| !is_json_sign(*last) && !is_json_sign(byte)) {
                least.push(b' ');
            }
            least.push(byte);
        }
        follows_space = is_space;
    }
    least.extend(follows_space.then_some(b' '));
    least
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;

    #[test]
    fn the_tables_are_those_of_level_9() {
        let all = String::from_iter(char::MIN..=char::MAX);
        assert_eq!(
            crc32fast::hash(&folded(&all, false).0),
            3_898_811_368,
            "another table needs a LevelChange"
        );
    }
}
