//! Warns of settings in the environment that a subcommand does not apply to the nodes it creates.
//!
//! Invariant: a warning shows the name of a variable, and never its value.

use clap::{Args as _, Command};
use quorate_security::input;

use super::flags::RestoreFlags;
use crate::config::NodeFlags;

pub(super) fn of_dev() -> Option<String> {
    warning("dev", |_| true, "use the flags of dev, or start a node without dev")
}

pub(super) fn of_init() -> Option<String> {
    warning("init", |_| true, "use the flags of init, or edit the files that it writes")
}

/// A restore runs in the environment of its node, which applies most settings when it starts.
pub(super) fn of_restore(flags: &RestoreFlags) -> Option<String> {
    // The restore then reads all settings of the node, and refuses those that do not fit.
    if flags.data_dir.is_none() || flags.node_id.is_none() || flags.initial_cluster.is_none() {
        return None;
    }
    let is_ignored = |name: &str| matches!(name, "QUORATE_SHARDS" | "QUORATE_JOIN");
    warning("restore", is_ignored, "it creates a new cluster with the shards of the backup")
}

fn warning(subcommand: &str, is_ignored: impl Fn(&str) -> bool, advice: &str) -> Option<String> {
    let node = NodeFlags::augment_args(Command::new("quorate-server"));
    let variables = node.get_arguments().filter_map(|flag| flag.get_env()?.to_str());
    let is_set = |name: &str| std::env::var_os(name).is_some() && !input::is_blank_variable(name);
    let names: Vec<&str> = variables
        .chain(["QUORATE_INITIAL_CLUSTER_TOKEN"])
        .filter(|name| is_ignored(name) && is_set(name))
        .collect();
    (!names.is_empty()).then(|| format!("{subcommand} ignores {}; {advice}", names.join(", ")))
}
