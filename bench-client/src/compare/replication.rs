//! The floor of a replicated write: three processes without state, checksums or elections.
//!
//! The leader forwards the bytes of each request to two followers. Each process has an event loop,
//! and a journal thread that syncs all waiting bytes together (group commit). The leader replies OK
//! when two processes have synced the request.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use std::{io, thread};

use bytes::{Bytes, BytesMut};
use clap::Args;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{LocalSet, spawn_local};

use super::floor::Disk;
use crate::resp;
use crate::runtime::new_runtime;

const READ_BYTES: usize = 64 << 10;
const CONNECT_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub(crate) struct NodeOptions {
    journal: PathBuf,
    listen: SocketAddr,
    /// Only the leader has them
    #[arg(num_args = 2)]
    followers: Vec<SocketAddr>,
}

/// Runs one process until it is killed.
pub(crate) fn run(options: &NodeOptions) -> Result<(), String> {
    let journal = Journal::start(Disk::create(&options.journal)?);
    let serve = async {
        let listener = TcpListener::bind(options.listen).await?;
        if options.followers.is_empty() {
            follow(listener, journal).await
        } else {
            lead(listener, journal, &options.followers).await
        }
    };
    LocalSet::new().block_on(&new_runtime()?, serve).map_err(|error| format!("{}: {error}", options.listen))
}

struct Journal {
    input: UnboundedSender<Bytes>,
    /// The number of bytes in each commit.
    commits: UnboundedReceiver<io::Result<u64>>,
}

impl Journal {
    fn start(mut disk: Disk) -> Self {
        let (input, mut waiting) = unbounded_channel::<Bytes>();
        let (committed, commits) = unbounded_channel();
        thread::spawn(move || {
            let mut parts = Vec::new();
            let mut buffer = Vec::new();
            while waiting.blocking_recv_many(&mut parts, usize::MAX) > 0 {
                let bytes = parts.concat();
                parts.clear();
                let _ = committed.send(disk.append(&bytes, &mut buffer).map(|()| bytes.len() as u64));
            }
        });
        Self { input, commits }
    }
}

/// Syncs what the leader sends, and answers with the number of bytes in each commit.
async fn follow(listener: TcpListener, mut journal: Journal) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    // The start script also connects, to see whether the port is open.
    loop {
        let (mut leader, _) = listener.accept().await?;
        leader.set_nodelay(true)?;
        loop {
            tokio::select! {
                count = leader.read(&mut buffer) => match count? {
                    0 => break,
                    count => drop(journal.input.send(Bytes::copy_from_slice(&buffer[..count]))),
                },
                Some(bytes) = journal.commits.recv() => leader.write_u64(bytes?).await?,
            }
        }
    }
}

/// The leader's view of the stream of all requests.
#[derive(Default)]
struct Log {
    /// The own journal, and the followers.
    nodes: Vec<UnboundedSender<Bytes>>,
    appended_bytes: u64,
    synced_bytes: [u64; 3],
    /// For each request without a reply: where it ends in the stream, and its client.
    waiting: VecDeque<(u64, UnboundedSender<Bytes>)>,
}

impl Log {
    fn append(&mut self, bytes: &Bytes) {
        self.appended_bytes += bytes.len() as u64;
        for node in &self.nodes {
            let _ = node.send(bytes.clone());
        }
    }

    fn reply_when_synced(&mut self, client: UnboundedSender<Bytes>) {
        self.waiting.push_back((self.appended_bytes, client));
    }

    fn note_commit(&mut self, node: usize, bytes: u64) {
        self.synced_bytes[node] += bytes;
        while let Some((end, client)) = self.waiting.front()
            && self.synced_bytes.iter().filter(|synced| *synced >= end).count() >= 2
        {
            let _ = client.send(Bytes::from_static(b"+OK\r\n"));
            self.waiting.pop_front();
        }
    }
}

async fn lead(listener: TcpListener, mut journal: Journal, followers: &[SocketAddr]) -> io::Result<()> {
    let log = Rc::new(RefCell::new(Log { nodes: vec![journal.input], ..Log::default() }));
    for (node, address) in (1..3).zip(followers) {
        let follower = loop {
            match TcpStream::connect(address).await {
                Ok(follower) => break follower,
                Err(_) => tokio::time::sleep(CONNECT_PAUSE).await,
            }
        };
        let (reader, writer) = split(follower)?;
        log.borrow_mut().nodes.push(writer);
        let log = Rc::clone(&log);
        spawn_local(async move {
            let mut reader = BufReader::new(reader);
            while let Ok(bytes) = reader.read_u64().await {
                log.borrow_mut().note_commit(node, bytes);
            }
        });
    }
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(spawn_local(serve_client(accepted?.0, Rc::clone(&log)))),
            Some(bytes) = journal.commits.recv() => log.borrow_mut().note_commit(0, bytes?),
        }
    }
}

async fn serve_client(client: TcpStream, log: Rc<RefCell<Log>>) -> io::Result<()> {
    let (mut reader, writer) = split(client)?;
    let mut input = BytesMut::new();
    loop {
        input.reserve(READ_BYTES);
        let known = input.len();
        if reader.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
        let mut log = log.borrow_mut();
        log.append(&Bytes::copy_from_slice(&input[known..]));
        while resp::decode(&mut input).map_err(io::Error::other)?.is_some() {
            log.reply_when_synced(writer.clone());
        }
    }
}

/// Starts a task that writes to the socket, and returns the channel to this task.
fn split(socket: TcpStream) -> io::Result<(OwnedReadHalf, UnboundedSender<Bytes>)> {
    socket.set_nodelay(true)?;
    let (reader, writer) = socket.into_split();
    let (sender, waiting) = unbounded_channel();
    spawn_local(write_in_batches(writer, waiting));
    Ok((reader, sender))
}

async fn write_in_batches(
    mut writer: OwnedWriteHalf,
    mut waiting: UnboundedReceiver<Bytes>,
) -> io::Result<()> {
    let mut parts = Vec::new();
    while waiting.recv_many(&mut parts, usize::MAX).await > 0 {
        writer.write_all(&parts.concat()).await?;
        parts.clear();
    }
    Ok(())
}
