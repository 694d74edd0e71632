//! Lets the clients of the load generator share a few connections of a client library.

use std::sync::Arc;

use tokio::sync::OnceCell;

/// The clients of a library that the clients of the load generator share.
#[derive(Debug, Clone)]
pub(super) struct SharedClients<C>(Arc<[OnceCell<C>]>);

impl<C: Clone> SharedClients<C> {
    pub(super) fn new(connections: usize) -> Self {
        Self((0..connections.max(1)).map(|_| OnceCell::new()).collect())
    }

    pub(super) fn connections(&self) -> usize {
        self.0.len()
    }

    /// Returns the library's client for client number `client` of the load generator. Connects it
    /// at its first use; the connections are spread over the servers.
    pub(super) async fn get<E, F: Future<Output = Result<C, E>>>(
        &self,
        servers: &[String],
        client: usize,
        connect: impl FnOnce(String) -> F,
    ) -> Result<C, E> {
        let number = client % self.0.len();
        let server = servers[number % servers.len()].clone();
        self.0[number].get_or_try_init(|| connect(server)).await.cloned()
    }
}
