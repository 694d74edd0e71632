//! Writes a batch of keys outside of the recorded operations.

use bytes::Bytes;

use crate::system_under_test::{Disconnected, KeyRequest, Outcome, Session};

pub(crate) async fn write_keys(
    session: &mut impl Session,
    keys: &[Bytes],
    fields: &[Bytes],
    value: &Bytes,
) -> Result<(), Disconnected> {
    let refused = try_write_keys(session, keys, fields, value).await?;
    refused.map_or(Ok(()), |reason| Err(Disconnected(format!("a key cannot be written: {reason}"))))
}

/// Returns the reason if a write is refused.
pub(crate) async fn try_write_keys(
    session: &mut impl Session,
    keys: &[Bytes],
    fields: &[Bytes],
    value: &Bytes,
) -> Result<Option<String>, Disconnected> {
    let requests: Vec<_> = keys.iter().cloned().map(KeyRequest::Set).collect();
    let mut refused = None;
    let mut done = |_, outcome| {
        if let Outcome::Refused(reason) = outcome {
            refused = Some(reason);
        }
    };
    if fields.is_empty() {
        session.access_keys(&requests, value, &mut done).await?;
    }
    for field in fields {
        session.access_field(&requests, field, value, &mut done).await?;
    }
    Ok(refused)
}
