//! Encodes the messages and signals for a job, as the arguments of QSIGNAL after the job's id.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::values::{encode, encode_plain};
use crate::claim::unique_owner;

pub(super) fn random_message_id() -> String {
    String::from_utf8_lossy(&unique_owner("")).trim_end().to_owned()
}

pub(super) fn message_args<M: Serialize + DeserializeOwned>(
    id: &str,
    message: &M,
) -> Result<Vec<Bytes>, String> {
    let stored = encode(message).map_err(|why| format!("cannot store the message: {why}"))?;
    if stored == "json:null" {
        return Err("the message is null, which stands for no message; send another value".into());
    }
    Ok(vec![id.to_owned().into(), stored, "INBOX".into()])
}

pub(super) fn signal_args(name: &str, value: &(impl Serialize + ?Sized)) -> Result<Vec<Bytes>, String> {
    let stored = encode_plain(value).map_err(|why| format!("cannot store the signal {name:?}: {why}"))?;
    Ok(vec![name.to_owned().into(), stored])
}
