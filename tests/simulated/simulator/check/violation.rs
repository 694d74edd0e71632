//! The results of checks.

/// A violation of a safety property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the property. docs/internals/simulation.md lists the main ones.
    pub property: &'static str,
    /// The simulated time of the check, in microseconds.
    pub time: u64,
    /// What the check has found.
    pub text: String,
}

/// The result of a check: an error describes the violation.
pub type CheckResult = Result<(), String>;
