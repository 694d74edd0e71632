//! Tests a backup from a node that refuses to send its snapshot, or replaces it.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread;

use bytes::BytesMut;
use quorate_harness::{Cluster, RunOutput, Scratch, cli, run};
use quorate_protocol::frame::{Frame, decode};
use quorate_protocol::reply::{Code, Reply};

use super::restore_node;

/// Passes a connection to the node, and replaces the first pieces of snapshots by `refusal`.
fn relay(mut client: TcpStream, node: SocketAddr, refusal: &Reply, mut refusals: usize) -> io::Result<()> {
    let mut node = TcpStream::connect(node)?;
    let (mut from, mut to) = (client.try_clone()?, node.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to));
    let (mut input, mut buffer) = (BytesMut::new(), [0; 4096]);
    while let length @ 1.. = node.read(&mut buffer)? {
        input.extend_from_slice(&buffer[..length]);
        while let Some(mut frame) = decode(&mut input).expect("the node sends valid frames") {
            if let Frame::Reply { reply, .. } = &mut frame
                && matches!(reply, Reply::Bulk(bytes) if !bytes.starts_with(b"# Server"))
                && refusals > 0
            {
                *reply = refusal.clone();
                refusals -= 1;
            }
            let mut output = Vec::new();
            frame.encode(&mut output);
            client.write_all(&output)?;
        }
    }
    Ok(())
}

fn save_with_refusals(refusal: Reply, refusals: usize, file: &Path) -> RunOutput {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let cluster = Cluster::start(1);
    let node = cluster.address(1);
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let refusal = refusal.clone();
            thread::spawn(move || relay(client, node, &refusal, refusals));
        }
    });
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    run(Command::new(cli()).args(["--server", &address, "snapshot", "save"]).arg(file), "")
}

#[test]
fn a_save_waits_for_a_busy_node_but_not_for_ever() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let busy = Reply::error(Code::Busy, "too many readers");
    let output = save_with_refusals(busy.clone(), usize::MAX, &file);
    assert!(output.code != Some(0) && output.err.contains("too many readers"), "{output:?}");
    assert_eq!(scratch.path().read_dir().expect("a directory").count(), 0);

    let output = save_with_refusals(busy, 3, &file);
    assert_eq!(output.code, Some(0), "{output:?}");
    restore_node(&file, &Cluster::plan(1), 1);
}

#[test]
fn a_save_begins_again_after_a_replaced_snapshot_and_says_why_it_gives_up() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let output = save_with_refusals(Reply::Nil, usize::MAX, &file);
    assert!(output.code == Some(69) && output.err.contains("free some disk space"), "{output:?}");
    assert_eq!(scratch.path().read_dir().expect("a directory").count(), 0);

    let output = save_with_refusals(Reply::Nil, 3, &file);
    assert_eq!(output.code, Some(0), "{output:?}");
    restore_node(&file, &Cluster::plan(1), 1);
}
