//! The calls that only Linux has.

use std::fs::{File, OpenOptions};
use std::io;
use std::mem::offset_of;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use nix::libc;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::net::sockopt;
use rustix::time::ClockId;
use tokio::net::TcpStream;

/// The clock of leases. Unlike CLOCK_MONOTONIC, it continues while the machine sleeps.
pub(crate) const LEASE_CLOCK: ClockId = ClockId::Boottime;

/// Opens an existing file for writes that bypass the page cache, with these further flags. Returns
/// `None` if its file system cannot do that.
pub(crate) fn open_uncached(path: &Path, flags: OFlags) -> Option<File> {
    let flags = (OFlags::DIRECT | flags).bits().cast_signed();
    OpenOptions::new().write(true).custom_flags(flags).open(path).ok()
}

/// Gives an empty file this many bytes on the disk, without writing them.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?)
}

/// Returns true if it is certain that nobody else has this file open or mapped, in any process.
/// Only then does the kernel grant a write lease; see "Leases" in fcntl(2).
#[allow(unsafe_code, reason = "neither nix nor rustix has leases")]
pub(crate) fn is_only_user(file: &File) -> bool {
    /// libc lacks this number for glibc. Only PA-RISC has another one.
    const F_SETSIG: libc::c_int = 10;
    // SAFETY: the descriptor is open, and these commands take an integer.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == 0;
    // An open of the file during the lease causes a signal. SIGIO would end this process,
    // whereas SIGURG is ignored.
    set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

/// Returns the text of a file below `/proc`, or an empty text if it cannot be read.
pub(crate) fn read_proc(name: &str) -> String {
    let bytes = std::fs::read(Path::new("/proc").join(name)).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Makes the kernel give the process only small pages from now on. This overrides both the system's
/// setting `always` and the `madvise` of the allocator; see `PR_SET_THP_DISABLE` in prctl(2).
pub(crate) fn avoid_huge_pages() {
    // If this fails, the process only needs more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Returns the address of a Unix socket that has no file.
pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Makes TCP end a connection whose data or probes are not acknowledged for this time. 0 removes
/// the limit.
pub(crate) fn limit_silence(stream: &TcpStream, time_ms: u32) -> io::Result<()> {
    Ok(sockopt::set_tcp_user_timeout(stream, time_ms)?)
}

/// Makes a socket accept no more data while this much is unsent.
pub(crate) fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}

/// Returns true if the other machine has acknowledged nothing for this time, although a packet
/// awaits that. The packet contained either data, or the question whether a full buffer has space
/// again.
pub(crate) fn is_silent(stream: &TcpStream, time: Duration) -> io::Result<bool> {
    let info = getsockopt(stream, TcpInfo)?;
    // While messages are sent all the time, some of them are always unacknowledged.
    let is_recent = u128::from(info.last_ack_received_ms) < time.as_millis();
    let awaits_data_ack = info.unacked > 0 && info.last_ack_received_ms > info.last_data_sent_ms;
    Ok(!is_recent && (awaits_data_ack || info.probes > 0))
}

nix::getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, TcpState, GetStruct<TcpState>);

/// The socket option `TCP_INFO`, which returns the state of a TCP connection; see tcp(7).
#[derive(Debug, Clone, Copy)]
struct TcpInfo;

/// The first fields of `struct tcp_info`, which every version of Linux fills.
///
/// The struct grows with the kernel, and the kernel copies at most the bytes that it has. nix
/// panics if it gets fewer than it asked for, so `libc::tcp_info` works only on the newest kernels.
#[repr(C)]
struct TcpState {
    _states: [u8; 3],
    probes: u8,
    _options_and_sizes: [u32; 5],
    unacked: u32,
    _losses: [u32; 4],
    last_data_sent_ms: u32,
    _other_times: [u32; 2],
    last_ack_received_ms: u32,
}

const _: () = assert!(
    offset_of!(TcpState, probes) == offset_of!(libc::tcp_info, tcpi_probes)
        && offset_of!(TcpState, unacked) == offset_of!(libc::tcp_info, tcpi_unacked)
        && offset_of!(TcpState, last_data_sent_ms) == offset_of!(libc::tcp_info, tcpi_last_data_sent)
        && offset_of!(TcpState, last_ack_received_ms) == offset_of!(libc::tcp_info, tcpi_last_ack_recv)
);
