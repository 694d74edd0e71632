//! Groups jobs by the first line of their reason, also if each line names its own order or user.
//!
//! A word may be an id if it has a digit, `_`, `@` or `/`, follows a quote, or is a long
//! hexadecimal number. It counts as one if it has many values in lines that are otherwise alike. So
//! `HTTP 404 for order 17` becomes `HTTP 404 for order <id>`, and stays apart from `HTTP 500`.
//!
//! Invariant: `has_reason` accepts exactly the counted lines for the line of their group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const ID: &[u8] = b"<id>";
/// A word with more values than this is an id.
const VALUES_MAX: usize = 8;
const HEXADECIMAL_BYTES_MIN: usize = 8;

/// The first line of a reason, without its line break.
#[must_use]
pub fn first_line(reason: &[u8]) -> &[u8] {
    let line = reason.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Returns true if the first line of a reason is `wanted`, in which `<id>` stands for any id.
#[must_use]
pub fn has_reason(reason: &[u8], mut wanted: &[u8]) -> bool {
    for piece in pieces(first_line(reason)) {
        let as_id = wanted.strip_prefix(ID).filter(|_| piece.may_be_id);
        let Some(rest) = as_id.or(wanted.strip_prefix(piece.text)) else { return false };
        wanted = rest;
    }
    wanted.is_empty()
}

/// The longest text that all lines contain which `has_reason` accepts for `wanted`.
#[must_use]
pub fn literal_part(mut wanted: &[u8]) -> &[u8] {
    let mut longest: &[u8] = &[];
    loop {
        let end = wanted.windows(ID.len()).position(|window| window == ID).unwrap_or(wanted.len());
        if end > longest.len() {
            longest = &wanted[..end];
        }
        let Some(rest) = wanted.get(end + ID.len()..) else { return longest };
        wanted = rest;
    }
}

/// The number of jobs for each first line.
#[derive(Debug, Default)]
pub struct ReasonCounts(BTreeMap<Vec<u8>, u64>);

impl ReasonCounts {
    /// Counts one job.
    pub fn add(&mut self, reason: &[u8]) {
        *self.0.entry(first_line(reason).to_vec()).or_default() += 1;
    }

    /// Returns the line of each group with its number of jobs, the largest first.
    #[must_use]
    pub fn groups(&self) -> Vec<(Vec<u8>, u64)> {
        // For each form of a line, and each place in it: the first values of this word.
        let mut values = BTreeMap::<Vec<u8>, BTreeMap<usize, BTreeSet<&[u8]>>>::new();
        for line in self.0.keys() {
            let places = values.entry(with_ids(line, |_| true)).or_default();
            for (at, word) in pieces(line).enumerate().filter(|(_, piece)| piece.may_be_id) {
                let seen = places.entry(at).or_default();
                if seen.len() <= VALUES_MAX {
                    seen.insert(word.text);
                }
            }
        }
        let mut groups = BTreeMap::<Vec<u8>, u64>::new();
        for (line, jobs) in &self.0 {
            let places = &values[&with_ids(line, |_| true)];
            *groups.entry(with_ids(line, |at| places[&at].len() > VALUES_MAX)).or_default() += jobs;
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|(_, jobs)| Reverse(*jobs));
        groups
    }
}

/// A word, or some of the signs between words.
struct Piece<'a> {
    text: &'a [u8],
    may_be_id: bool,
}

/// Replaces the words that may be ids, if `is_id` accepts their place among the pieces.
fn with_ids(line: &[u8], is_id: impl Fn(usize) -> bool) -> Vec<u8> {
    let texts = pieces(line).enumerate().map(|(at, it)| if it.may_be_id && is_id(at) { ID } else { it.text });
    texts.flatten().copied().collect()
}

