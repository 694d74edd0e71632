//! Two ways to poll futures that tokio lacks.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tokio::task::coop::unconstrained;

/// Runs the futures at once. Returns the first error, and then drops the others.
pub(crate) async fn try_join_all<E>(futures: Vec<impl Future<Output = Result<(), E>>>) -> Result<(), E> {
    let mut running: Vec<_> = futures.into_iter().map(Box::pin).collect();
    poll_fn(|cx| {
        for mut future in std::mem::take(&mut running) {
            if future.as_mut().poll(cx)?.is_pending() {
                running.push(future);
            }
        }
        if running.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}

/// Polls a future once now, so that its request is sent before those that the caller causes next.
pub(crate) fn started<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    let first = pin!(unconstrained(&mut future)).poll(&mut Context::from_waker(Waker::noop()));
    async move {
        match first {
            Poll::Ready(output) => output,
            Poll::Pending => future.await,
        }
    }
}
