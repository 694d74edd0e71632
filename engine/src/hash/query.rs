//! Answers the commands that read a hash.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::{
    FIELDS_PER_REPLY_MAX, HASH_FIELDS_MAX_AT_LEVEL_8, MATCH_WORK, NAME_MAX, VALUES_MAX,
};
use quorate_protocol::op::{HashPage, HashQuery, HashScan, RandomFields};
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::reply::{Code, Reply};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::format::{Fields, count, get, get_many, search_work, tree_search_work, value_reply};
use super::page::{self, PlacedField};
use super::stored::{FLAT_BYTES_MAX, Hash};
use super::tree::{LEAF_BYTES_MAX, Tree};

/// The most that an element adds to `Reply::weight` besides its bytes.
const ELEMENT_BYTES: usize = 48;
/// To create an element of a reply takes as long as to examine this many bytes.
const ELEMENT_WORK: usize = 128;
/// The comparisons of bytes that HSCAN may make to match names with its pattern, and the work of
/// each.
const COMPARISONS_MAX: usize = 4 * MATCH_WORK;
const COMPARISON_WORK: usize = 16;
/// To draw one field from a tree takes as long as to pass this many.
const FIELDS_PER_DRAW: usize = 64;
/// HRANDFIELD passes all fields if it has not found enough different ones with so many draws each.
const DRAWS_PER_FIELD_MAX: usize = 2;

/// Returns the reply to a read of a flat hash.
#[must_use]
pub fn answer(hash: &Bytes, query: &HashQuery) -> Reply {
    let (fields, shared) = (Fields::of(hash), |part| Reply::Bulk(hash.slice_ref(part)));
    match query {
        _ if is_reply_too_long(query, count(hash)) => reply_too_long(),
        HashQuery::Value(field) | HashQuery::Exists(field) | HashQuery::Length(field) => {
            field_reply(query, get(hash, field))
        }
        HashQuery::Values(names) => {
            let found = get_many(hash, names);
            list(names.iter().map(|name| found[&name[..]]))
        }
        HashQuery::Count => Reply::int(count(hash) as u64),
        HashQuery::All => Reply::Map(fields.map(|(name, value)| (shared(name), shared(value))).collect()),
        HashQuery::AllFields => list(fields.map(|(name, _)| Some(name))),
        HashQuery::AllValues => list(fields.map(|(_, value)| Some(value))),
        HashQuery::Scan(op) => {
            answer_page(query, count(hash), hash.len(), |page| page::fields_from(hash, page.cursor))
                .unwrap_or_else(|| scan(fields, op, 0))
        }
        HashQuery::Random(op) => random_reply(choose(fields.collect(), op), op),
    }
}

/// Like `answer`, for a hash in either form.
pub(crate) fn answer_stored(hash: &Hash, query: &HashQuery) -> Reply {
    match (hash, query) {
        (Hash::Flat(flat), _) => answer(flat, query),
        (Hash::Tree(tree), HashQuery::Count) => Reply::int(tree.count() as u64),
        (Hash::Tree(tree), _) if is_reply_too_long(query, tree.count()) => reply_too_long(),
        (Hash::Tree(tree), HashQuery::Random(op)) => {
            random_reply(draw_from(tree, op).unwrap_or_else(|| choose(tree.unsorted_fields(), op)), op)
        }
        (Hash::Tree(tree), _) => answer_by_name(query, |field| tree.get(field))
            .or_else(|| answer_page(query, tree.count(), tree.flat_bytes(), |page| tree.fields_from(page)))
            .unwrap_or_else(|| answer(&tree.to_flat(), query)),
    }
}

#[inline]
fn is_reply_too_long(query: &HashQuery, fields: usize) -> bool {
    fields > FIELDS_PER_REPLY_MAX
        && match query {
            HashQuery::All | HashQuery::AllFields | HashQuery::AllValues => true,
            HashQuery::Random(op) => chosen_count(op, fields) > FIELDS_PER_REPLY_MAX,
            _ => false,
        }
}

fn reply_too_long() -> Reply {
    let text = format!("a reply can have at most {FIELDS_PER_REPLY_MAX} fields; read this hash with HSCAN");
    Reply::error(Code::TooBig, text)
}

