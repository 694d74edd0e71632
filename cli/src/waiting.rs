//! LOCK with WAIT and FETCH with BLOCK, which Ctrl-C may end.
//!
//! Invariant: after Ctrl-C, the user learns whether the request took effect first.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::Client;
use quorate_protocol::reply::Reply;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::ctrl_c::CtrlC;
use crate::error::{CliError, INTERRUPTED};
use crate::output::Screen;

/// Time limit to end a wait. It is longer than an election.
pub(crate) const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);

enum Ending {
    Answered(Reply),
    /// With the reply, if the cluster has confirmed the end of the wait.
    Interrupted(Option<Reply>),
}

async fn send(client: &Client, ctrl_c: &mut CtrlC, words: &[Bytes]) -> Result<Ending, CliError> {
    ctrl_c.catch();
    let stop = Notify::new();
    let mut call = pin!(client.call_until(words.to_vec(), stop.notified()));
    if let Some(result) = ctrl_c.unless_pressed(&mut call).await {
        return Ok(Ending::Answered(result?));
    }
    stop.notify_one();
    let result = ctrl_c.unless_pressed(timeout(WITHDRAW_TIMEOUT, call)).await;
    Ok(Ending::Interrupted(result.and_then(|result| result.ok()?.ok())))
}

/// Sends a LOCK with WAIT.
pub(crate) async fn lock(
    client: &Client,
    screen: &Screen,
    ctrl_c: &mut CtrlC,
    words: &[Bytes],
) -> Result<Reply, CliError> {
    let text = match send(client, ctrl_c, words).await? {
        Ending::Answered(reply) => return Ok(reply),
        Ending::Interrupted(Some(Reply::Nil)) => "interrupted; the lock was not granted",
        // The owner may have held the lock before, so it is not released here.
        Ending::Interrupted(Some(token)) => {
            screen.note("the lock was granted before the wait was cancelled; UNLOCK releases it");
            return Ok(token);
        }
        Ending::Interrupted(None) => {
            "interrupted, but the cluster has not confirmed it; the lock may still be granted: see LOCKINFO"
        }
    };
    Err(CliError::new(INTERRUPTED, text))
}

/// Sends a FETCH with BLOCK, for a connection that outlives Ctrl-C.
pub(crate) async fn fetch(client: &Client, ctrl_c: &mut CtrlC, words: &[Bytes]) -> Result<Reply, CliError> {
    match send(client, ctrl_c, words).await? {
        // The client gives back messages that arrive later.
        Ending::Interrupted(None | Some(Reply::Nil)) => {
            Err(CliError::new(INTERRUPTED, "interrupted; no message was fetched"))
        }
        Ending::Answered(reply) | Ending::Interrupted(Some(reply)) => Ok(reply),
    }
}
