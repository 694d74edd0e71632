//! Finds the stored child for each body of a replayed `spawn_many`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;

/// Takes the number and the CRC of each stored child. Returns a number for each body, or `None` if
/// a body could get the result of another. The CRC says nothing of a body that is not `is_stable`.
pub(super) fn numbers_for(
    bodies: &[Bytes],
    children: &BTreeMap<usize, Option<u32>>,
    is_stable: impl Fn(usize) -> bool,
) -> Option<Vec<usize>> {
    let by_position = Some((0..bodies.len()).collect());
    let mut unmatched: HashMap<u32, BTreeSet<usize>> = HashMap::new();
    for (&number, &crc) in children {
        let Some(crc) = crc else { return by_position };
        unmatched.entry(crc).or_default().insert(number);
    }
    let crcs: Vec<_> = bodies.iter().map(|body| crc32fast::hash(body)).collect();
    let mut numbers: Vec<_> =
        crcs.iter().enumerate().map(|(at, crc)| unmatched.get_mut(crc)?.take(&at)).collect();
    let mut is_reordered = false;
    for (number, crc) in numbers.iter_mut().zip(&crcs).filter(|(number, _)| number.is_none()) {
        *number = unmatched.get_mut(crc).and_then(BTreeSet::pop_first);
        is_reordered |= number.is_some();
    }
    if numbers.iter().all(Option::is_none) {
        return by_position;
    }
    if numbers.contains(&None) && unmatched.values().any(|rest| !rest.is_empty()) {
        let has_changed = |at: usize| numbers[at].is_none() && children.contains_key(&at) && is_stable(at);
        let is_shortened = children.keys().any(|&number| number >= bodies.len());
        return by_position.filter(|_| !is_reordered && !is_shortened && !(0..bodies.len()).any(has_changed));
    }
    let mut first_by_crc = HashMap::new();
    if is_reordered
        && crcs.iter().zip(bodies).any(|(crc, body)| *first_by_crc.entry(crc).or_insert(body) != body)
    {
        return None;
    }
    let mut unused = (0..).filter(|number| !children.contains_key(number));
    numbers.into_iter().map(|number| number.or_else(|| unused.next())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a body. `-` is a gap, and a capital letter has no stable JSON.
    fn numbers(stored: &str, replayed: &'static str) -> Option<Vec<usize>> {
        let stored = stored.split(' ').enumerate().filter(|(_, body)| *body != "-");
        let children =
            stored.map(|(number, body)| (number, Some(crc32fast::hash(body.as_bytes())))).collect();
        let bodies: Vec<_> = replayed.split(' ').map(Bytes::from).collect();
        numbers_for(&bodies, &children, |at| !bodies[at][0].is_ascii_uppercase())
    }

    #[test]
    fn each_body_gets_its_own_child_or_none_does() {
        assert_eq!(numbers("a b a", "b a a"), Some(vec![1, 0, 2]));
        assert_eq!(numbers("a - c", "c x a y"), Some(vec![2, 1, 0, 3]));
        assert_eq!(numbers("a b c", "c"), Some(vec![2]));
        assert_eq!(numbers("a b", "x y z"), Some(vec![0, 1, 2]));
        assert_eq!(numbers("a b c", "a X c"), Some(vec![0, 1, 2]));
        assert_eq!(numbers("a b c", "a x c"), None);
        assert_eq!(numbers("a b c", "c X a"), None);
        // These two words have the same CRC.
        assert_eq!(numbers("plumless buckeroo a", "a plumless buckeroo"), None);
    }
}
