//! What a client knows of the feature level of its cluster.
//!
//! The level can rise at any time. So a client sends the newest form of a command, and learns from
//! a refusal. For a moment it then goes straight to the older form.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use tokio::time::Instant;

use crate::clock::now;
use crate::error::Error;

const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Level {
    /// The lowest level that the cluster has refused lately, and when.
    refused: Mutex<Option<(FeatureLevel, Instant)>>,
}

impl Level {
    /// Returns the result of a call that needs this change, or `None` if the cluster lacks it.
    pub(crate) async fn with<T>(
        &self,
        change: LevelChange,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<Option<T>, Error> {
        let is_lacking = |(level, at): (_, Instant)| level <= change.level() && now() - at < TRY_AGAIN_AFTER;
        if self.refused.lock().is_some_and(is_lacking) {
            return Ok(None);
        }
        match call.await {
            Err(error) if error.has_cause(Cause::NeedsLevel) => {
                *self.refused.lock() = Some((change.level(), now()));
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}