/// The page of an HSCAN, unless it gets the whole hash. As in Redis, a small hash has no pages.
fn partial_page(op: &HashScan, fields: usize, len: usize) -> Option<HashPage> {
    let page = op.page.unwrap_or(HashPage::FIRST);
    (len > FLAT_BYTES_MAX && (page.cursor > 0 || fields > page.count.into())).then_some(page)
}

/// Answers an HSCAN that gets a part of a hash with `fields` fields and `len` bytes. `None` for any
/// other read.
pub(super) fn answer_page<'a>(
    query: &HashQuery,
    fields: usize,
    len: usize,
    fields_from: impl FnOnce(HashPage) -> Vec<PlacedField<'a>>,
) -> Option<Reply> {
    let HashQuery::Scan(op) = query else { return None };
    let page = partial_page(op, fields, len)?;
    let mut found = fields_from(page);
    let cursor = page::cut(&mut found, page);
    Some(scan(found.into_iter().map(|(_, name, value)| (name, value)), op, cursor))
}

/// Answers a read that names its fields, by one search for each. `None` for any other read.
pub(super) fn answer_by_name<'a>(
    query: &HashQuery,
    get: impl Fn(&[u8]) -> Option<&'a [u8]>,
) -> Option<Reply> {
    match query {
        HashQuery::Values(names) => Some(list(names.iter().map(|name| get(name)))),
        _ => query.fields().first().map(|field| field_reply(query, get(field))),
    }
}

/// The reply to HEXISTS, HSTRLEN or HGET.
fn field_reply(query: &HashQuery, value: Option<&[u8]>) -> Reply {
    match query {
        HashQuery::Exists(_) => Reply::Int(value.is_some().into()),
        HashQuery::Length(_) => Reply::int(value.map_or(0, <[u8]>::len) as u64),
        _ => value_reply(value),
    }
}

/// Returns an array of copies, all in one allocation. A command may name a large value many times.
fn list<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> Reply {
    let values: Vec<_> = values.collect();
    let bytes = values.iter().flatten().map(|value| value.len()).sum();
    if bytes > VALUES_MAX {
        let text = format!("the values would exceed {VALUES_MAX} bytes; request fewer fields");
        return Reply::error(Code::TooBig, text);
    }
    let mut joined = Vec::with_capacity(bytes);
    for value in values.iter().flatten() {
        joined.extend_from_slice(value);
    }
    let mut joined = Bytes::from(joined);
    let element =
        |value: Option<&[u8]>| value.map_or(Reply::Nil, |value| Reply::Bulk(joined.split_to(value.len())));
    Reply::Array(values.into_iter().map(element).collect())
}

fn flat_list<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>, with_values: bool) -> Reply {
    list(
        fields.flat_map(|(name, value)| {
            [Some(name), Some(value)].into_iter().take(1 + usize::from(with_values))
        }),
    )
}

fn scan<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>, op: &HashScan, cursor: u32) -> Reply {
    let mut comparisons = COMPARISONS_MAX;
    let mut matches = |pattern: &Bytes, name: &[u8]| {
        // A comparison runs to its end, and the name of a field can be very long.
        if name.len() > NAME_MAX && name.len() * pattern.len() > comparisons {
            comparisons = 0;
        }
        comparisons > 0 && matches_pattern(pattern, name, &mut comparisons)
    };
    let fields = fields.filter(|(name, _)| op.pattern.as_ref().is_none_or(|pattern| matches(pattern, name)));
    let page = flat_list(fields, op.with_values);
    if comparisons == 0 {
        return Reply::error(Code::TooBig, "the pattern takes too long on these fields; leave MATCH out");
    }
    Reply::Array([Reply::text(format!("{cursor}")), page].into())
}

fn random_number(op: &RandomFields, turn: usize) -> u64 {
    xxh3_64_with_seed(&(turn as u64).to_le_bytes(), op.seed)
}

/// Returns true if HRANDFIELD draws single fields. Entries of level 8 must keep their results.
fn draws_singly(op: &RandomFields, fields: usize) -> bool {
    fields > HASH_FIELDS_MAX_AT_LEVEL_8 && chosen_count(op, fields) <= fields / FIELDS_PER_DRAW
}

