//! Decodes replies.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::error::Error;

pub(crate) fn unexpected(reply: Reply) -> Error {
    Error::Unexpected(Box::new(reply))
}

pub(crate) fn int(reply: Reply) -> Result<i64, Error> {
    if let Reply::Int(number) = reply { Ok(number) } else { Err(unexpected(reply)) }
}

pub(crate) fn number(reply: Reply) -> Result<u64, Error> {
    match reply {
        Reply::Int(number) if number >= 0 => Ok(number.unsigned_abs()),
        other => Err(unexpected(other)),
    }
}

pub(crate) fn small_number<T: TryFrom<i64>>(reply: Reply) -> Result<T, Error> {
    let number = int(reply)?;
    T::try_from(number).map_err(|_| unexpected(Reply::Int(number)))
}

pub(crate) fn duration(reply: Reply) -> Result<Duration, Error> {
    number(reply).map(Duration::from_millis)
}

pub(crate) fn headers(reply: Reply) -> Result<BTreeMap<String, Bytes>, Error> {
    let Reply::Map(pairs) = reply else { return Err(unexpected(reply)) };
    pairs.into_iter().map(|(name, value)| Ok((text(name)?, bytes(value)?))).collect()
}

pub(crate) fn boolean(reply: Reply) -> Result<bool, Error> {
    Ok(int(reply)? == 1)
}

pub(crate) fn ok(reply: Reply) -> Result<(), Error> {
    if reply == Reply::OK { Ok(()) } else { Err(unexpected(reply)) }
}

pub(crate) fn bytes(reply: Reply) -> Result<Bytes, Error> {
    if let Reply::Bulk(bytes) = reply { Ok(bytes) } else { Err(unexpected(reply)) }
}

pub(crate) fn text(reply: Reply) -> Result<String, Error> {
    let bytes = bytes(reply)?;
    String::from_utf8(bytes.into()).map_err(|error| unexpected(Reply::Bulk(error.into_bytes().into())))
}

/// Decodes nil as `None`, and any other reply with `read`.
pub(crate) fn optional<T>(
    reply: Reply,
    read: impl FnOnce(Reply) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    if reply == Reply::Nil { Ok(None) } else { read(reply).map(Some) }
}

/// Decodes each element of an array with `read`.
pub(crate) fn list<T>(reply: Reply, read: impl Fn(Reply) -> Result<T, Error>) -> Result<Vec<T>, Error> {
    match reply {
        Reply::Array(values) => values.into_iter().map(read).collect(),
        other => Err(unexpected(other)),
    }
}

/// The fields of a map by name. Unknown fields are ignored, because newer nodes may send more.
///
/// A map has few fields, so a linear search is quicker than building an index.
#[derive(Default)]
pub(crate) struct Fields(Vec<(Reply, Reply)>);

impl Fields {
    pub(crate) fn of(reply: Reply) -> Result<Self, Error> {
        if let Reply::Map(pairs) = reply { Ok(Self(pairs)) } else { Err(unexpected(reply)) }
    }

    /// Removes and returns the value of a field; nil if there is no such field.
    pub(crate) fn take(&mut self, name: &str) -> Reply {
        let found = self.0.iter().position(|(key, _)| matches!(key, Reply::Bulk(key) if key == name));
        found.map_or(Reply::Nil, |at| self.0.swap_remove(at).1)
    }
}
