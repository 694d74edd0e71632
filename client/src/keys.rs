//! The methods of `Client` for keys, such as `get` and `set`.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::arguments::{flag, millis, option};
use crate::client::Client;
use crate::decode::{boolean, bytes, int, list, number, ok, optional, unexpected};
use crate::error::Error;
use crate::transport::RetryPolicy;

#[derive(Debug, Clone, Copy)]
enum Condition {
    Absent,
    Present,
    Version(u64),
}

#[derive(Debug, Clone, Copy, Default)]
enum Expiry {
    #[default]
    Never,
    Keep,
    After(Duration),
}

/// Options of [`Client::set`]: conditions and expiry. Default: no condition, no expiry.
///
/// A write has at most one condition and one fence. A second one is refused, and never replaces the
/// first.
#[derive(Debug, Clone, Default)]
pub struct Set {
    conditions: Vec<Condition>,
    expiry: Expiry,
    fences: Vec<(Bytes, u64)>,
}

impl Set {
    /// Writes only if the key does not exist.
    #[must_use]
    pub fn if_absent(mut self) -> Self {
        self.conditions.push(Condition::Absent);
        self
    }

    /// Writes only if the key exists.
    #[must_use]
    pub fn if_present(mut self) -> Self {
        self.conditions.push(Condition::Present);
        self
    }

    /// Writes only if the key has this version. 0 means that the key does not exist.
    #[must_use]
    pub fn if_version(mut self, version: u64) -> Self {
        self.conditions.push(Condition::Version(version));
        self
    }

    /// Removes the key after this time, which is rounded up to whole milliseconds. Zero is refused.
    #[must_use]
    pub fn expires_in(mut self, time: Duration) -> Self {
        self.expiry = Expiry::After(time);
        self
    }

    /// Keeps the expiry of the key. Without this option, a write removes the expiry.
    #[must_use]
    pub fn keep_ttl(mut self) -> Self {
        self.expiry = Expiry::Keep;
        self
    }

    /// FENCE: writes only while the lock is held with this token. Otherwise the call fails with the
    /// code FENCED. So a former holder cannot overwrite newer data, however late its write arrives.
    /// [`KeptLock`](crate::KeptLock) has the name and the token.
    #[must_use]
    pub fn fenced(mut self, lock: impl Into<Bytes>, token: u64) -> Self {
        self.fences.push((lock.into(), token));
        self
    }

    pub(crate) fn args(self, key: Bytes, value: Bytes) -> Vec<Bytes> {
        let mut args = vec![key, value];
        for condition in self.conditions {
            match condition {
                Condition::Absent => flag(&mut args, "NX", true),
                Condition::Present => flag(&mut args, "XX", true),
                Condition::Version(version) => option(&mut args, "IFVER", Some(version)),
            }
        }
        match self.expiry {
            Expiry::Never => {}
            Expiry::Keep => flag(&mut args, "KEEPTTL", true),
            Expiry::After(time) => option(&mut args, "PX", Some(millis(time))),
        }
        for (lock, token) in self.fences {
            args.extend([Bytes::from_static(b"FENCE"), lock, Bytes::from(token.to_string())]);
        }
        args
    }
}

/// The remaining time of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// The key does not exist.
    Absent,
    /// The key does not expire.
    Forever,
    /// The key expires after this time.
    Left(Duration),
}

/// Decodes the reply of GETV: the value, its version, and with FILL a number above 0 if the caller
/// must write the missing key.
pub(crate) fn versioned(reply: Reply) -> Result<(Option<Bytes>, u64, u64), Error> {
    let Reply::Array(fields) = &reply else { return Err(unexpected(reply)) };
    let [value, version, lead] = &fields[..] else { return Err(unexpected(reply)) };
    Ok((optional(value.clone(), bytes)?, number(version.clone())?, number(lead.clone())?))
}

