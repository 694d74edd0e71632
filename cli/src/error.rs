//! Errors of the command line: a text, and an exit code for scripts. Names such as EX_UNAVAILABLE
//! are those of `sysexits.h`.

use quorate_client::{Code, Error};

/// Exit code: the cluster rejected the command.
pub(crate) const REFUSED: u8 = 1;
/// Exit code: the arguments are wrong.
pub(crate) const USAGE: u8 = 2;
/// Exit code: the command may have taken effect.
pub(crate) const IN_DOUBT: u8 = 3;
/// Exit code: the topic has no job with this id. (EX_NOINPUT)
pub(crate) const NO_JOB: u8 = 66;
/// Exit code: no node replies. (EX_UNAVAILABLE)
pub(crate) const UNAVAILABLE: u8 = 69;
/// Exit code: an error that should not happen, such as a reply that cannot be decoded.
/// (EX_SOFTWARE)
pub(crate) const INTERNAL: u8 = 70;
/// Exit code: a lock was not granted, or another condition of the command does not hold.
/// (EX_CANTCREAT)
pub(crate) const NOT_DONE: u8 = 73;
/// Exit code: the lock was lost while the program of `quorate lock` ran. (EX_TEMPFAIL)
pub(crate) const LOCK_LOST: u8 = 75;
/// Exit code: the program of `quorate lock` cannot be run. Shells use the same code.
pub(crate) const NOT_RUNNABLE: u8 = 126;
/// Exit code: the program of `quorate lock` does not exist. Shells use the same code.
pub(crate) const NOT_FOUND: u8 = 127;
/// Exit code: interrupted by Ctrl-C. Shells use the same code.
pub(crate) const INTERRUPTED: u8 = 130;
/// Exit code: stopped by SIGTERM. Shells use the same code.
pub(crate) const TERMINATED: u8 = 143;

/// An error of the program `quorate`, with the exit code that it causes.
#[derive(Debug)]
pub(crate) struct CliError {
    /// The exit code.
    pub(crate) exit: u8,
    /// The code of an error from the cluster; otherwise empty.
    pub(crate) code: &'static str,
    /// The description, which says what to do.
    pub(crate) text: String,
}

impl CliError {
    pub(crate) fn new(exit: u8, text: impl Into<String>) -> Self {
        Self { exit, code: "", text: text.into() }
    }

    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self::new(USAGE, text)
    }

    pub(crate) fn internal(text: impl Into<String>) -> Self {
        Self::new(INTERNAL, text)
    }

    pub(crate) fn no_thread(error: &std::io::Error) -> Self {
        Self::internal(format!("cannot start threads: {error}"))
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(failure) if failure.code == Code::NoAuth => Self {
                exit: REFUSED,
                code: failure.code.word(),
                text: format!(
                    "{} (`quorate` takes a login from --url, QUORATE_URL or --secret-file)",
                    failure.text
                ),
            },
            Error::Refused(failure) if failure.text.starts_with("unknown opcode") => Self {
                exit: REFUSED,
                code: failure.code.word(),
                text: "the node is older than this program, and lacks the command; upgrade the nodes"
                    .to_owned(),
            },
            Error::Refused(failure) => Self { exit: REFUSED, code: failure.code.word(), text: failure.text },
            Error::InDoubt(_) => Self { code: "INDOUBT", ..Self::new(IN_DOUBT, error.to_string()) },
            // The cause then says what to do.
            Error::Unreachable(why) if why.contains("certificate") => Self::new(UNAVAILABLE, why),
            Error::Unreachable(why) if is_at_client_limit(&why) => Self::new(
                UNAVAILABLE,
                format!("{why}; the node's status page and its log name the hosts with the most connections"),
            ),
            Error::Unreachable(why) => Self::new(
                UNAVAILABLE,
                format!(
                    "no node serves requests ({why}); check that a majority of the nodes is running, and give the client addresses of all nodes with --server"
                ),
            ),
            Error::Lost(_) | Error::Timeout => Self::new(UNAVAILABLE, error.to_string()),
            Error::Usage(text) => Self::usage(text),
            Error::Closed | Error::Unexpected(_) => Self::internal(error.to_string()),
        }
    }
}

impl From<quorate_security::Error> for CliError {
    fn from(error: quorate_security::Error) -> Self {
        Self::usage(error.to_string())
    }
}

impl core::fmt::Display for CliError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let gap = if self.code.is_empty() { "" } else { " " };
        write!(f, "{}{gap}{}", self.code, self.text)
    }
}

pub(crate) fn is_at_client_limit(why_unreachable: &str) -> bool {
    why_unreachable.contains("refuses the connection: BUSY")
}
