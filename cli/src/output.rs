//! Prints results as text or as JSON.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::ExitCode;
use std::sync::OnceLock;

use quorate_inspection::readable_error;
use quorate_protocol::line;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{self, Dialect};
use rustix::process::getegid;
use serde_json::{Map, Value, json};
use unicode_width::UnicodeWidthStr as _;

use crate::arguments::Output;
use crate::error::CliError;

/// Prints results to standard output and errors to standard error, in the chosen format.
#[derive(Debug)]
pub(crate) struct Screen {
    output: Output,
    /// The first error of standard output.
    write_error: OnceLock<io::Error>,
}

impl Screen {
    pub(crate) fn new(output: Output) -> Self {
        Self { output, write_error: OnceLock::new() }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.output == Output::Json
    }

    /// Prints a reply.
    pub(crate) fn reply(&self, reply: &Reply) {
        if self.is_json() {
            return self.value(&json(reply));
        }
        if let Reply::Status(word) = reply {
            return self.line(word);
        }
        let mut out = Vec::new();
        resp::encode(Dialect::Inline, reply, &mut out);
        // The line breaks at the end of a value belong to it.
        out.truncate(out.len() - b"\r\n".len());
        if !out.ends_with(b"\n") {
            out.push(b'\n');
        }
        self.write_out(&out);
    }

    /// Prints a message of a subscription on one line.
    pub(crate) fn message(&self, values: Vec<Reply>) {
        self.line(&self.message_line(values));
    }

    /// Returns the line that `message` prints.
    pub(crate) fn message_line(&self, values: Vec<Reply>) -> String {
        if self.is_json() {
            return json_line(&json(&Reply::Array(values)));
        }
        let word = |value: &Reply| match value {
            Reply::Bulk(bytes) => match str::from_utf8(bytes) {
                Ok(text) if !line::has_line_break(bytes) => text.to_owned(),
                _ => line::quoted(bytes),
            },
            other => json_line(&json(other)),
        };
        values.iter().map(word).collect::<Vec<_>>().join(" ")
    }

    /// Prints a line of text.
    pub(crate) fn line(&self, line: &str) {
        self.write_out(format!("{line}\n").as_bytes());
    }

    /// Prints a JSON value on one line.
    pub(crate) fn value(&self, value: &Value) {
        self.line(&json_line(value));
    }

    /// Prints rows in columns. The first row is the heading.
    pub(crate) fn table(&self, rows: &[Vec<String>]) {
        self.write_out(columns(rows).as_bytes());
    }

    /// Call this before a password, a secret or a backup is written to standard output. If that is
    /// a file, which the shell has created for everybody to read, this closes it to other users.
    pub(crate) fn make_private(&self) {
        let Ok(file) = io::stdout().as_fd().try_clone_to_owned().map(File::from) else { return };
        let Some(found) = file.metadata().ok().filter(Metadata::is_file) else { return };
        // The operator has prepared such a file for a service, as with `install -m 640 -g quorate`.
        let is_for_group = found.mode() & 0o007 == 0 && found.gid() != getegid().as_raw();
        if found.mode() & 0o077 != 0
            && !is_for_group
            && let Err(error) = file.set_permissions(Permissions::from_mode(found.mode() & 0o700))
        {
            self.note(&format!(
                "other users may read the output file, whose mode cannot be changed: {error}"
            ));
        }
    }

    /// Prints a note to standard error.
    pub(crate) fn note(&self, text: &str) {
        let _ = writeln!(io::stderr(), "quorate: {text}");
    }

    /// Prints an error to standard error. Returns its exit code.
    pub(crate) fn print_error(&self, error: &CliError) -> ExitCode {
        self.print_error_in(error, None)
    }

    /// Like `print_error`, with the number of the line of input that has failed.
    pub(crate) fn print_error_in(&self, error: &CliError, line: Option<u64>) -> ExitCode {
        if self.is_json() {
            let mut error = json!({ "code": error.code, "text": error.text, "exit": error.exit });
            if let Some(line) = line {
                error["line"] = line.into();
            }
            let _ = writeln!(io::stderr(), "{}", json!({ "error": error }));
        } else if let Some(line) = line {
            self.note(&format!("{} (line {line})", readable_error(&error.to_string())));
        } else {
            self.note(&readable_error(&error.to_string()));
        }
        ExitCode::from(error.exit)
    }