fn pieces(mut rest: &[u8]) -> impl Iterator<Item = Piece<'_>> {
    let is_in_word =
        |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_-+.:/@%".contains(byte);
    let mut follows_quote = false;
    std::iter::from_fn(move || {
        // These signs join the parts of an address or a time, but at its ends they are punctuation.
        let is_joint = |byte: &u8| b".:".contains(byte);
        let joints = rest.iter().take_while(|byte| is_joint(byte)).count();
        let run = if joints == 0 { rest.iter().take_while(|byte| is_in_word(byte)).count() } else { 0 };
        let is_word = run > 0;
        let length = rest[..run].iter().rposition(|byte| !is_joint(byte)).map_or(joints.max(1), |at| at + 1);
        let (text, after) = rest.split_at_checked(length)?;
        let has_mark = text.iter().any(|byte| byte.is_ascii_digit() || b"_@/".contains(byte));
        let is_hexadecimal = text.len() >= HEXADECIMAL_BYTES_MIN && text.iter().all(u8::is_ascii_hexdigit);
        let may_be_id = is_word && (has_mark || is_hexadecimal || follows_quote);
        follows_quote = matches!(text, b"'" | b"\"" | b"`");
        rest = after;
        Some(Piece { text, may_be_id })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grouped(reasons: &[String]) -> Vec<(String, u64)> {
        let mut counts = ReasonCounts::default();
        for reason in reasons {
            counts.add(reason.as_bytes());
        }
        let groups = counts.groups();
        for (line, jobs) in &groups {
            let accepted =
                Vec::from_iter(reasons.iter().filter(|reason| has_reason(reason.as_bytes(), line)));
            assert_eq!(accepted.len() as u64, *jobs, "{}", line.escape_ascii());
            assert!(
                accepted.iter().all(|reason| reason.contains(str::from_utf8(literal_part(line)).unwrap()))
            );
        }
        groups.into_iter().map(|(line, jobs)| (String::from_utf8(line).unwrap(), jobs)).collect()
    }

    #[test]
    fn each_usual_kind_of_id_makes_one_group() {
        let letters = |n: u32| String::from_iter(n.to_string().bytes().map(|digit| char::from(digit + 49)));
        let kinds: [(&dyn Fn(u32) -> String, &str); 9] = [
            (&|n| format!("order {n} not found.\r\nline {n}"), "order <id> not found."),
            (
                &|n| format!("no {:08x}-abcd-4bcd-{n:04x}: gone", n.wrapping_mul(2_654_435_761)),
                "no <id>: gone",
            ),
            (&|n| format!("hash {:08x}", 0xabcd_ef00 + n), "hash <id>"),
            (&|n| format!("No such customer: cus_{}", letters(n)), "No such customer: <id>"),
            (&|n| format!("{}@example.com bounced...", letters(n)), "<id> bounced..."),
            (&|n| format!("KeyError: '{}ä'", letters(n)), "KeyError: '<id>'"),
            (&|n| format!("GET https://a.example/{}?page={n}", letters(n)), "GET <id>?page=<id>"),
            (&|n| format!(r#"{{"code":500,"order":{n}}}"#), r#"{"code":500,"order":<id>}"#),
            (&|n| format!("10.0.0.{}:{n} at 12:{:02}:07", n % 250, n % 60), "<id> at <id>"),
        ];
        for (reason, line) in kinds {
            assert_eq!(grouped(&Vec::from_iter((0..1000).map(reason))), [(line.to_owned(), 1000)]);
        }
    }

    #[test]
    fn codes_and_different_errors_stay_apart() {
        let reason = |n: u32| format!("HTTP {} for order {n}", if n < 30 { 500 } else { 404 });
        let mut reasons = Vec::from_iter((0..40).map(reason));
        reasons.extend(["KeyError: 'to'", "KeyError: 'cc'", "", "a <id>"].map(String::from));
        reasons.extend(('a'..='z').map(|letter| format!("Error{letter}: failed")));
        let groups = grouped(&reasons);
        let first = [("HTTP 500 for order <id>".to_owned(), 30), ("HTTP 404 for order <id>".to_owned(), 10)];
        assert_eq!((&groups[..2], groups.len()), (&first[..], 2 + 4 + 26));
    }

    #[test]
    fn a_whole_line_selects_only_itself() {
        assert!(has_reason(b"order 17\nmore", b"order 17"));
        for other in ["order 1", "order 170", "order", "<id> 17", ""] {
            assert!(!has_reason(b"order 17", other.as_bytes()), "{other}");
        }
    }
}
