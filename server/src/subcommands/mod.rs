//! Subcommands of `quorate-server`: a local cluster, the check of a data directory, a restore.

pub mod check;
pub mod dev;
pub mod flags;
pub mod restore;

use std::process::ExitCode;

use flags::{CheckFlags, DevFlags, RestoreFlags};

/// A subcommand with its flags.
#[derive(Debug, clap::Subcommand)]
pub enum Subcommand {
    /// Start a test cluster on this machine.
    Dev(DevFlags),
    /// Show the contents of a data directory and check them for damage.
    Check(CheckFlags),
    /// Create the data directory of a node of a new cluster from a backup.
    Restore(RestoreFlags),
}

impl Subcommand {
    /// Checks the flags, before anything is read or written.
    ///
    /// # Errors
    /// Returns one line that says what to correct.
    pub fn check_flags(&self) -> Result<(), String> {
        match self {
            Self::Dev(_) | Self::Check(_) => Ok(()),
            Self::Restore(flags) => flags.founders().map(drop),
        }
    }

    /// Runs the subcommand, and returns the exit code of the process.
    ///
    /// # Errors
    /// Returns one line that says what has failed.
    pub fn run(&self) -> Result<ExitCode, String> {
        match self {
            Self::Dev(flags) => dev::run(flags)?,
            Self::Check(flags) if !check::run(flags)? => return Ok(ExitCode::FAILURE),
            Self::Check(_) => {}
            Self::Restore(flags) => restore::run(flags)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
