//! Opens the three ports of a node. A taken port is reported before the node loads its data.

use std::net::SocketAddr;
use std::path::Path;

use quorate_engine::journal::Meta;
use tokio::net::TcpListener;

use crate::config::Config;
use crate::os::sockets;

pub(super) struct Ports {
    /// `None` while the port refuses connections.
    client: Option<TcpListener>,
    pub(super) peer: TcpListener,
    pub(super) admin: TcpListener,
    pub(super) client_address: SocketAddr,
    peer_address: SocketAddr,
    admin_address: SocketAddr,
}

impl Ports {
    pub(super) async fn bind(config: &Config) -> Result<Self, String> {
        let client = bind(config.listen, "--listen")?;
        let peer = bind(config.peer_listen, "--peer-listen")?;
        let admin = bind(config.admin_listen, "--admin-listen")?;
        let address = |listener: &TcpListener| listener.local_addr().map_err(|error| error.to_string());
        let (client_address, peer_address, admin_address) =
            (address(&client)?, address(&peer)?, address(&admin)?);
        // A listening socket would hold clients until the load has ended. One that is only bound
        // would not reserve the port: on Linux, SO_REUSEADDR lets another process take it.
        let client = if config.sentinel_fails_fast { None } else { Some(client) };
        Ok(Self { client, peer, admin, client_address, peer_address, admin_address })
    }

    /// Returns the client port, which listens from now on.
    pub(super) fn open_for_clients(&mut self) -> Result<TcpListener, String> {
        self.client.take().map_or_else(|| bind(self.client_address, "--listen"), Ok)
    }

    pub(super) fn log_start(&self, meta: &Meta, data: &Path) {
        tracing::info!(
            "node {} starts (boot {}): clients {}, peers {}, admin {}, data {}",
            meta.node.0,
            meta.boot.0,
            self.client_address,
            self.peer_address,
            self.admin_address,
            data.display(),
        );
    }
}

fn bind(address: SocketAddr, flag: &str) -> Result<TcpListener, String> {
    sockets::listen(address).map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            format!(
                "port {} is taken by another process; stop that process, or choose another port with {flag}",
                address.port()
            )
        }
        _ => format!("cannot listen on {address}: {error}; choose another address with {flag}"),
    })
}
