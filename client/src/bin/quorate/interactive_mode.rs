//! `quorate` without a command: reads commands from a terminal or from standard input.
//!
//! All commands share one connection. So a lock without an owner is held until the input ends, and
//! later commands can acknowledge fetched messages.

use std::io::{BufRead as _, IsTerminal as _};
use std::process::ExitCode;

use bytes::{Bytes, BytesMut};
use quorate_protocol::command::TABLE;
use quorate_protocol::resp::RequestDecoder;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{Config, Context, Editor, Helper};
use tokio::runtime::Runtime;

use crate::connection::Cluster;
use crate::error::CliError;
use crate::output::Screen;
use crate::raw_command::send;

/// The maximum number of lines in the command history.
const HISTORY_LINES_MAX: usize = 1000;

/// Completes command names and shows their syntax.
struct Verbs;

impl Completer for Verbs {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Self::Candidate>)> {
        Ok((0, completions(&line[..at])))
    }
}

impl Hinter for Verbs {
    type Hint = String;

    fn hint(&self, line: &str, at: usize, _: &Context<'_>) -> Option<String> {
        if at < line.len() { None } else { hint(line) }
    }
}

impl Highlighter for Verbs {}
impl Validator for Verbs {}
impl Helper for Verbs {}

/// Returns the command names that begin with the typed text. After HELP, completes the name of the
/// command to explain.
fn completions(start: &str) -> Vec<String> {
    let (before, word) = match start.rsplit_once(' ') {
        Some((verb, word)) if verb.trim().eq_ignore_ascii_case("help") => ("HELP ", word),
        Some(_) => return Vec::new(),
        None => ("", start),
    };
    let word = word.to_ascii_uppercase();
    let fits = TABLE.iter().filter(|spec| spec.name.starts_with(&word));
    fits.map(|spec| format!("{before}{} ", spec.name)).collect()
}

/// Returns the syntax of a command's arguments, if the line contains only the command name and a
/// space.
fn hint(line: &str) -> Option<String> {
    let verb = line.strip_suffix(' ')?;
    let spec = TABLE.iter().find(|spec| spec.name.eq_ignore_ascii_case(verb))?;
    spec.syntax.strip_prefix(spec.name).map(|rest| rest.trim_start().to_owned())
}

/// Runs all commands of the input.
pub(crate) fn run(runtime: &Runtime, cluster: &mut Cluster, screen: &Screen) -> Result<ExitCode, CliError> {
    if std::io::stdin().is_terminal() {
        run_terminal(runtime, cluster, screen)
    } else {
        run_script(runtime, cluster, screen)
    }
}

/// Runs all lines of a file or pipe. Returns the exit code of the first command that failed.
fn run_script(runtime: &Runtime, cluster: &mut Cluster, screen: &Screen) -> Result<ExitCode, CliError> {
    let mut code = None;
    for line in std::io::stdin().lock().split(b'\n') {
        let line = line.map_err(|error| CliError::usage(format!("cannot read standard input: {error}")))?;
        if let Err(error) = run_line(runtime, cluster, screen, &line) {
            code = code.or(Some(screen.print_error(&error)));
        }
    }
    Ok(code.unwrap_or(ExitCode::SUCCESS))
}

fn run_terminal(runtime: &Runtime, cluster: &mut Cluster, screen: &Screen) -> Result<ExitCode, CliError> {
    let broken = |error: ReadlineError| CliError::internal(format!("cannot use the terminal: {error}"));
    let config = Config::builder()
        .max_history_size(HISTORY_LINES_MAX)
        .and_then(|config| config.history_ignore_space(true).history_ignore_dups(true));
    let config = config.map_err(broken)?.build();
    let mut editor: Editor<Verbs, DefaultHistory> = Editor::with_config(config).map_err(broken)?;
    editor.set_helper(Some(Verbs));
    let history = std::env::home_dir().map(|home| home.join(".quorate_history"));
    if let Some(path) = &history {
        // Loading fails at the first start, because the file does not exist yet.
        let _ = editor.load_history(path);
    }
    screen.note("HELP lists all commands, HELP LOCK explains one; Tab completes names; Ctrl-D exits");
    let result = loop {
        match editor.readline("quorate> ") {
            Ok(line) if ["quit", "exit"].contains(&line.trim().to_ascii_lowercase().as_str()) => break Ok(()),
            Ok(line) => {
                if !may_show_password(&line) {
                    // The history is in memory, so this cannot fail.
                    let _ = editor.add_history_entry(&line);
                }
                if let Err(error) = run_line(runtime, cluster, screen, line.as_bytes()) {
                    screen.print_error(&error);
                }
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break Ok(()),
            Err(error) => break Err(broken(error)),
        }
    };
    if let Some(path) = &history
        && let Err(error) = editor.save_history(path)
    {
        screen.note(&format!("cannot save the history to {}: {error}", path.display()));
    }
    result.map(|()| ExitCode::SUCCESS)
}

/// Also recognizes lines that cannot be parsed, because a mistyped line has the right password.
fn may_show_password(line: &str) -> bool {
    let line = line.to_ascii_uppercase();
    let words: Vec<&str> = line.split_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
    words.iter().any(|word| ["AUTH", "SETUSER"].contains(word))
        || words.first() == Some(&"ACL") && line.contains(['>', '<'])
}

fn run_line(runtime: &Runtime, cluster: &mut Cluster, screen: &Screen, line: &[u8]) -> Result<(), CliError> {
    let words = words(line)?;
    if words.is_empty() {
        return Ok(());
    }
    runtime.block_on(send(cluster, screen, words)).map(|_| ())
}

/// Splits a line into words. Quotes have the same meaning as in the inline text protocol.
fn words(line: &[u8]) -> Result<Vec<Bytes>, CliError> {
    let mut buffer = BytesMut::from(line);
    buffer.extend_from_slice(b"\n");
    let request = RequestDecoder::default().decode(&mut buffer);
    let request = request.map_err(|error| CliError::usage(format!("cannot parse the line: {error}")))?;
    Ok(request.map(|request| request.args).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_names_are_completed_and_their_syntax_is_shown() {
        assert_eq!(completions("unl"), ["UNLINK ", "UNLOCK "]);
        assert_eq!(completions("help PUR"), ["HELP PURGE "]);
        assert!(completions("GET k").is_empty());
        assert_eq!(hint("get ").as_deref(), Some("key"));
        assert_eq!(hint("get k "), None);
        assert_eq!(hint("get"), None);
    }

    #[test]
    fn lines_with_a_password_stay_out_of_the_history() {
        for line in ["auth p", "\"AUTH\" u 'p", "HELLO 3 Auth u p", "acl\tsetuser u #00", "acl setusr u >p"] {
            assert!(may_show_password(line), "{line}");
        }
        for line in ["GET author", "HELLO 3", "ACL WHOAMI", "SET k >v"] {
            assert!(!may_show_password(line), "{line}");
        }
    }

    #[test]
    fn lines_are_split_as_in_the_inline_protocol() {
        assert_eq!(words(b"set k 'a b'").expect("words"), ["set", "k", "a b"]);
        assert!(words(b"  ").expect("words").is_empty());
        assert!(words(b"set 'k").is_err());
    }
}
