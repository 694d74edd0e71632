//! The methods of `Client` for hashes.

use std::collections::BTreeMap;
use std::iter::once;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::client::Client;
use crate::decode::{bytes, int, number, optional, unexpected};
use crate::error::Error;
use crate::observer::{Observer, Update};
use crate::transport::RetryPolicy;

/// A hash at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionedHash {
    /// Empty if the key does not exist.
    pub fields: BTreeMap<Bytes, Bytes>,
    /// For [`Transaction::watch`](crate::Transaction::watch). 0 if the key does not exist.
    pub version: u64,
}

impl VersionedHash {
    /// Returns the value of a field.
    #[must_use]
    pub fn get(&self, field: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.fields.get(field.as_ref())
    }
}

pub(crate) fn fields(reply: Reply) -> Result<BTreeMap<Bytes, Bytes>, Error> {
    let Reply::Map(pairs) = reply else { return Err(unexpected(reply)) };
    pairs.into_iter().map(|(field, value)| Ok((bytes(field)?, bytes(value)?))).collect()
}

fn versioned(reply: Reply) -> Result<VersionedHash, Error> {
    let Reply::Array(parts) = reply else { return Err(unexpected(reply)) };
    let [map, version] = parts.try_into().map_err(|parts| unexpected(Reply::Array(parts)))?;
    Ok(VersionedHash { fields: fields(map)?, version: number(version)? })
}

/// Returns the arguments of HDEL, unless there is no field.
pub(crate) fn field_args(key: Bytes, fields: impl IntoIterator<Item: Into<Bytes>>) -> Option<Vec<Bytes>> {
    let args: Vec<Bytes> = once(key).chain(fields.into_iter().map(Into::into)).collect();
    (args.len() > 1).then_some(args)
}

/// Returns the arguments of HSET, unless there is no field.
pub(crate) fn pair_args<F: Into<Bytes>, V: Into<Bytes>>(
    key: Bytes,
    pairs: impl IntoIterator<Item = (F, V)>,
) -> Option<Vec<Bytes>> {
    field_args(key, pairs.into_iter().flat_map(|(field, value)| [field.into(), value.into()]))
}

impl Client {
    /// HGET: returns the value of a field, or `None` if the field or the hash does not exist.
    ///
    /// # Errors
    /// `WRONGTYPE` if the key holds a string.
    pub async fn get_field(
        &self,
        key: impl Into<Bytes>,
        field: impl Into<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        optional(self.send("HGET", vec![key.into(), field.into()], RetryPolicy::Read).await?, bytes)
    }

    /// HGETALL: returns all fields of a hash, and none if the key does not exist.
    ///
    /// # Errors
    /// `WRONGTYPE` if the key holds a string.
    pub async fn get_hash(&self, key: impl Into<Bytes>) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        fields(self.send("HGETALL", vec![key.into()], RetryPolicy::Read).await?)
    }

    /// HGETV: returns all fields of a hash with its version.
    ///
    /// # Errors
    /// `WRONGTYPE` if the key holds a string.
    pub async fn get_hash_versioned(&self, key: impl Into<Bytes>) -> Result<VersionedHash, Error> {
        versioned(self.send("HGETV", vec![key.into()], RetryPolicy::Read).await?)
    }

    /// HSET: writes fields at one moment, and returns how many are new. The other fields and the
    /// expiry of the hash stay.
    ///
    /// # Errors
    /// `WRONGTYPE` if the key holds a string; `TOOBIG` beyond 16,384 fields in the call or 8 MiB in
    /// the hash.
    pub async fn set_fields<F: Into<Bytes>, V: Into<Bytes>>(
        &self,
        key: impl Into<Bytes>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<u64, Error> {
        let Some(args) = pair_args(key.into(), fields) else { return Ok(0) };
        number(self.send("HSET", args, RetryPolicy::InSession).await?)
    }

    /// HDEL: removes fields, and returns how many existed. The key is removed with its last field.
    ///
    /// # Errors
    /// `WRONGTYPE` if the key holds a string.
    pub async fn del_fields<F: Into<Bytes>>(
        &self,
        key: impl Into<Bytes>,
        fields: impl IntoIterator<Item = F>,
    ) -> Result<u64, Error> {
        let Some(args) = field_args(key.into(), fields) else { return Ok(0) };
        number(self.send("HDEL", args, RetryPolicy::InSession).await?)
    }

    /// HINCRBY: adds to the number in a field and returns the sum. A missing field counts as 0.
    ///
    /// # Errors
    /// As [`Client::set_fields`], and `ERR` if the value or the sum is no integer of 64 bits.
    pub async fn incr_field(
        &self,
        key: impl Into<Bytes>,
        field: impl Into<Bytes>,
        by: i64,
    ) -> Result<i64, Error> {
        let args = vec![key.into(), field.into(), Bytes::from(by.to_string())];
        int(self.send("HINCRBY", args, RetryPolicy::InSession).await?)
    }

    /// Follows a hash. Fields that were written together are seen together. The observer fails
    /// with `WRONGTYPE` while the key holds a string.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let mut settings = client.follow_hash("settings");
    /// loop {
    ///     println!("the limit is {:?}", settings.next().await?.get("limit"));
    /// }
    /// # }
    /// ```
    pub fn follow_hash(&self, key: impl Into<Bytes>) -> Observer<VersionedHash> {
        Observer::new(self, "HGETV", key.into(), |known, reply| {
            let hash = versioned(reply)?;
            let version = hash.version;
            Ok(Update::replace(known, hash, version))
        })
    }
}
