//! Lists and follows the keys whose names have a prefix (GETPREFIX).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::client::Client;
use crate::decode::{Fields, boolean, bytes, list};
use crate::error::Error;
use crate::hashes::fields;
use crate::observer::{Observer, Update, check_literal};
use crate::transport::RetryPolicy;

/// The keys with a prefix at one moment, and how they differ from the previous view. All names
/// include the prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixView {
    /// All keys with their values. The observer copies this map at a change only if the previous
    /// view still exists.
    pub values: Arc<BTreeMap<Bytes, Bytes>>,
    /// The keys that are new or have another value. The first view has all keys here.
    pub changed: BTreeMap<Bytes, Bytes>,
    /// The names of the keys that no longer exist, sorted.
    pub deleted: Vec<Bytes>,
}

impl Client {
    /// GETPREFIX: returns all keys whose names begin with `prefix`, with their values. Hashes are
    /// left out. The keys of one shard are read at one moment, but not those of several shards.
    ///
    /// # Errors
    /// `TOOBIG` beyond 65,536 keys or 16 MiB; `NOPERM` unless the user may read the whole prefix;
    /// `Usage` if the prefix ends in `*`.
    pub async fn get_prefix(&self, prefix: impl Into<Bytes>) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        let prefix = prefix.into();
        check_literal(&prefix)?;
        fields(Fields::of(self.send("GETPREFIX", vec![prefix], RetryPolicy::Read).await?)?.take("values"))
    }

    /// Follows the keys that [`Client::get_prefix`] lists. A key that expires counts as deleted.
    /// Writing the same value again, or renewing an expiry, is no change.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let mut settings = client.follow_prefix("config/");
    /// loop {
    ///     let view = settings.next().await?;
    ///     println!("changed: {:?}, deleted: {:?}", view.changed, view.deleted);
    /// }
    /// # }
    /// ```
    pub fn follow_prefix(&self, prefix: impl Into<Bytes>) -> Observer<PrefixView> {
        Observer::new(self, "GETPREFIX", prefix.into(), apply)
    }
}

fn apply(known: &mut Option<PrefixView>, reply: Reply) -> Result<Update, Error> {
    let mut reply = Fields::of(reply)?;
    let (revision, is_full) = (bytes(reply.take("revision"))?, boolean(reply.take("full"))?);
    let (written, mut deleted) = (fields(reply.take("values"))?, list(reply.take("deleted"), bytes)?);
    let is_first = known.is_none();
    let view = known.get_or_insert_default();
    if is_full {
        deleted = view.values.keys().filter(|name| !written.contains_key(*name)).cloned().collect();
    }
    // The changes since a revision may have cancelled each other.
    deleted.retain(|name| view.values.contains_key(name));
    let changed = written.iter().filter(|&(name, value)| view.values.get(name) != Some(value));
    // Without a copy, each key would keep a whole read buffer in memory.
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    let changed: BTreeMap<_, _> = changed.map(|(name, value)| (copy(name), copy(value))).collect();
    let is_change = is_first || !changed.is_empty() || !deleted.is_empty();
    if is_change {
        let values = Arc::make_mut(&mut view.values);
        for name in &deleted {
            values.remove(name);
        }
        values.extend(changed.clone());
        (view.changed, view.deleted) = (changed, deleted);
    }
    Ok(Update { is_change, revision })
}
