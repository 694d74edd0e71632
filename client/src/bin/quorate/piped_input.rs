//! `quorate` without a command: reads commands from a file or a pipe.

use std::io::{self, BufRead as _};
use std::process::ExitCode;

use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use crate::connection::Cluster;
use crate::error::{CliError, INTERRUPTED};
use crate::output::Screen;
use crate::session::Session;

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
    let mut code = None;
    while let Some(Some(line)) = session.ctrl_c.unless_pressed(lines.recv()).await {
        let line = line.map_err(|error| CliError::usage(format!("cannot read standard input: {error}")))?;
        // PowerShell writes such files.
        if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
            return Err(CliError::usage("the input is in UTF-16; save it as UTF-8"));
        }
        if let Err(error) = session.run_line(&line).await {
            code = code.or(Some(screen.print_error(&error)));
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
    let read = move || io::stdin().lock().split(b'\n').all(|line| sender.blocking_send(line).is_ok());
    std::thread::Builder::new().spawn(read).map_err(|error| CliError::no_thread(&error))?;
    Ok(lines)
}
