//! `quorate` without a command: reads commands from a terminal, with a history and completion.

use std::process::ExitCode;

use quorate_protocol::command::TABLE;
use quorate_security::input;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{Config, Context, Editor, ExternalPrinter as _, Helper};
use tokio::runtime::Runtime;

use crate::connection::Cluster;
use crate::ctrl_c::CtrlC;
use crate::error::CliError;
use crate::output::Screen;
use crate::session::Session;

/// The maximum number of lines in the command history.
const HISTORY_LINES_MAX: usize = 1000;

type LineEditor = Editor<Verbs, DefaultHistory>;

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

/// Runs commands until the user leaves.
pub(crate) fn run(runtime: &Runtime, mut cluster: Cluster, screen: &Screen) -> Result<ExitCode, CliError> {
    let config = Config::builder()
        .max_history_size(HISTORY_LINES_MAX)
        .and_then(|config| config.history_ignore_space(true).history_ignore_dups(true));
    let mut editor = LineEditor::with_config(config.map_err(broken)?.build()).map_err(broken)?;
    editor.set_helper(Some(Verbs));
    let history = std::env::home_dir().map(|home| home.join(".quorate_history"));
    if let Some(path) = &history {
        // Loading fails at the first start, because the file does not exist yet.
        let _ = editor.load_history(path);
    }
    screen.note("HELP shows the main commands, HELP LOCK explains one; Tab completes names; Ctrl-D exits");
    // The printer keeps the line that the user is typing. Redirected output has no printer.
    let (mut pushes, mut printer) = (cluster.pushes(), editor.create_external_printer().ok());
    let print_pushes = move || {
        while let Some(push) = pushes.blocking_recv() {
            match &mut printer {
                Some(printer) => _ = printer.print(screen.message_line(push) + "\n"),
                None => screen.message(push),
            }
        }
    };
    std::thread::scope(|scope| {
        let printing = std::thread::Builder::new().spawn_scoped(scope, print_pushes);
        printing.map_err(|error| CliError::no_thread(&error))?;
        let mut session = Session::new(cluster, screen, true);
        let result = read_lines(runtime, &mut editor, &mut session, screen);
        if let Some(path) = &history
            && let Err(error) = editor.save_history(path)
        {
            screen.note(&format!("cannot save the history to {}: {error}", path.display()));
        }
        // The printer may wait for the editor.
        drop(editor);
        if let Err(error) = runtime.block_on(session.end()) {
            _ = screen.print_error(&error);
        }
        runtime.block_on(session.close());
        result.map(|()| ExitCode::SUCCESS)
    })
}

fn broken(error: ReadlineError) -> CliError {
    CliError::internal(format!("cannot use the terminal: {error}"))
}

fn read_lines(
    runtime: &Runtime,
    editor: &mut LineEditor,
    session: &mut Session<'_>,
    screen: &Screen,
) -> Result<(), CliError> {
    loop {
        // The editor replaces the handler of the signal while it reads, so this must come first.
        session.ctrl_c = CtrlC::default();
        runtime.block_on(async { session.ctrl_c.catch() });
        let text = match editor.readline(&session.prompt()) {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(broken(error)),
        };
        // Pasted text has several lines.
        for line in text.split(['\n', '\r']) {
            if ["quit", "exit"].contains(&line.trim().to_ascii_lowercase().as_str()) {
                return Ok(());
            }
            if !may_show_password(line) {
                // The history is in memory, so this cannot fail.
                let _ = editor.add_history_entry(line);
            }
            if let Err(error) = runtime.block_on(session.run_line(line.as_bytes())) {
                _ = screen.print_error(&error);
            }
            if session.ctrl_c.was_pressed() {
                break;
            }
        }
    }
}

/// Also recognizes lines that cannot be parsed, because a mistyped line has the right password.
fn may_show_password(line: &str) -> bool {
    let line = line.trim_start_matches('\u{feff}').to_ascii_uppercase();
    let words: Vec<&str> =
        line.split_whitespace().map(|word| word.trim_matches(|c: char| !c.is_alphabetic())).collect();
    let meant = words.first().and_then(|first| input::nearest(first, TABLE.iter().map(|spec| spec.name)));
    meant == Some("AUTH")
        || words.iter().any(|word| ["AUTH", "SETUSER"].contains(word))
        || words.first() == Some(&"ACL") && line.contains(['>', '<'])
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
}
