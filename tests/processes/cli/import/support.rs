//! What the tests of the import share.

use std::io::{BufReader, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use quorate_harness::external_programs::RedisServer;
use quorate_harness::releases::{NEWEST, wait_for_level};
use quorate_harness::resp::{RespClient, Value, encode, read_value};
use quorate_harness::{Cluster, RunOutput, quorate_command, run};

/// Starts a source. Returns it with a client and its URL.
pub(super) fn redis(flags: &str) -> Option<(RedisServer, RespClient, String)> {
    let server = RedisServer::start_with(&flags.split_whitespace().collect::<Vec<_>>())?;
    let (client, url) = (RespClient::new(server.address), format!("redis://{}", server.address));
    Some((server, client, url))
}

pub(super) fn start(mut cluster: Cluster) -> Cluster {
    cluster.spawn_all();
    (1..=cluster.size()).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    cluster
}

/// Sends commands that semicolons separate. Returns the last reply.
#[track_caller]
pub(super) fn ask(client: &mut RespClient, commands: &str) -> String {
    let replies = client.pipeline(commands.split(';').map(str::split_whitespace));
    assert!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
    replies.last().map(Value::text).unwrap_or_default()
}

pub(super) fn fill(client: &mut RespClient, keys: usize, value_bytes: usize) {
    client.pipeline((0..keys).map(|n| ["SET".to_owned(), format!("key{n}"), format!("{n:0value_bytes$}")]));
}

pub(super) fn import(cluster: &Cluster, url: &str, flags: &str) -> Command {
    let mut command = quorate_command(cluster, 1, &["import", url]);
    command.args(flags.split_whitespace());
    command
}

/// Checks the exit code, and that the output or the error contains a text.
#[track_caller]
pub(super) fn ends(command: &mut Command, code: i32, text: &str) -> RunOutput {
    let output = run(command, "");
    let all = format!("\n{}{}", output.out, output.err);
    assert!(
        output.code == Some(code) && all.contains(text) && !all.contains("hunter2"),
        "{text}: {output:?}"
    );
    output
}

pub(super) enum Step {
    Pass,
    /// The source gets this script instead of the command.
    Eval(&'static str),
    Stall,
    Close,
}

/// Runs `work` with a URL that passes one connection to the source. `step` sees each command first.
pub(super) fn through_proxy(
    source: SocketAddr,
    mut step: impl FnMut(&str) -> Step,
    work: impl FnOnce(&str) + Send,
) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let result = scope.spawn(move || work(&format!("redis://{address}"))).join();
            // Ends the wait below if `work` has not connected.
            let _ = TcpStream::connect(address);
            result.expect("the import ends as expected");
        });
        let (client, _) = listener.accept().expect("a connection");
        let mut server = TcpStream::connect(source).expect("the source listens");
        let [mut from, mut to] = [&server, &client].map(|socket| socket.try_clone().expect("a socket"));
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        let mut input = BufReader::new(&client);
        while let Some(command) = read_value(&mut input) {
            let bytes = match step(&command.text()) {
                Step::Pass => encode(command.elements().iter().map(Value::text)),
                Step::Eval(script) => encode(["EVAL", script, "0"]),
                Step::Stall => continue,
                Step::Close => break,
            };
            server.write_all(&bytes).expect("the source reads");
        }
        let _ = (client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both));
    });
}
