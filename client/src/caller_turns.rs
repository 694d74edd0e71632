//! What lets the callers of one client take turns for a lock, or for a missing key.

use bytes::Bytes;
use tokio::sync::{Mutex, watch};

use crate::error::Error;
use crate::weak_map::WeakMap;

/// Lets the calls of one client that name the same lock and owner take turns. The cluster would
/// give them all one grant, which the first guard to be dropped would release.
#[derive(Debug, Default)]
pub(crate) struct OwnerTurns {
    /// Held until the future or the guard is dropped.
    pub(crate) of_caller: Turns,
    /// Held until the request is withdrawn or the lock is released, which may be later.
    pub(crate) at_cluster: Turns,
}

type Turns = WeakMap<(Bytes, Bytes), Mutex<()>>;

pub(crate) type Fills = WeakMap<Bytes, Fill>;

/// The callers of one client that wait for one key.
#[derive(Debug, Default)]
pub(crate) struct Fill {
    /// Held by the caller whose request is at the cluster.
    pub(crate) asking: Mutex<()>,
    /// Changes when that request has got a value, or with `Some` an error.
    pub(crate) outcome: watch::Sender<Option<Error>>,
}
