//! Chooses the commands that a node with a secret logs with their sender.

use bytes::Bytes;
use quorate_protocol::acl::UserRule;
use quorate_protocol::command::{
    AclCommand, Command, ConnectionCommand, NodeCommand, ScriptCommand, SlowLogCommand, Spec,
};
use quorate_protocol::op::Op;

/// A log line shows at most this many words of a command, and this many bytes of each.
const SHOWN_MAX: (usize, usize) = (80, 256);

pub(super) fn is_logged(command: &Command) -> bool {
    match command {
        Command::Op(op) => op.is_administrative(),
        Command::Acl(
            AclCommand::List | AclCommand::Users | AclCommand::GetUser(_) | AclCommand::ResetLog,
        )
        | Command::Node(NodeCommand::Snapshot)
        | Command::Script(ScriptCommand::Flush)
        | Command::Connection(
            ConnectionCommand::ClientKill(_) | ConnectionCommand::SlowLog(SlowLogCommand::Reset),
        ) => true,
        // A backup reads each snapshot in many parts.
        Command::Node(NodeCommand::SnapshotRead(at)) => at.offset == 0,
        _ => false,
    }
}

/// Returns the command as the log shows it.
pub(super) fn describe(spec: &Spec, args: &[Bytes], command: &Command) -> String {
    let words: Vec<String> = match command {
        // From the parsed rules, which have no password.
        Command::Op(Op::SetUser(op)) => ["SETUSER".to_owned(), op.name.clone()]
            .into_iter()
            .chain(op.rules.iter().map(UserRule::to_string))
            .collect(),
        // The name may be any word, also a password.
        Command::Acl(AclCommand::GetUser(_)) => vec!["GETUSER".to_owned()],
        _ => args.iter().map(shown).collect(),
    };
    let more = if words.len() > SHOWN_MAX.0 { " ..." } else { "" };
    words.iter().take(SHOWN_MAX.0).fold(spec.name.to_owned(), |line, word| line + " " + word) + more
}

fn shown(word: &Bytes) -> String {
    word[..word.len().min(SHOWN_MAX.1)].escape_ascii().to_string()
}
