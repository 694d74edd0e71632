//! Reads parts of replies. A missing part counts as empty.

use quorate_protocol::reply::Reply;

pub(crate) fn elements(reply: &Reply) -> &[Reply] {
    if let Reply::Array(elements) = reply { elements } else { &[] }
}

pub(crate) fn field<'a>(reply: &'a Reply, name: &'static str) -> &'a Reply {
    let Reply::Map(fields) = reply else { return &Reply::Nil };
    fields.iter().find(|field| field.0 == Reply::text(name)).map_or(&Reply::Nil, |field| &field.1)
}

pub(crate) fn number(reply: &Reply) -> u64 {
    if let Reply::Int(number) = reply { number.cast_unsigned() } else { 0 }
}
