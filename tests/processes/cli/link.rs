//! A way to a node that a test can cut, while other clients still reach the node.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

pub(super) struct Link {
    pub(super) address: SocketAddr,
    /// While this is true, the first bytes on a connection end it.
    pub(super) is_cut: Arc<AtomicBool>,
}

impl Link {
    pub(super) fn to(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let link = Self { address: listener.local_addr().expect("an address"), is_cut: Arc::default() };
        let is_cut = Arc::clone(&link.is_cut);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(node) else { return };
                for ends in [[&client, &server], [&server, &client]] {
                    let (ends, is_cut) =
                        (ends.map(|end| end.try_clone().expect("a socket")), Arc::clone(&is_cut));
                    thread::spawn(move || pass_on(ends, &is_cut));
                }
            }
        });
        link
    }
}

fn pass_on([mut from, mut to]: [TcpStream; 2], is_cut: &AtomicBool) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if is_cut.load(Ordering::SeqCst) || to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
