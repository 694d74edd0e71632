//! Subcommands of `quorate-server`: new clusters, and tools for data directories and backups.

mod backup_reader;
mod backup_writer;
pub mod check;
pub mod command_line;
pub mod dev;
pub mod flags;
mod ignored_variables;
pub mod init;
mod node_address;
mod progress;
pub mod restore;
pub mod salvage;

use std::process::ExitCode;

use flags::{CheckFlags, DevFlags, InitFlags, RestoreFlags, SalvageFlags};
use node_address::NodeAddress;

/// A subcommand with its flags.
#[derive(Debug, clap::Subcommand)]
pub enum Subcommand {
    /// Start a test cluster on this machine.
    Dev(DevFlags),
    /// Write the secret and the settings of a new cluster with TLS and logins.
    Init(InitFlags),
    /// Show the contents of a data directory or a backup, and check them for damage.
    Check(CheckFlags),
    /// Create the data directory of a node of a new cluster from a backup.
    Restore(RestoreFlags),
    /// Write a backup from the data directories of stopped nodes, even if they are damaged.
    Salvage(SalvageFlags),
}

impl Subcommand {
    /// Checks the flags, before any data is read or written.
    ///
    /// # Errors
    /// Returns one line that says what to correct.
    pub fn check_flags(&self) -> Result<(), String> {
        match self {
            Self::Dev(_) | Self::Salvage(_) => Ok(()),
            Self::Check(flags) => flags.path().map(drop),
            Self::Init(flags) => NodeAddress::parse_list(&flags.nodes).map(drop),
            Self::Restore(flags) => flags.new_node().map(drop),
        }
    }

    /// Returns a warning if variables have settings that a user may expect to apply.
    fn ignored_variables(&self) -> Option<String> {
        match self {
            Self::Dev(_) => ignored_variables::of_dev(),
            Self::Init(_) => ignored_variables::of_init(),
            Self::Restore(flags) => ignored_variables::of_restore(flags),
            // These create no node, and often run in the environment of one.
            Self::Check(_) | Self::Salvage(_) => None,
        }
    }

    /// Runs the subcommand, and returns the exit code of the process.
    ///
    /// # Errors
    /// Returns one line that says what has failed.
    pub fn run(&self) -> Result<ExitCode, String> {
        match self {
            Self::Dev(flags) => dev::run(flags)?,
            Self::Init(flags) => init::run(flags)?,
            Self::Check(flags) if !check::run(flags)? => return Ok(ExitCode::FAILURE),
            Self::Check(_) => {}
            Self::Restore(flags) => restore::run(flags)?,
            Self::Salvage(flags) => return salvage::run(flags),
        }
        Ok(ExitCode::SUCCESS)
    }
}
