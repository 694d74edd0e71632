//! The floors of a comparison: what the disk and the network cost without a database.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_security::{Secret, client_port_config};
use rustix::fs::OFlags;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::TlsAcceptor;

use crate::system_under_test::{Disconnected, KeyRequest, Outcome, Session, Target};

const PAGE_BYTES: usize = 4096;
const FILE_PAGES: usize = 1024;

/// Direct writes need an aligned buffer.
#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

static PAGE: Page = Page([1; PAGE_BYTES]);

/// A file whose blocks exist already, so that a sync writes no metadata. It is written as Quorate's
/// journal is. For one client only, because a write blocks its thread.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    file: Arc<File>,
    next_page: usize,
}

impl Disk {
    pub(super) fn create(path: &Path) -> Result<Self, String> {
        let create = |flags: OFlags| -> io::Result<File> {
            let mut options = File::options();
            let file =
                options.write(true).create(true).custom_flags(flags.bits().cast_signed()).open(path)?;
            (0..FILE_PAGES).try_for_each(|page| write_page(&file, page))?;
            Ok(file)
        };
        // Not every file system has direct writes.
        let file = create(OFlags::DIRECT | OFlags::DSYNC).or_else(|_| create(OFlags::DSYNC));
        let file = file.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        Ok(Self { file: Arc::new(file), next_page: 0 })
    }

    /// Writes and syncs the bytes as whole pages. At the end of the file, it starts again at the
    /// beginning. `buffer` only saves an allocation.
    pub(super) fn append(&mut self, bytes: &[u8], buffer: &mut Vec<u8>) -> io::Result<()> {
        let pages = bytes.len().div_ceil(PAGE_BYTES);
        buffer.resize((pages + 1) * PAGE_BYTES, 0);
        let start = buffer.as_ptr().align_offset(PAGE_BYTES);
        let aligned = &mut buffer[start..start + pages * PAGE_BYTES];
        aligned[..bytes.len()].copy_from_slice(bytes);
        if self.next_page + pages > FILE_PAGES {
            self.next_page = 0;
        }
        self.file.write_all_at(aligned, (self.next_page * PAGE_BYTES) as u64)?;
        self.next_page += pages;
        Ok(())
    }
}

fn write_page(file: &File, page: usize) -> io::Result<()> {
    file.write_all_at(&PAGE.0, (page * PAGE_BYTES) as u64)
}

impl Target for Disk {
    type Session = Self;

    async fn connect(&self, _: usize) -> Result<Self, Disconnected> {
        Ok(self.clone())
    }
}

impl Session for Disk {
    async fn access_keys(
        &mut self,
        requests: &[KeyRequest],
        _: &Bytes,
        mut done: impl FnMut(usize, Outcome),
    ) -> Result<(), Disconnected> {
        for index in 0..requests.len() {
            self.next_page = (self.next_page + 1) % FILE_PAGES;
            let synced = write_page(&self.file, self.next_page);
            done(
                index,
                synced.map_or_else(|error| Outcome::Refused(format!("DISK {error}")), |()| Outcome::Done),
            );
        }
        // The task that ends the intervals of the measurement shares this thread.
        tokio::task::yield_now().await;
        Ok(())
    }
}

/// A server that sends all bytes back until it is dropped. A request in RESP is also a valid reply,
/// so the client for redis can measure it.
pub(super) struct EchoServer {
    pub(super) address: String,
    _runtime: Runtime,
}

impl EchoServer {
    /// With a secret, the server uses TLS as the client port of a node does.
    pub(super) fn start(secret: Option<&Path>) -> Result<Self, String> {
        let config = secret.map(|path| client_port_config(&Secret::read(path)?, &[], None));
        let config = config.transpose().map_err(|error| error.to_string())?;
        let start = || -> io::Result<Self> {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build()?;
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
            let address = listener.local_addr()?.to_string();
            runtime.spawn(accept(listener, config.map(|config| Arc::new(config).into())));
            Ok(Self { address, _runtime: runtime })
        };
        start().map_err(|error| format!("cannot start the echo server: {error}"))
    }
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>) {
    while let Ok((socket, _)) = listener.accept().await {
        let tls = tls.clone();
        tokio::spawn(async move {
            socket.set_nodelay(true)?;
            match tls {
                Some(tls) => echo(tls.accept(socket).await?).await,
                None => echo(socket).await,
            }
        });
    }
}

async fn echo(stream: impl AsyncRead + AsyncWrite) -> io::Result<u64> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    tokio::io::copy(&mut reader, &mut writer).await
}
