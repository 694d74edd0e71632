//! Runs several futures at once within one tokio task.

use std::future::poll_fn;
use std::task::Poll;

/// Returns the first error, and then drops the other futures.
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
