//! What lets the callers of one client take turns for a lock, or for a missing key.

use bytes::Bytes;
use tokio::sync::{Mutex, watch};

use crate::error::Error;
use crate::weak_map::WeakMap;

pub(crate) type Fills = WeakMap<Bytes, Fill>;

/// The callers of one client that wait for one key.
#[derive(Debug, Default)]
pub(crate) struct Fill {
    /// Held by the caller whose request is at the cluster.
    pub(crate) asking: Mutex<()>,
    /// Changes when that request has got a value, or with `Some` an error.
    pub(crate) outcome: watch::Sender<Option<Error>>,
}
