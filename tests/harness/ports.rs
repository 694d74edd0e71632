//! Finds free ports on this machine.

use std::collections::VecDeque;
use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::wait::poll;

/// Under `cargo test`, one process runs all tests, and must not run out of file descriptors.
const RESERVATIONS_MAX: usize = 256;

/// Returns ports that are free now. They lie below the range from which the system takes ports for
/// outgoing connections, so a node finds its port free again after a restart.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_ports<const N: usize>() -> [u16; N] {
    [(); N].map(|()| poll("a free port", || next_ports(1).first().copied()))
}

/// Tries `n` adjacent ports, and returns them if all of them are free. Otherwise returns an empty
/// list. Each call tries other ports, so the caller can try again.
#[must_use]
pub fn next_ports(n: u16) -> Vec<u16> {
    const FIRST: u32 = 10_240;
    const LAST: u32 = 32_000;
    static STEPS: AtomicU32 = AtomicU32::new(0);
    // Concurrent test processes begin at different ports, so that they rarely try the same port.
    let start = std::process::id().wrapping_mul(613);
    let step = start.wrapping_add(STEPS.fetch_add(u32::from(n), Ordering::Relaxed));
    let first = FIRST + step % (LAST - FIRST);
    let row = (first..first + u32::from(n)).map(|port| u16::try_from(port).expect("ports are below 65536"));
    row.map(|port| reserve(port).then_some(port)).collect::<Option<Vec<_>>>().unwrap_or_default()
}

/// Holds the UDP port of the same number, which keeps other test processes away from a free port,
/// also while its node is down. The tests of the libraries do the same.
fn reserve(port: u16) -> bool {
    static RESERVATIONS: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    let Ok(reservation) = UdpSocket::bind(("127.0.0.1", port)) else { return false };
    let mut reservations = RESERVATIONS.lock().unwrap_or_else(PoisonError::into_inner);
    if reservations.len() == RESERVATIONS_MAX {
        reservations.pop_front();
    }
    reservations.push_back(reservation);
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}
