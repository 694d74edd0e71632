//! The environment variables of all programs: empty ones, and misspelt ones.
//!
//! Invariant: a warning shows the name of a variable, and never its value.

use std::env;
use std::ffi::OsStr;

use super::text::{nearest, trim};

const PREFIX: &str = "QUORATE_";

/// The variables of all programs, without `QUORATE_`. One list serves all, because a health check
/// runs `quorate` with the variables of its node.
pub const VARIABLES: &[&str] = &[
    "ADMIN_LISTEN",
    "ADVERTISE",
    "ALLOW",
    "CACHE_MAX_MEMORY",
    "CA_FILE",
    "CLIENT_MAX_MEMORY",
    "CLIENT_THREADS",
    "CONFIG",
    "DATA_DIR",
    "INITIAL_CLUSTER",
    "INITIAL_CLUSTER_TOKEN",
    "INITIAL_QUORUM",
    "JOIN",
    "LEASE_READS",
    "LISTEN",
    "LOG_FORMAT",
    "LOG_KEYS",
    "LOG_LEVEL",
    "MAX_CLIENTS",
    "MAX_FEATURE_LEVEL",
    "MAX_MEMORY",
    "MIN_ELECTION_TIMEOUT",
    "NODE_ID",
    "PAGE_ACCESS",
    "PEER_ADVERTISE",
    "PEER_LISTEN",
    "SCRIPTS",
    "SECRET_FILE",
    "SENTINEL_ADVERTISE",
    "SENTINEL_FAIL_FAST",
    "SENTINEL_MASTER",
    "SERVER",
    "SERVER_BINARY",
    "SHARDS",
    "SOURCE_PASSWORD",
    "STORE_EVICTION",
    "STORE_EVICT_DATABASES",
    "STORE_MAX_MEMORY",
    "TLS_CERT",
    "TLS_KEY",
    "TLS_NAMES",
    "TOKEN",
    "URL",
    "ZONE",
];

/// Names that other programs use, and the variable that serves their purpose.
const USUAL_NAMES: [(&str, &str); 6] = [
    ("ADDR", "SERVER"),
    ("ADDRESS", "SERVER"),
    ("HOST", "SERVER"),
    ("PASSWORD", "URL"),
    ("PORT", "LISTEN"),
    ("USER", "URL"),
];

/// Returns true if a variable is set, but to nothing. Compose and Helm leave a variable so when it
/// has no value, and it counts as unset.
pub fn is_blank_variable(name: impl AsRef<OsStr>) -> bool {
    env::var(name).is_ok_and(|value| trim(&value).is_empty())
}

/// Returns a warning for each variable `QUORATE_*` that no program reads.
pub fn unknown_variables() -> Vec<String> {
    unknown().map(|(name, meant)| warning(&name, meant)).collect()
}

/// Returns those warnings of [`unknown_variables`] that name a similar variable. A client runs
/// among the variables of applications and scripts, which may have the same prefix.
pub fn misspelt_variables() -> Vec<String> {
    unknown().filter(|(_, meant)| meant.is_some()).map(|(name, meant)| warning(&name, meant)).collect()
}

fn unknown() -> impl Iterator<Item = (String, Option<&'static str>)> {
    env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        is_unknown(&name, &value.to_string_lossy()).then(|| {
            let meant = meant_by(&name[PREFIX.len()..]);
            (name, meant)
        })
    })
}

fn is_unknown(name: &str, value: &str) -> bool {
    name.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
        && !name.strip_prefix(PREFIX).is_some_and(|rest| VARIABLES.contains(&rest))
        && !trim(value).is_empty()
        && !is_from_kubernetes(name, value)
        // Nodes that a test starts inherit the settings of the tests.
        && !name.starts_with("QUORATE_TEST_")
}

/// Kubernetes gives each pod such variables for each service, also for one named `quorate`.
fn is_from_kubernetes(name: &str, value: &str) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
        || name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

fn meant_by(typed: &str) -> Option<&'static str> {
    let usual = USUAL_NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(typed));
    usual.map(|(_, meant)| *meant).or_else(|| nearest(typed, VARIABLES.iter().copied()))
}

fn warning(name: &str, meant: Option<&str>) -> String {
    let hint = meant.map_or(String::new(), |meant| format!("; did you mean {PREFIX}{meant}?"));
    format!("the variable {} is unknown and has no effect{hint}", name.escape_debug())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_name_leads_to_the_right_one() {
        for (typed, meant) in [
            ("DATADIR", "DATA_DIR"),
            ("data_dir", "DATA_DIR"),
            ("DATA_DIRECTORY", "DATA_DIR"),
            ("SERVERS", "SERVER"),
            ("SECRET", "SECRET_FILE"),
            ("LISTNE", "LISTEN"),
            ("HOST", "SERVER"),
        ] {
            assert!(is_unknown(&format!("{PREFIX}{typed}"), "x"));
            assert_eq!(meant_by(typed), Some(meant));
        }
        assert_eq!(["VERSION", "IMAGE", "TEST_PORTS", "TEST_LOGS", "BLESS", ""].map(meant_by), [None; 6]);
    }

    #[test]
    fn the_variables_of_a_kubernetes_service_are_known() {
        for name in ["SERVICE_HOST", "SERVICE_PORT_ADMIN", "PORT", "PORT_7411_TCP_ADDR", "SERVER_PORT"] {
            assert!(!is_unknown(&format!("{PREFIX}{name}"), "tcp://10.0.0.1:7411"), "{name}");
        }
        assert!(is_unknown("QUORATE_PORT", "7411"));
    }
}
