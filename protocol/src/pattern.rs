//! Compares the names of keys, locks and topics with patterns, as SCAN and KEYS of Redis do.

use bytes::Bytes;

/// The bytes of a pattern before its first special character. All matching names begin with them,
/// so the search can skip other names.
#[must_use]
pub fn literal_prefix(pattern: &Bytes) -> Bytes {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
    pattern.slice(..end)
}

/// Returns true if a name matches a Redis pattern. The pattern may contain `*`, `?`, `[abc]`,
/// `[^a-c]`, and `\` before a literal character. Each comparison of a byte is subtracted from
/// `work`. When `work` is 0, the caller stops comparing names, so that its command does not take
/// too long.
///
/// A `*` first matches no bytes. If the rest of the pattern then does not match, this `*` matches
/// one more byte, and the comparison continues after this byte. Only the last `*` is extended in
/// this way. An earlier one need not match more bytes, because the last one can match them instead.
pub fn matches_pattern(pattern: &[u8], name: &[u8], work: &mut usize) -> bool {
    let (mut p, mut n, mut star) = (0, 0, None);
    loop {
        let rest = &pattern[p..];
        *work = work.saturating_sub(1);
        if rest.first() == Some(&b'*') {
            star = Some((p, n));
            p += 1;
            continue;
        }
        let Some(&byte) = name.get(n) else { return rest.is_empty() };
        if let Some(length) = match_element(rest, byte, work) {
            p += length;
            n += 1;
            continue;
        }
        let Some((at, from)) = star else { return false };
        star = Some((at, from + 1));
        p = at + 1;
        n = from + 1;
    }
}

/// If the first element of the pattern matches the byte, returns the length of this element. An
/// element is a character, a `?`, or a class like `[a-z]`.
fn match_element(pattern: &[u8], byte: u8, work: &mut usize) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', rest @ ..] => {
            let (matches, length) = match_class(rest, byte);
            *work = work.saturating_sub(length);
            matches.then_some(1 + length)
        }
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [first, ..] => (*first == byte).then_some(1),
    }
}

/// Returns whether a character class like `[a-z]` contains the byte, and the length of the class.
/// `pattern` begins after the `[`. The closing `]` may be missing at the end of the pattern.
fn match_class(pattern: &[u8], byte: u8) -> (bool, usize) {
    let (not, mut at) = if pattern.first() == Some(&b'^') { (true, 1) } else { (false, 0) };
    let mut contained = false;
    loop {
        match &pattern[at..] {
            [] => break,
            [b']', ..] => {
                at += 1;
                break;
            }
            [b'\\', escaped, ..] => {
                contained |= *escaped == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                contained |= (*from.min(to)..=*from.max(to)).contains(&byte);
                at += 3;
            }
            [first, ..] => {
                contained |= *first == byte;
                at += 1;
            }
        }
    }
    (contained != not, at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, name, expected) in [
            ("*", "", true),
            ("", "", true),
            ("a", "", false),
            ("h?llo", "hallo", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hello", true),
            ("h[^e]llo", "hello", false),
            ("h[^e]llo", "hallo", true),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[a-c", "hb", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hxllo", false),
            ("[\\]]", "]", true),
            ("a*b*c", "axxbyyc", true),
            ("a*b*c", "axxbyy", false),
            ("*a*", "bab", true),
            ("a**", "a", true),
            ("user:*:name", "user:1:2:name", true),
            ("abc", "ABC", false),
        ] {
            assert_eq!(
                matches_pattern(pattern.as_bytes(), name.as_bytes(), &mut 1000),
                expected,
                "{pattern} {name}"
            );
        }
    }

    #[test]
    fn the_cost_of_hostile_patterns_is_counted() {
        let (pattern, name) = ("*a".repeat(500) + "b", "a".repeat(1000));
        let mut work = 2_000_000;
        assert!(!matches_pattern(pattern.as_bytes(), name.as_bytes(), &mut work));
        assert!(work > 0 && work < 2_000_000 - 1000, "{work}");
    }
}
