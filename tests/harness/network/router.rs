//! The thread that moves packets between the devices of the hosts.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, ppoll};
use parking_lot::{Mutex, MutexGuard};

use crate::host::{CLIENT_PACKET_BYTES, receiver};
use crate::link::Direction;

/// After so many packets of one device or direction, the others have their turn.
const BATCH_PACKETS: usize = 64;

/// By sender, and then by receiver.
type Directions = [Vec<Mutex<Direction>>];

#[derive(Debug)]
pub(crate) struct Router {
    directions: Arc<Directions>,
    /// The thread ends when this is closed.
    _running: PipeWriter,
}

impl Router {
    pub(crate) fn start(devices: Vec<File>) -> io::Result<Self> {
        let row = |_| devices.iter().map(|_| Mutex::new(Direction::new(now()))).collect();
        let directions: Arc<Directions> = devices.iter().map(row).collect();
        let (end, running) = io::pipe()?;
        let shared = Arc::clone(&directions);
        std::thread::Builder::new().name("router".into()).spawn(move || run(&devices, &shared, &end))?;
        Ok(Self { directions, _running: running })
    }

    pub(crate) fn direction(&self, from: usize, to: usize) -> MutexGuard<'_, Direction> {
        self.directions[from][to].lock()
    }
}

#[allow(clippy::disallowed_methods, reason = "the router is no part of a node")]
fn now() -> Instant {
    Instant::now()
}

fn run(devices: &[File], directions: &Directions, end: &PipeReader) {
    // A real network does not pause when its hosts are busy. This changes only the calling thread.
    let _ = rustix::process::setpriority_process(None, -15);
    let files = devices.iter().map(File::as_fd).chain([end.as_fd()]);
    let mut polled: Vec<_> = files.map(|file| PollFd::new(file, PollFlags::POLLIN)).collect();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut buffer = vec![0; CLIENT_PACKET_BYTES];
    while polled[devices.len()].any() == Some(false) {
        for from in (0..devices.len()).filter(|from| polled[*from].any() == Some(true)) {
            for _ in 0..BATCH_PACKETS {
                let Ok(length) = (&devices[from]).read(&mut buffer) else { break };
                let packet = &buffer[..length];
                if let Some(direction) = receiver(packet).and_then(|to| directions[from].get(to)) {
                    direction.lock().send(packet, now(), &mut rng);
                }
            }
        }
        let timeout = deliver(devices, directions).map(|next| next.saturating_duration_since(now()).into());
        // If a signal interrupts the wait, the next turn only comes early.
        let _ = ppoll(&mut polled, timeout, None);
    }
}

/// Gives the hosts the packets that have arrived. Returns the time of the next arrival.
fn deliver(devices: &[File], directions: &Directions) -> Option<Instant> {
    let now = now();
    let all = directions.iter().flat_map(|row| row.iter().zip(devices));
    all.filter_map(|(direction, mut device)| {
        let mut direction = direction.lock();
        for packet in std::iter::from_fn(|| direction.take_arrived(now)).take(BATCH_PACKETS) {
            // A packet that the kernel refuses is lost.
            let _ = device.write(&packet);
        }
        direction.next_arrival()
    })
    .min()
}
