//! Starts nodes, waits for states, and captures logs.

use std::io;
use std::panic::Location;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use quorate_client::Client;
use quorate_client::testing::TestNode;
use tracing::Level;
use tracing::subscriber::DefaultGuard;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn start() -> (TestNode, Client) {
    let node = TestNode::start();
    let client = node.client().await;
    (node, client)
}

/// Fails the test if the future hangs.
#[track_caller]
pub(crate) fn soon<T>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = Location::caller();
    let limited = tokio::time::timeout(TIMEOUT, Box::pin(future));
    async move { limited.await.unwrap_or_else(|_| panic!("the wait at {caller} has timed out")) }
}

#[track_caller]
pub(crate) fn wait_until(mut is_reached: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    soon(async move {
        while !is_reached().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
}

/// Polls `future` until `condition` completes, and then drops it.
pub(crate) async fn drop_when(future: impl Future, condition: impl Future) {
    tokio::select! {
        biased;
        _ = future => panic!("the future has ended by itself"),
        _ = condition => {}
    }
}

/// The events of this thread, with their spans. `#[tokio::test]` runs all tasks on one thread.
pub(crate) struct Logs {
    buffer: Buffer,
    _guard: DefaultGuard,
}

impl Logs {
    pub(crate) fn capture() -> Self {
        // Without a global subscriber, another test's thread can switch an event off for all.
        static GLOBAL: Once = Once::new();
        let builder = || tracing_subscriber::fmt().with_max_level(Level::DEBUG).with_ansi(false);
        GLOBAL.call_once(|| builder().with_writer(io::sink).init());
        let buffer = Buffer::default();
        let writer = buffer.clone();
        let subscriber = builder().with_writer(move || writer.clone()).finish();
        Self { buffer, _guard: tracing::subscriber::set_default(subscriber) }
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.buffer.0.lock().expect("no writer panics")).into_owned()
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, phrase: &str) -> impl Future<Output = ()> {
        wait_until(async move || self.text().contains(phrase))
    }
}

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no writer panics").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
