//! LOCK with WAIT and FETCH with BLOCK, which Ctrl-C may end.
//!
//! Invariant: after Ctrl-C, no request waits in the cluster. Otherwise it would get a lock or
//! messages later, and the user would not know. The protocol has no command that cancels a request.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Client, Code};
use quorate_protocol::command::{Command, parse};
use quorate_protocol::reply::Reply;
use tokio::time::{sleep, timeout};

use crate::ctrl_c::CtrlC;
use crate::error::{CliError, INTERRUPTED};
use crate::output::Screen;

/// Time limit to end the wait of a LOCK. It is longer than an election.
pub(crate) const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest BLOCK that the prompt sends, and so the longest delay of Ctrl-C.
const FETCH_STEP_MS: u64 = 500;

/// Sends a LOCK with WAIT.
pub(crate) async fn lock(
    client: &Client,
    screen: &Screen,
    ctrl_c: &mut CtrlC,
    words: &[Bytes],
) -> Result<Reply, CliError> {
    ctrl_c.catch();
    if let Some(result) = ctrl_c.unless_pressed(client.call(words.to_vec())).await {
        return Ok(result?);
    }
    // A second request of the same owner replaces the first one.
    let replace = timeout(WITHDRAW_TIMEOUT, client.call(with_wait(words, "WAIT", 1)));
    let text = match ctrl_c.unless_pressed(replace).await {
        Some(Ok(Ok(Reply::Nil))) => "interrupted; the lock was not granted",
        Some(Ok(Err(error))) if error.code() == Some(Code::Deadlock) => {
            "interrupted; the lock was not granted"
        }
        // The owner may have held the lock before, so it is not released here.
        Some(Ok(Ok(token))) => {
            screen.note("the lock was granted before the wait could end; UNLOCK releases it");
            return Ok(token);
        }
        _ => "interrupted, but the cluster has not confirmed it; the lock may still be granted: see LOCKINFO",
    };
    Err(CliError::new(INTERRUPTED, text))
}

/// Sends a FETCH with BLOCK as a series of short ones, for a connection that outlives Ctrl-C.
pub(crate) async fn fetch(
    client: &Client,
    ctrl_c: &mut CtrlC,
    words: &[Bytes],
    block_ms: u64,
) -> Result<Reply, CliError> {
    let mut deadline = pin!(sleep(Duration::from_millis(block_ms)));
    // Equal steps add up to the whole time.
    let step = with_wait(words, "BLOCK", block_ms.div_ceil(block_ms.div_ceil(FETCH_STEP_MS)));
    loop {
        let mut call = pin!(client.call(step.clone()));
        let reply = match ctrl_c.unless_pressed(&mut call).await {
            Some(result) => result?,
            None => ctrl_c.run(call).await?,
        };
        if reply != Reply::Nil {
            return Ok(reply);
        }
        if ctrl_c.was_pressed() {
            return Err(CliError::new(INTERRUPTED, "interrupted; no message was fetched"));
        }
        tokio::select! {
            biased;
            () = &mut deadline => return Ok(reply),
            () = std::future::ready(()) => {}
        }
    }
}

/// Changes the time after `option`. The parser decides which word that is, because a name may be
/// equal to the option.
fn with_wait(words: &[Bytes], option: &str, ms: u64) -> Vec<Bytes> {
    let places = (1..words.len()).filter(|&at| words[at - 1].eq_ignore_ascii_case(option.as_bytes()));
    let mut changed =
        places.rev().map(|at| [&words[..at], &[ms.to_string().into()], &words[at + 1..]].concat());
    let has_wait =
        |words: &Vec<Bytes>| matches!(parse(words), Ok(Command::Op(op)) if op.reply_delay_ms() == ms);
    changed.find(has_wait).unwrap_or_else(|| words.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_of_a_request_changes() {
        let words = |line: &'static str| line.split(' ').map(Bytes::from).collect::<Vec<_>>();
        for (line, changed) in [
            ("lock a wait 900 shared", "lock a wait 1 shared"),
            ("LOCK wait WAIT 900 OWNER wait TTL 5", "LOCK wait WAIT 1 OWNER wait TTL 5"),
        ] {
            assert_eq!(with_wait(&words(line), "WAIT", 1), words(changed));
        }
    }
}