    /// Returns true if standard output has refused a result.
    pub(crate) fn has_failed(&self) -> bool {
        self.write_error.get().is_some()
    }

    /// Fails if a result was lost, for example on a full disk. It is no error if the reader has
    /// ended, as in `quorate … | head`.
    pub(crate) fn check_written(&self) -> Result<(), CliError> {
        match self.write_error.get().filter(|error| error.kind() != ErrorKind::BrokenPipe) {
            Some(error) => Err(CliError::internal(format!(
                "the command has run, but its result cannot be written to standard output: {error}"
            ))),
            None => Ok(()),
        }
    }

    fn write_out(&self, bytes: &[u8]) {
        let mut out = io::stdout().lock();
        if let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) {
            self.write_error.get_or_init(|| error);
        }
    }
}

/// JSON permits the control characters from U+007F on, but some terminals obey them.
pub(crate) fn json_line(value: &Value) -> String {
    let mut line = String::new();
    for character in value.to_string().chars() {
        if character.is_control() {
            line += &format!("\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
    }
    line
}

/// Returns the first row of a table.
pub(crate) fn heading(names: &[&str]) -> Vec<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

/// Removes those of the named columns in which no row has a value. The first row is the heading.
pub(crate) fn drop_empty_columns(table: &mut [Vec<String>], optional: &[&str]) {
    for name in optional {
        let at = table.first().and_then(|names| names.iter().position(|it| it == name));
        if let Some(at) =
            at.filter(|at| table[1..].iter().all(|row| row.get(*at).is_none_or(|cell| cell == "-")))
        {
            for row in table.iter_mut().filter(|row| at < row.len()) {
                row.remove(at);
            }
        }
    }
}

fn columns(rows: &[Vec<String>]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |at: usize| rows.iter().filter_map(|row| row.get(at)).map(|cell| cell.width()).max();
    let widths: Vec<usize> = (0..count).map(|at| width(at).unwrap_or(0)).collect();
    let line = |row: &Vec<String>| {
        let cells =
            row.iter().zip(&widths).map(|(cell, &width)| cell.clone() + &" ".repeat(width - cell.width()));
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Converts a reply to JSON. Bytes that are not UTF-8 become `{"hex": "…"}`.
pub(crate) fn json(reply: &Reply) -> Value {
    match reply {
        Reply::Nil => Value::Null,
        Reply::Status(word) => json!(word),
        Reply::Int(number) => json!(number),
        Reply::Bulk(bytes) => match core::str::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(_) => json!({ "hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() }),
        },
        Reply::Error(failure) => json!({ "error": { "code": failure.code.word(), "text": failure.text } }),
        Reply::Array(values) => values.iter().map(json).collect(),
        Reply::Map(pairs) => {
            let name = |reply: &Reply| match json(reply) {
                Value::String(text) => text,
                other => other.to_string(),
            };
            let fields: Map<String, Value> =
                pairs.iter().map(|(key, value)| (name(key), json(value))).collect();
            Value::Object(fields)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_contains_all_parts_of_a_reply() {
        let reply = Reply::Map(vec![
            (Reply::text("a"), Reply::Array(vec![Reply::Int(-1), Reply::Nil, Reply::OK])),
            (Reply::text("b"), Reply::Bulk(b"\xff\x00".as_slice().into())),
            (Reply::text("c"), Reply::text("t\"t")),
        ]);
        assert_eq!(json(&reply).to_string(), r#"{"a":[-1,null,"OK"],"b":{"hex":"ff00"},"c":"t\"t"}"#);
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows =
            [vec!["a".to_owned(), "b".to_owned()], vec!["long".to_owned(), "c".to_owned(), "d".to_owned()]];
        assert_eq!(columns(&rows), "a     b\nlong  c  d\n");
    }
}
