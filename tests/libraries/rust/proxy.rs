//! Stands between a client and its node, to count, hold back or cut their traffic.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_client::testing::TestNode;
use quorate_client::{Client, Connector};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Notify};

#[derive(Default)]
pub(crate) struct Proxy {
    /// Those that are open.
    pub(crate) connections: AtomicUsize,
    pub(crate) reply_bytes: AtomicUsize,
    /// No reply passes while a test holds this.
    pub(crate) replies: Mutex<()>,
    pub(crate) cut: Notify,
}

impl Proxy {
    pub(crate) async fn start(node: &TestNode) -> (Arc<Self>, Client) {
        let (proxy, address) = Self::listen(node).await;
        (proxy, Connector::new([address]).connect().await.expect("a client"))
    }

    /// Returns the proxy and its address.
    pub(crate) async fn listen(node: &TestNode) -> (Arc<Self>, String) {
        let target = node.url().split('/').nth(2).expect("an address").to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let proxy = Arc::new(Self::default());
        let shared = Arc::clone(&proxy);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).relay(client, target.clone()));
            }
        });
        (proxy, address)
    }

    async fn relay(self: Arc<Self>, client: TcpStream, target: String) -> io::Result<()> {
        let node = TcpStream::connect(target).await?;
        node.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_node, mut to_node) = node.into_split();
        let replies = async {
            let mut buffer = vec![0; 1 << 16];
            while let size @ 1.. = from_node.read(&mut buffer).await? {
                drop(self.replies.lock().await);
                self.reply_bytes.fetch_add(size, Ordering::Relaxed);
                to_client.write_all(&buffer[..size]).await?;
            }
            Ok(())
        };
        self.connections.fetch_add(1, Ordering::Relaxed);
        let result = tokio::select! {
            // A reply that was held back must not pass after the cut.
            biased;
            () = self.cut.notified() => Ok(()),
            result = replies => result,
            result = tokio::io::copy(&mut from_client, &mut to_node) => result.map(drop),
        };
        self.connections.fetch_sub(1, Ordering::Relaxed);
        result
    }
}
