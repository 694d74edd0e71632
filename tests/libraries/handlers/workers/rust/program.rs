//! A program as render_rust.py writes it in JSON. program.py describes each construct.

use serde::Deserialize;

#[derive(Deserialize)]
pub(crate) struct Block {
    pub(crate) statements: Vec<Statement>,
    /// The block needs the `TaskJob`, and not only its context.
    pub(crate) has_calls: bool,
}

#[derive(Deserialize)]
pub(crate) enum Statement {
    Step { name: String, body: Block },
    Sleep { name: String },
    Wait { name: String },
    Children { names: Vec<String>, joins: bool, reads: Reads },
    Write { name: String, is_message: bool },
    Conflict { name: String },
    BadCommand {},
    Progress { value: u32 },
    Lock {},
    Raise { name: String, kind: ErrorKind, is_once: bool },
    Pause { duration_ms: u64 },
    Stall {},
    Hang {},
    Loop { body: Block },
    Poll { body: Block, catches: Catch },
    Try { body: Block, catches: Catch, handler: Block },
    Finally { body: Block, cleanup: Block },
    Together { form: Combinator, branches: Vec<Block> },
    Around { form: Wrapper, body: Block, is_inline: bool },
}

#[derive(Deserialize, Clone, Copy, PartialEq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reads {
    None,
    Each,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorKind {
    Error,
    Reject,
    Postpone,
    Retry,
    Panic,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Catch {
    Failures,
    Errors,
    All,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Combinator {
    All,
    First,
    Group,
    Any,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Wrapper {
    LongTimeout,
    ShortTimeout,
    Cancel,
    Cancelled,
    Task,
    Thread,
    Background,
    Unawaited,
}
