//! Prepares the text of a script, which is Lua 5.1, for the compiler of Luau.
//!
//! Invariant: every line keeps its number.

/// Lua 5.1 gives each function with `...` this variable.
const ARG_VARIABLE: &[u8] = b" local arg=__arg(...);";

/// A script, divided into its first line with options, if it has one, and its program.
pub(super) struct Source<'a> {
    options: &'a [u8],
    program: &'a [u8],
}

impl<'a> Source<'a> {
    pub(super) fn new(script: &'a [u8]) -> Self {
        let options_length = if script.starts_with(b"#!") {
            length_until(script, |byte| byte == b'\n' || byte == b'\r')
        } else {
            0
        };
        let (options, program) = script.split_at(options_length);
        Self { options, program }
    }

    /// Returns true if the first line is like `#!lua flags=no-writes`.
    pub(super) fn is_read_only(&self) -> bool {
        // Unknown flags are ignored, because libraries send those of other servers too.
        let flags =
            self.options.split(u8::is_ascii_whitespace).filter_map(|option| option.strip_prefix(b"flags="));
        flags.flat_map(|flags| flags.split(|&byte| byte == b',')).any(|flag| flag == b"no-writes")
    }

    /// Returns a program that Luau can compile.
    pub(super) fn to_luau(&self) -> Vec<u8> {
        translate(self.program)
    }
}

/// Rewrites what Luau would read differently: escapes, comments, and the variable `arg`.
fn translate(program: &[u8]) -> Vec<u8> {
    let names_arg = program.split(|&byte| !is_in_word(byte)).any(|word| word == b"arg");
    let (mut out, mut rest) = (Vec::with_capacity(program.len()), program);
    let (mut is_in_signature, mut has_varargs) = (false, false);
    while !rest.is_empty() {
        let (token, tail) = rest.split_at(token_length(rest));
        rest = tail;
        match token {
            // `--!optimize` and the like are options of Luau's compiler.
            [b'-', b'-', b'!', ..] => {}
            [b'"' | b'\'', ..] => translate_string(token, &mut out),
            _ => out.extend_from_slice(token),
        }
        match token {
            b"function" => {
                is_in_signature = true;
                has_varargs = false;
            }
            b"..." => has_varargs = true,
            b")" if std::mem::take(&mut is_in_signature) && has_varargs && names_arg => {
                out.extend_from_slice(ARG_VARIABLE);
            }
            _ => {}
        }
    }
    out
}

/// In Lua 5.1, `\x`, `\u` and `\z` are only letters, and a string can contain the byte 0.
fn translate_string(mut rest: &[u8], out: &mut Vec<u8>) {
    while !rest.is_empty() {
        let (length, translated): (usize, &[u8]) = match rest {
            [b'\\', b'x' | b'u' | b'z', ..] => (2, &rest[1..2]),
            [b'\\', _, ..] => (2, &rest[..2]),
            [0, ..] => (1, b"\\000"),
            _ => (1, &rest[..1]),
        };
        out.extend_from_slice(translated);
        rest = &rest[length..];
    }
}

/// Returns the length of the comment, string, word or `...` at the front of a text, or else 1. One
/// that has no end takes the rest of the text, and the compiler reports it.
fn token_length(text: &[u8]) -> usize {
    match text {
        [b'-', b'-', comment @ ..] => {
            let line = || length_until(comment, |byte| byte == b'\n' || byte == b'\r');
            2 + long_bracket_length(comment).unwrap_or_else(line)
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while at < text.len() && text[at] != *quote {
                at += if text[at] == b'\\' { 2 } else { 1 };
            }
            text.len().min(at + 1)
        }
        [b'.', b'.', b'.', ..] => 3,
        _ => long_bracket_length(text).unwrap_or_else(|| length_until(text, |byte| !is_in_word(byte)).max(1)),
    }
}

/// Returns the length of `[[…]]` or `[=[…]=]` at the front of a text.
fn long_bracket_length(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let (level, rest) = rest.split_at(length_until(rest, |byte| byte != b'='));
    let body = rest.strip_prefix(b"[")?;
    let end = [b"]", level, b"]"].concat();
    let body_length = body.windows(end.len()).position(|window| window == end);
    Some(body_length.map_or(text.len(), |length| length + 2 * end.len()))
}

fn length_until(text: &[u8], is_end: impl Fn(u8) -> bool) -> usize {
    text.iter().position(|&byte| is_end(byte)).unwrap_or(text.len())
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}
