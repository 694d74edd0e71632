//! `quorate completions SHELL`: prints the script with which a shell completes arguments.

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use quorate_protocol::command::TABLE;

use crate::arguments::Args;

pub(crate) fn script(shell: Shell) -> String {
    // The commands of the cluster are subcommands only here, because the parser must not interpret
    // their arguments. Without a description, no quoting of a shell is involved.
    let command = |name| Command::new(name).bin_name(format!("quorate {name}")).disable_help_flag(true);
    let mut program = Args::command();
    // Subcommands that are added after this do not get the global flags, which would be data there.
    program.build();
    let mut program = program.subcommands(TABLE.iter().map(|spec| command(spec.name)));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "quorate", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}
