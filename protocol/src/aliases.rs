//! Names of the first release (`04eefe0`) that programs may still use.
//!
//! They are not in the command table, so HELP, COMMAND and the manual do not show them.
//!
//! Invariant: a request with an alias is parsed to the same `Command` as the request without it. So
//! no alias reaches the log or another node.

use crate::op::Nack;
use crate::reply::{Code, Reply};

/// An option of SET without an effect: every write is on a majority of disks before its reply.
pub(crate) const WRITEBACK: &str = "WRITEBACK";

/// Returns the present name of a command.
pub(crate) fn command_name(verb: &[u8]) -> &[u8] {
    if verb.eq_ignore_ascii_case(b"PARTITIONS") { b"SHARDS" } else { verb }
}

/// Turns `NACK … DELAY n DEAD` into `NACK … DEAD`. The delay has never applied to a dead letter.
pub(crate) fn without_delay_if_dead(nack: Nack) -> Nack {
    Nack { delay: nack.delay.filter(|_| !nack.dead), ..nack }
}

impl Code {
    /// The former name of [`Code::rejected_before_log`].
    #[deprecated(note = "use `rejected_before_log`")]
    #[doc(hidden)]
    #[must_use]
    pub fn turned_away(self) -> bool {
        self.rejected_before_log()
    }
}

impl Reply {
    /// The former name of [`Reply::rejected_before_log`].
    #[deprecated(note = "use `rejected_before_log`")]
    #[doc(hidden)]
    #[must_use]
    pub fn turned_away(&self) -> bool {
        self.rejected_before_log()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::command::{Command, markdown, parse};

    fn parsed(line: &'static str) -> Command {
        let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        parse(&words).unwrap_or_else(|failure| panic!("{line}: {failure}"))
    }

    #[test]
    fn an_alias_is_parsed_to_the_present_command() {
        for (alias, present) in [
            ("partitions", "SHARDS"),
            ("SET k v writeback", "SET k v"),
            ("SET k v XX WRITEBACK PX 5 GET", "SET k v XX PX 5 GET"),
            ("NACK t 1@2 DELAY 5 DEAD", "NACK t 1@2 DEAD"),
            ("NACK t 1 DEAD DELAY 0", "NACK t 1 DEAD"),
        ] {
            assert_eq!(parsed(alias), parsed(present), "{alias}");
        }
        assert_ne!(parsed("NACK t 1 DELAY 5"), parsed("NACK t 1"));
    }

    #[test]
    fn the_manual_shows_no_alias() {
        let manual = markdown();
        assert!(!manual.contains("PARTITIONS") && !manual.contains(super::WRITEBACK));
    }
}