impl Client {
    /// GET: returns the value, or `None` if the key does not exist. The value is never older than
    /// the last acknowledged write.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, Error> {
        optional(self.send("GET", vec![key.into()], RetryPolicy::Read).await?, bytes)
    }

    /// MGET: returns the values of up to 16,384 keys, in the order of the keys. The keys of one
    /// shard are read at one moment, but not those of several shards.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get_many<K: Into<Bytes>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let keys = keys.into_iter().map(Into::into).collect();
        list(self.send("MGET", keys, RetryPolicy::Read).await?, |reply| optional(reply, bytes))
    }

    /// GETV: returns the value with its version, for [`Set::if_version`], or `None` if the key does
    /// not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get_versioned(&self, key: impl Into<Bytes>) -> Result<Option<(Bytes, u64)>, Error> {
        match versioned(self.send("GETV", vec![key.into()], RetryPolicy::Read).await?)? {
            (Some(value), version, _) => Ok(Some((value, version))),
            _ => Ok(None),
        }
    }

    /// SET: writes a key. Returns true when a majority of the replicas has the write on stable
    /// storage, and false if a condition does not hold.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: Set,
    ) -> Result<bool, Error> {
        match self.send("SET", options.args(key.into(), value.into()), RetryPolicy::InSession).await? {
            Reply::Nil => Ok(false),
            reply if reply == Reply::OK => Ok(true),
            other => Err(unexpected(other)),
        }
    }

    /// MSET: writes up to 16,384 keys. The keys of one shard are written atomically, but not those
    /// of several shards.
    ///
    /// # Errors
    /// See [`Error`]. `InDoubt` also if some shards may have written their keys and another shard
    /// has not.
    pub async fn set_many<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<(), Error> {
        let args = pairs.into_iter().flat_map(|(key, value)| [key.into(), value.into()]).collect();
        ok(self.send("MSET", args, RetryPolicy::InSession).await?)
    }

    /// SET with GET: writes a key and returns the previous value, even if a condition does not
    /// hold.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn swap(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: Set,
    ) -> Result<Option<Bytes>, Error> {
        let mut args = options.args(key.into(), value.into());
        flag(&mut args, "GET", true);
        optional(self.send("SET", args, RetryPolicy::InSession).await?, bytes)
    }

    /// DEL: removes up to 16,384 keys. Returns how many existed. The keys of one shard are removed
    /// atomically, but not those of several shards.
    ///
    /// # Errors
    /// See [`Error`]. `InDoubt` also if some shards may have removed their keys and another shard
    /// has not.
    pub async fn del<K: Into<Bytes>>(&self, keys: impl IntoIterator<Item = K>) -> Result<u64, Error> {
        let keys = keys.into_iter().map(Into::into).collect();
        number(self.send("DEL", keys, RetryPolicy::InSession).await?)
    }

    /// EXISTS: returns how many of up to 16,384 keys exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn exists<K: Into<Bytes>>(&self, keys: impl IntoIterator<Item = K>) -> Result<u64, Error> {
        let keys = keys.into_iter().map(Into::into).collect();
        number(self.send("EXISTS", keys, RetryPolicy::Read).await?)
    }

    /// INCRBY: adds to the number at a key and returns the sum. A missing key counts as 0.
    ///
    /// # Errors
    /// `ERR` if the value is not an integer, or if the sum does not fit into 64 bits.
    pub async fn incr(&self, key: impl Into<Bytes>, by: i64) -> Result<i64, Error> {
        let args = vec![key.into(), Bytes::from(by.to_string())];
        int(self.send("INCRBY", args, RetryPolicy::InSession).await?)
    }

    /// PEXPIRE: sets the remaining time of a key; zero removes the key at once. Returns false if
    /// the key does not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn expire(&self, key: impl Into<Bytes>, time: Duration) -> Result<bool, Error> {
        let args = vec![key.into(), Bytes::from(millis(time).to_string())];
        boolean(self.send("PEXPIRE", args, RetryPolicy::InSession).await?)
    }

    /// PTTL: returns the remaining time of a key.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn ttl(&self, key: impl Into<Bytes>) -> Result<Ttl, Error> {
        match int(self.send("PTTL", vec![key.into()], RetryPolicy::Read).await?)? {
            -2 => Ok(Ttl::Absent),
            -1 => Ok(Ttl::Forever),
            left => Ok(Ttl::Left(Duration::from_millis(left.max(0).unsigned_abs()))),
        }
    }
}
