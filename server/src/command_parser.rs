//! Turns the words of a client into a command.
//!
//! Invariant: every command of a client passes `parse_command` exactly once before it is queued or
//! run. This holds for text, for frames, for each command in a transaction, and for each call in a
//! script. The only exception is a GET that `client::cached_reads::answer_gets` answers.

use bytes::Bytes;
use quorate_protocol::command::{Command, find_number, parse, parse_as};
use quorate_protocol::reply::{Code, Failure};

/// How a request names its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandName {
    FirstArgument,
    /// The number of the command in the command table.
    Opcode(u16),
}

pub(crate) fn parse_command(name: CommandName, args: &[Bytes]) -> Result<Command, Failure> {
    let CommandName::Opcode(opcode) = name else { return parse(args) };
    let unknown =
        || Failure { code: Code::Err, text: format!("unknown opcode {opcode}; see docs/protocol.md") };
    parse_as(find_number(opcode).ok_or_else(unknown)?, args)
}
