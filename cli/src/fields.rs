//! Reads the fields of replies that the library has no types for.

use quorate_client::reply::Reply;

pub(crate) fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| *key == Reply::text(name)).map(|(_, value)| value)
}

pub(crate) fn items(list: Option<&Reply>) -> &[Reply] {
    if let Some(Reply::Array(items)) = list { items } else { &[] }
}

pub(crate) fn number(reply: &Reply) -> Option<u64> {
    if let Reply::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}

pub(crate) fn number_in(map: &Reply, name: &str) -> Option<u64> {
    field(map, name).and_then(number)
}

/// Returns no bytes if the field is missing.
pub(crate) fn bytes_in<'a>(map: &'a Reply, name: &str) -> &'a [u8] {
    if let Some(Reply::Bulk(bytes)) = field(map, name) { bytes } else { &[] }
}

/// Returns a field of the reply to INFO.
pub(crate) fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Reads the reply to TIME.
pub(crate) fn unix_ms(time: &Reply) -> Option<u64> {
    let [Reply::Bulk(seconds), Reply::Bulk(micros)] = items(Some(time)) else { return None };
    let number = |text: &[u8]| str::from_utf8(text).ok()?.parse::<u64>().ok();
    number(seconds)?.checked_mul(1000)?.checked_add(number(micros)? / 1000)
}
