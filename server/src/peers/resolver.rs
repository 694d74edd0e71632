//! Opens TCP connections to other nodes, whose addresses may be host names.
//!
//! A name service can be slow or down while the nodes are fine. So only the first connection to a
//! name waits for its look-up. Later ones use the last addresses, and start a new look-up for the
//! next attempt.
//!
//! Invariant: at most one look-up of a name runs at a time.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::limits::NODES_MAX;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

/// Time limit for connecting to one IP address. If a node is unreachable, TCP repeats its first
/// packet after one second, and doubles this delay every time. A new attempt after one second
/// avoids the longer delays. So a node that becomes reachable is connected soon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Above this number of names, those without a running look-up are forgotten.
const NAMES_MAX: usize = 4 * NODES_MAX;

/// What is known about one name.
#[derive(Debug, Default)]
struct Lookup {
    /// The result of the last successful look-up.
    addresses: Vec<SocketAddr>,
    /// The reason why the last look-up has failed.
    error: String,
    is_running: bool,
}

/// The IP addresses of host names.
#[derive(Debug, Default)]
pub(super) struct Resolver {
    names: Mutex<BTreeMap<String, watch::Sender<Lookup>>>,
}

impl Resolver {
    /// Connects to `HOST:PORT`. Tries each IP address of the host, with its own time limit.
    pub(super) async fn connect(&self, address: &str) -> Result<TcpStream, String> {
        let mut why = String::new();
        for address in self.resolve(address).await? {
            match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => "no response".clone_into(&mut why),
            }
        }
        Err(why)
    }

    /// Waits for a new look-up of a name, so that `connect` does not use an earlier result.
    pub(super) async fn look_up(&self, name: &str) {
        if name.parse::<SocketAddr>().is_err() {
            // An error would mean that the name was forgotten. `connect` then looks it up itself.
            let _ = self.refresh(name).wait_for(|lookup| !lookup.is_running).await;
        }
    }

    async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, String> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut lookup = self.refresh(name);
        let lookup = lookup.wait_for(|lookup| !lookup.addresses.is_empty() || !lookup.is_running).await;
        let lookup = lookup.map_err(|error| error.to_string())?;
        if lookup.addresses.is_empty() { Err(lookup.error.clone()) } else { Ok(lookup.addresses.clone()) }
    }

    /// Starts a look-up of the name, unless one is running.
    fn refresh(&self, name: &str) -> watch::Receiver<Lookup> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.retain(|other, lookup| other == name || lookup.borrow().is_running);
        }
        let lookup = names.entry(name.to_owned()).or_default();
        if lookup.send_if_modified(|lookup| !std::mem::replace(&mut lookup.is_running, true)) {
            let (name, result) = (name.to_owned(), lookup.clone());
            // `tokio::net::lookup_host` would panic if the system refuses a thread.
            let started = std::thread::Builder::new().name("resolver".into()).spawn(move || {
                let addresses = name.to_socket_addrs().map(Iterator::collect);
                result.send_modify(|lookup| lookup.finish(addresses));
            });
            if let Err(error) = started {
                lookup.send_modify(|lookup| lookup.finish(Err(error)));
            }
        }
        lookup.subscribe()
    }
}

impl Lookup {
    fn finish(&mut self, result: std::io::Result<Vec<SocketAddr>>) {
        self.is_running = false;
        match result {
            Ok(addresses) if addresses.is_empty() => "the name has no address".clone_into(&mut self.error),
            Ok(addresses) => self.addresses = addresses,
            Err(error) => self.error = error.to_string(),
        }
    }
}
