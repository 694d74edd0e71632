//! Ends a request that waits in the cluster when its caller no longer wants it.
//!
//! Invariant: the reply to such a request is always read, also after its future was dropped. Only
//! the reply says whether there are messages or a turn to give back.

use std::pin::{Pin, pin};

use quorate_protocol::command::{Command, parse};
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::client::Client;
use crate::error::Error;
use crate::keys::versioned;
use crate::queues::messages;
use crate::transport::Request;

/// Identifies the INDOUBT of a LOCK whose owner has asked again, which has no code of its own.
const REPLACED_TEXT: &str = "a newer LOCK of the same owner";

/// Work that must run to its end. If this value is dropped earlier, `abandoned` is cancelled, and
/// the work goes on in the background.
struct RunToEnd<'a, F: Future + Send + 'static> {
    client: &'a Client,
    work: Option<Pin<Box<F>>>,
    abandoned: CancellationToken,
    /// `None` if a shutdown need not wait for the work.
    clean_up: Option<TaskTrackerToken>,
}

impl<F: Future + Send + 'static> Drop for RunToEnd<'_, F> {
    fn drop(&mut self) {
        let Some(work) = self.work.take() else { return };
        self.abandoned.cancel();
        let clean_up = self.clean_up.take();
        self.client.transport().spawn(async move {
            drop(work.await);
            drop(clean_up);
        });
    }
}

impl Client {
    /// Runs `work`. If this future is dropped, the token of `work` is cancelled, and it goes on in
    /// the background.
    pub(crate) async fn run_to_end<F: Future + Send + 'static>(
        &self,
        delays_shutdown: bool,
        work: impl FnOnce(Self, CancellationToken) -> F,
    ) -> F::Output {
        let abandoned = CancellationToken::new();
        let clean_up = delays_shutdown.then(|| self.transport().announce_clean_up());
        let work = Box::pin(work(self.clone(), abandoned.clone()));
        let mut run = RunToEnd { client: self, work: None, abandoned, clean_up };
        let output = run.work.insert(work).await;
        run.work = None;
        output
    }

    /// Sends a LOCK, a FETCH or a waiting read. Its wait ends when `stop` completes, when the
    /// future is dropped, or when the client shuts down.
    pub(crate) async fn send_until(&self, request: Request, stop: impl Future) -> Result<Reply, Error> {
        // A read ends with the connection.
        let delays_shutdown = !request.is_read();
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let request = Request { cancel: Some(cancel.clone()), ..request };
        let mut reply = pin!(self.run_to_end(delays_shutdown, |client, abandoned| async move {
            let reply = client.send_cancellable(&request).await?;
            if abandoned.is_cancelled() {
                // After an error, the lease or the time to fill ends by itself.
                client.give_back(&request, reply.clone()).await?;
            }
            Ok(reply)
        }));
        let without_effect = tokio::select! {
            biased;
            reply = &mut reply => return reply,
            () = self.transport().shutting_down() => Err(Error::Closed),
            _ = stop => Ok(Reply::Nil),
        };
        cancel.cancel();
        reply.await.and_then(|reply| if reply == Reply::Nil { without_effect } else { Ok(reply) })
    }

    async fn send_cancellable(&self, request: &Request) -> Result<Reply, Error> {
        match self.transport().send(request.clone()).await {
            // The wait now belongs to the newer request.
            Err(Error::InDoubt(why)) if why.starts_with(REPLACED_TEXT) => Err(Error::InDoubt(why)),
            Err(Error::Lost(_) | Error::InDoubt(_))
                if request.is_cancelled() && request.is_waiting_lock() =>
            {
                self.replace_wait(request).await
            }
            result => result,
        }
    }

    /// Ends the wait of a LOCK that CANCEL cannot reach, because it was sent on an earlier
    /// connection. A newer request of the same owner replaces it, and returns the token if the lock
    /// was granted meanwhile.
    pub(crate) async fn replace_wait(&self, lock: &Request) -> Result<Reply, Error> {
        match self.transport().send(Request { cancel: None, ..lock.with_wait_ms(1) }).await {
            Err(error) if error.code() == Some(Code::Deadlock) => Ok(Reply::Nil),
            result => result,
        }
    }

    /// A lock is left to its `Claim`. That of `Client::call` stays, because its owner may have held
    /// it before.
    async fn give_back(&self, request: &Request, reply: Reply) -> Result<(), Error> {
        match parse(&request.words()) {
            Ok(Command::Op(Op::Fetch(fetch))) => {
                self.release_all(messages(&fetch.topic, fetch.group.as_ref(), reply)?).await
            }
            Ok(Command::Op(Op::FillV(fill) | Op::FillWithTicket(fill))) => {
                let (_, _, lead) = versioned(reply)?;
                if lead > 0 {
                    self.pass_turn(fill.key, false);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
