//! Lets the clients of the load generator share a few connections of a client library.

use std::sync::Arc;

use tokio::sync::OnceCell;

/// The number of connections that the clients of each cluster share, as the tasks of eight programs
/// do. This is how the client libraries of Quorate, etcd and NATS work, and with a connection for
/// each of 64 clients, all of them are slower.
pub(super) const CONNECTIONS: usize = 8;

/// The clients of a library that the clients of the load generator share (`CONNECTIONS`).
#[derive(Debug, Clone)]
pub(super) struct SharedClients<C>(Arc<[OnceCell<C>; CONNECTIONS]>);

impl<C> Default for SharedClients<C> {
    fn default() -> Self {
        Self(Arc::new(std::array::from_fn(|_| OnceCell::new())))
    }
}

impl<C: Clone> SharedClients<C> {
    /// Returns the library's client for client number `client` of the load generator. Connects it
    /// at its first use; the connections are spread over the servers.
    pub(super) async fn get<E, F: Future<Output = Result<C, E>>>(
        &self,
        servers: &[String],
        client: usize,
        connect: impl FnOnce(String) -> F,
    ) -> Result<C, E> {
        let number = client % CONNECTIONS;
        let server = servers[number % servers.len()].clone();
        self.0[number].get_or_try_init(|| connect(server)).await.cloned()
    }
}
