//! `quorate` without a command: reads commands from a file or a pipe.

use std::io::{self, BufRead, BufReader};
use std::process::ExitCode;

use encoding_rs_io::DecodeReaderBytesBuilder;
use quorate_protocol::limits::INLINE_MAX;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use crate::connection::Cluster;
use crate::error::{CliError, INTERRUPTED};
use crate::output::Screen;
use crate::session::{Session, words};

/// How many lines are read before their turn.
const READ_AHEAD_LINES: usize = 64;

/// Runs all lines. Returns the exit code of the first command that failed.
pub(crate) fn run(runtime: &Runtime, mut cluster: Cluster, screen: &Screen) -> Result<ExitCode, CliError> {
    let mut pushes = cluster.pushes();
    let lines = read_lines()?;
    let print_pushes = async {
        while let Some(push) = pushes.recv().await {
            screen.message(push);
        }
    };
    let run_session = async {
        let mut session = Session::new(cluster, screen, false);
        let result = run_lines(&mut session, lines, screen).await;
        session.close().await;
        result
    };
    runtime.block_on(async { tokio::join!(run_session, print_pushes).0 })
}

async fn run_lines(
    session: &mut Session<'_>,
    mut lines: mpsc::Receiver<io::Result<Vec<u8>>>,
    screen: &Screen,
) -> Result<ExitCode, CliError> {
    let (mut code, mut line_number) = (None, 0);
    while let Some(Some(line)) = session.ctrl_c.unless_pressed(lines.recv()).await {
        let line = line.map_err(|error| CliError::usage(format!("cannot read standard input: {error}")))?;
        line_number += 1;
        if let Err(error) = session.run_line(&line).await {
            code = code.or(Some(screen.print_error_in(&error, Some(line_number))));
        }
        if session.ctrl_c.was_pressed() {
            break;
        }
    }
    if session.ctrl_c.was_pressed() {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    if let Err(error) = session.end().await {
        code = code.or(Some(screen.print_error(&error)));
    }
    Ok(code.unwrap_or(ExitCode::SUCCESS))
}

/// Reads on another thread, so that pushes and Ctrl-C are handled while the input pauses.
fn read_lines() -> Result<mpsc::Receiver<io::Result<Vec<u8>>>, CliError> {
    let (sender, lines) = mpsc::channel(READ_AHEAD_LINES);
    // UTF-16 with a byte order mark is decoded. All other input stays as it is, because a value may
    // have any bytes.
    let input = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(io::stdin());
    let read = move || split_lines(BufReader::new(input)).all(|line| sender.blocking_send(line).is_ok());
    std::thread::Builder::new().spawn(read).map_err(|error| CliError::no_thread(&error))?;
    Ok(lines)
}

/// Splits at LF, CR LF and CR, and never waits for the byte after a line.
///
/// A CR within quotes is data, unless the line before has ended with a CR alone. Otherwise one
/// missing quote would join the lines of such a file.
fn split_lines(input: impl BufRead) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let (mut bytes, mut follows_cr) = (input.bytes(), false);
    std::iter::from_fn(move || {
        let mut line = Vec::new();
        for byte in &mut bytes {
            match byte {
                Ok(b'\n') if follows_cr && line.is_empty() => follows_cr = false,
                Ok(b'\r') if !follows_cr && (line.len() > INLINE_MAX || words(&line).is_err()) => {
                    line.push(b'\r')
                }
                Ok(end @ (b'\r' | b'\n')) => {
                    follows_cr = end == b'\r';
                    return Some(Ok(line));
                }
                Ok(byte) => line.push(byte),
                Err(error) => return Some(Err(error)),
            }
        }
        (!line.is_empty()).then_some(Ok(line))
    })
}
