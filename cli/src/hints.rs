//! Suggests the next command, in a form that can be pasted into a shell.
//!
//! Invariant: a hint reaches the same cluster as this run, or none. It never shows a password.

use crate::output::Screen;
use crate::shell_words::{flag, quoted};

pub(crate) struct Hints<'a> {
    pub(crate) screen: &'a Screen,
    /// `quorate`, with the flags of this run that select the cluster and the login.
    pub(crate) program: String,
}

impl Hints<'_> {
    /// Prints `purpose: quorate verb operands flags` as a note. JSON output has no hints.
    pub(crate) fn suggest(&self, purpose: &str, verb: &str, operands: &[&[u8]], flags: &[(&str, &[u8])]) {
        // An argument ends at a zero byte, so the command would name another topic or group.
        let has_zero =
            operands.iter().chain(flags.iter().map(|(_, value)| value)).any(|word| word.contains(&0));
        if has_zero || self.screen.is_json() {
            return;
        }
        let flags: String = flags.iter().map(|(name, value)| flag(name, value)).collect();
        let words: String = operands.iter().map(|word| format!(" {}", quoted(word))).collect();
        let has_dash = operands.iter().any(|word| word.starts_with(b"-"));
        let arguments = if has_dash { format!("{flags} --{words}") } else { words + &flags };
        self.screen.note(&format!("{purpose}: {} {verb}{arguments}", self.program));
    }

    /// Like `suggest`, for a command of the cluster. No word of it is taken for a flag.
    pub(crate) fn suggest_command(&self, purpose: &str, words: &[&[u8]]) {
        if words.iter().any(|word| word.contains(&0)) || self.screen.is_json() {
            return;
        }
        let dashes = if words.iter().any(|word| word.starts_with(b"-")) { " --" } else { "" };
        let words: String = words.iter().map(|word| format!(" {}", quoted(word))).collect();
        self.screen.note(&format!("{purpose}: {}{dashes}{words}", self.program));
    }
}
