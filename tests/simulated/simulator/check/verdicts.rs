//! What the checks have concluded, and how often they could not decide.
//!
//! A check counts once in each run, however many keys or rounds it has examined. Each check has its
//! own limit of undecided runs. So the checks that always decide cannot hide one that gives up.

use std::collections::BTreeMap;
use std::fmt;

use super::violation::CheckResult;

/// A check may give up in this share of the runs to which it applies.
pub const UNDECIDED_MAX_PERCENT: u64 = 1;

/// The result of a check in one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    Failed(String),
    /// The check has given up on at least a part of the run.
    Undecided,
    /// The property promises nothing in this run.
    NotApplicable,
}

impl From<CheckResult> for Verdict {
    fn from(result: CheckResult) -> Self {
        result.map_or_else(Self::Failed, |()| Self::Passed)
    }
}

/// Combines the verdicts on the parts of a run.
impl FromIterator<Self> for Verdict {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        let mut all = Self::NotApplicable;
        for part in parts {
            match part {
                Self::Failed(_) => return part,
                Self::Passed | Self::Undecided if all != Self::Undecided => all = part,
                _ => {}
            }
        }
        all
    }
}

/// The number of runs with each verdict.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Runs {
    passed: u64,
    undecided: u64,
    not_applicable: u64,
}

/// The verdicts of one run or many, by property. A failure is a `Violation` instead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdicts(BTreeMap<&'static str, Runs>);

impl Verdicts {
    pub fn count(&mut self, property: &'static str, verdict: &Verdict) {
        let runs = self.0.entry(property).or_default();
        match verdict {
            Verdict::Passed => runs.passed += 1,
            Verdict::Undecided => runs.undecided += 1,
            Verdict::NotApplicable => runs.not_applicable += 1,
            Verdict::Failed(_) => {}
        }
    }

    pub fn add(&mut self, other: &Self) {
        for (property, more) in &other.0 {
            let runs = self.0.entry(property).or_default();
            runs.passed += more.passed;
            runs.undecided += more.undecided;
            runs.not_applicable += more.not_applicable;
        }
    }

    /// Returns the checks that are undecided in more than `UNDECIDED_MAX_PERCENT` of their runs.
    #[must_use]
    pub fn too_often_undecided(&self) -> Vec<&'static str> {
        let is_above =
            |runs: &Runs| 100 * runs.undecided > UNDECIDED_MAX_PERCENT * (runs.passed + runs.undecided);
        self.0.iter().filter(|(_, runs)| is_above(runs)).map(|(property, _)| *property).collect()
    }
}

impl fmt::Display for Verdicts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "passed  undecided  not applicable")?;
        self.0.iter().try_for_each(|(property, Runs { passed, undecided, not_applicable })| {
            write!(f, "\n{passed:>6}  {undecided:>9}  {not_applicable:>14}  {property}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_passes_of_the_same_check_outweigh_an_undecided_run() {
        let mut verdicts = Verdicts::default();
        verdicts.count("keys", &Verdict::from_iter([Verdict::Undecided, Verdict::Passed]));
        for _ in 0..98 {
            verdicts.count("keys", &Verdict::Passed);
            verdicts.count("keys", &Verdict::NotApplicable);
            verdicts.count("locks", &Verdict::Passed);
        }
        assert_eq!(verdicts.too_often_undecided(), ["keys"]);
        verdicts.count("keys", &Verdict::Passed);
        assert!(verdicts.too_often_undecided().is_empty());
    }
}
