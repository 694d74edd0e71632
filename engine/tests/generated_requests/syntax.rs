//! Reads the syntax of a command from the command table.

use quorate_protocol::command::Spec;

/// A part of a command's syntax.
pub(crate) enum Syntax {
    Word(String),
    OneOf(Vec<Vec<Syntax>>),
    Optional(Box<Syntax>),
}

impl Syntax {
    /// The syntax of a command's arguments.
    pub(crate) fn of(spec: &Spec) -> Self {
        let text = spec.syntax.replace('[', " [ ").replace(']', " ] ");
        one_of(&mut text.split_whitespace().filter(|word| *word != spec.name))
    }
}

/// Parses alternatives, up to a closing bracket.
fn one_of<'a>(tokens: &mut impl Iterator<Item = &'a str>) -> Syntax {
    let (mut alternatives, mut parts) = (Vec::new(), Vec::new());
    while let Some(token) = tokens.next().filter(|token| *token != "]") {
        match token {
            "[" => parts.push(Syntax::Optional(one_of(tokens).into())),
            "|" => alternatives.push(std::mem::take(&mut parts)),
            word => parts.push(Syntax::Word(word.into())),
        }
    }
    alternatives.push(parts);
    Syntax::OneOf(alternatives)
}

pub(crate) fn is_keyword(word: &str) -> bool {
    word != "0-9" && !word.contains(char::is_lowercase)
}