/// Chooses few fields of a large tree without passing the others.
fn draw_from<'a>(tree: &'a Tree, op: &RandomFields) -> Option<Vec<(&'a [u8], &'a [u8])>> {
    if !draws_singly(op, tree.count()) {
        return None;
    }
    let (wanted, mut names) = (chosen_count(op, tree.count()), BTreeSet::new());
    let fields: Vec<_> = (0..DRAWS_PER_FIELD_MAX * wanted)
        .filter_map(|turn| tree.random_field(random_number(op, turn)))
        .filter(|(name, _)| may_repeat(op) || names.insert(*name))
        .take(wanted)
        .collect();
    (fields.len() == wanted).then_some(fields)
}

fn choose<'a>(mut fields: Vec<(&'a [u8], &'a [u8])>, op: &RandomFields) -> Vec<(&'a [u8], &'a [u8])> {
    let (len, wanted) = (fields.len(), chosen_count(op, fields.len()));
    let draw = |turn: usize, below: usize| {
        let number = random_number(op, turn) % below as u64;
        usize::try_from(number).expect("it is below a length")
    };
    if may_repeat(op) {
        fields = (0..wanted).map(|turn| fields[draw(turn, len)]).collect();
    } else if wanted < len {
        for turn in 0..wanted {
            fields.swap(turn, turn + draw(turn, len - turn));
        }
        fields.truncate(wanted);
    }
    fields
}

fn random_reply(fields: Vec<(&[u8], &[u8])>, op: &RandomFields) -> Reply {
    match flat_list(fields.into_iter(), op.with_values) {
        Reply::Array(mut one) if op.count.is_none() => one.pop().unwrap_or(Reply::Nil),
        Reply::Array(flat) if op.with_values && op.in_pairs => {
            Reply::Array(flat.chunks(2).map(|pair| Reply::Array(pair.to_vec())).collect())
        }
        reply => reply,
    }
}

fn may_repeat(op: &RandomFields) -> bool {
    op.count.is_some_and(i64::is_negative)
}

fn chosen_count(op: &RandomFields, fields: usize) -> usize {
    let count = usize::try_from(op.count.map_or(1, i64::unsigned_abs)).unwrap_or(usize::MAX);
    if may_repeat(op) && fields > 0 { count } else { count.min(fields) }
}

/// The most elements of the reply, and how often it can contain the same value.
fn elements_and_repeats(query: &HashQuery, fields: usize) -> (usize, usize) {
    match query {
        HashQuery::Exists(_) | HashQuery::Length(_) | HashQuery::Count => (0, 0),
        HashQuery::Value(_) => (0, 1),
        HashQuery::Values(names) => (names.len(), names.len()),
        HashQuery::AllFields | HashQuery::AllValues => (fields, 1),
        HashQuery::All | HashQuery::Scan(_) => (2 * fields + 2, 1),
        HashQuery::Random(op) => {
            let count = chosen_count(op, fields);
            (2 * count, if may_repeat(op) { count } else { 1 })
        }
    }
}

/// The highest weight of the reply, for any hash with at most `fields` fields and `len` bytes.
pub(crate) fn reply_bound_bytes(query: &HashQuery, fields: usize, len: usize) -> usize {
    let (elements, repeats) = elements_and_repeats(query, fields);
    elements * ELEMENT_BYTES + (repeats * len).min(VALUES_MAX)
}

/// The work of a read of such a hash, without the bytes of the reply. See `Hash::searched_bytes`.
pub(crate) fn query_work(
    query: &HashQuery,
    fields: usize,
    len: usize,
    searched_bytes: Option<usize>,
) -> usize {
    let fields = match query {
        _ if is_reply_too_long(query, fields) => return 0,
        HashQuery::Random(op) if draws_singly(op, fields) => {
            let count = chosen_count(op, fields);
            return tree_search_work(count, count * LEAF_BYTES_MAX);
        }
        // No page counts more fields, and a shard holds no flat hash with more.
        HashQuery::Scan(_) => fields.min(HashPage::FIRST.count.into()),
        _ => fields,
    };
    let comparisons = match query {
        HashQuery::Count => return 0,
        HashQuery::Scan(HashScan { pattern: Some(pattern), .. }) => {
            (len * pattern.len()).min(COMPARISONS_MAX)
        }
        _ => 0,
    };
    let named = query.fields().len();
    search_work(fields, len, named)
        .min(searched_bytes.map_or(usize::MAX, |bytes| tree_search_work(named, bytes)))
        + elements_and_repeats(query, fields).0 * ELEMENT_WORK
        + comparisons * COMPARISON_WORK
}
