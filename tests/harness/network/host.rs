//! Creates the namespace and the TUN device of a host.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;

use nix::libc;
use nix::sched::{CloneFlags, setns, unshare};

/// Packets between nodes have the size of Ethernet, because TCP widens its window by packets.
const NODE_PACKET_BYTES: usize = 1500;
/// Those of the clients are larger, which saves work in the router.
pub(crate) const CLIENT_PACKET_BYTES: usize = 16_000;

pub(crate) fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, host, 1)
}

/// Returns the host to which an IPv4 packet is addressed.
pub(crate) fn receiver(packet: &[u8]) -> Option<usize> {
    match (packet.first()? >> 4, packet.get(16..20)?) {
        (4, &[10, 0, host, 1]) => Some(host.into()),
        _ => None,
    }
}

pub(crate) fn current_namespace() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}

/// Moves the calling thread into a namespace.
pub(crate) fn enter(namespace: &File) -> io::Result<()> {
    Ok(setns(namespace, CloneFlags::CLONE_NEWNET)?)
}

/// Returns the namespace and the device of a new host.
pub(crate) fn create(host: u8) -> io::Result<(File, File)> {
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let device = open_device().map_err(|error| io::Error::other(format!("/dev/net/tun: {error}")))?;
        ip("link set lo up")?;
        ip(&format!("address add {} dev tun0", address(host)))?;
        // With a long queue, no packet is lost while the router waits for the processor.
        ip(&format!("link set tun0 mtu {CLIENT_PACKET_BYTES} txqueuelen 20000 up"))?;
        if host == 0 {
            ip("route add 10.0.0.0/16 dev tun0")?;
        } else {
            ip(&format!("route add 10.0.0.0/16 dev tun0 mtu {NODE_PACKET_BYTES}"))?;
            ip(&format!("route add {} dev tun0", address(0)))?;
        }
        Ok((current_namespace()?, device))
    });
    thread.join().expect("the thread does not panic")
}

/// Creates `tun0`, which exists until the file is closed.
#[allow(unsafe_code, reason = "neither nix nor rustix has this ioctl")]
fn open_device() -> io::Result<File> {
    let file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI).try_into().expect("the flags have 16 bits");
    // SAFETY: zeros are a valid `ifreq`, and TUNSETIFF reads and writes only this structure.
    nix::errno::Errno::result(unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_ifru.ifru_flags = flags;
        libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request)
    })?;
    Ok(file)
}

fn ip(line: &str) -> io::Result<()> {
    let reason = match Command::new("ip").args(line.split(' ')).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("ip {line}: {reason}")))
}
