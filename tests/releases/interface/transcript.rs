//! The format of `probes.txt` and of recordings. A recording has the facts below each probe.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::fs;
use std::path::Path;

/// The way on which a probe is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Channel {
    Resp3,
    Resp2,
    Binary,
    Inline,
    Shell,
    Http,
}

impl Channel {
    const ALL: [Self; 6] = [Self::Resp3, Self::Resp2, Self::Binary, Self::Inline, Self::Shell, Self::Http];

    /// Parses a list such as `resp3 binary`. Returns `None` if the text is no such list.
    fn list(text: &str) -> Option<Vec<Self>> {
        text.split(' ')
            .map(|name| Self::ALL.into_iter().find(|channel| channel.to_string() == name))
            .collect()
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The result of a probe on one channel.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) facts: Vec<String>,
    /// The error code, exit code or HTTP status, unless it means success.
    pub(super) failure: Option<String>,
}

#[derive(Debug)]
pub(super) struct Probe {
    pub(super) line: String,
    pub(super) facts: BTreeSet<(String, Channel)>,
    has_failed: bool,
}

impl Probe {
    fn new(line: &str) -> Self {
        Self { line: line.to_owned(), facts: BTreeSet::new(), has_failed: false }
    }

    /// Splits the line into the text in its leading parentheses, and the rest.
    fn parts(&self) -> (&str, &str) {
        self.line.strip_prefix('(').and_then(|line| line.split_once(')')).unwrap_or(("", &self.line))
    }

    /// If the line begins with `(name argument)` or `(name)`, returns the argument.
    pub(super) fn directive(&self, name: &str) -> Option<&str> {
        self.parts().0.strip_prefix(name).map(str::trim)
    }

    /// Returns the line without its directive.
    pub(super) fn request(&self) -> &str {
        self.parts().1.trim()
    }
}

/// Probes that run in order, on one connection for each channel.
#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) channels: Vec<Channel>,
    pub(super) probes: Vec<Probe>,
}

impl Scenario {
    /// Returns the scenario with new facts, up to the first probe that fails in an unexpected way.
    /// `send` returns an outcome for each channel.
    #[allow(clippy::print_stdout, reason = "a test that fails shows this output")]
    pub(super) fn run(&self, mut send: impl FnMut(&Probe) -> Vec<Outcome>) -> Self {
        let mut probes: Vec<Probe> = Vec::new();
        for probe in &self.probes {
            let mut observed = Probe::new(&probe.line);
            for (outcome, &channel) in send(probe).into_iter().zip(&self.channels) {
                if outcome.failure.as_deref() != probe.directive("fails") {
                    println!("{channel}: `{}` has unexpectedly given {:?}", probe.line, outcome.facts);
                    observed.has_failed = true;
                }
                observed.facts.extend(outcome.facts.into_iter().map(|fact| (fact, channel)));
            }
            let is_last = observed.has_failed;
            probes.push(observed);
            if is_last {
                break;
            }
        }
        Self { channels: self.channels.clone(), probes }
    }

    pub(super) fn take_failed_probe(&mut self) -> Option<Probe> {
        self.probes.pop_if(|probe| probe.has_failed)
    }
}

pub(super) fn read(path: &Path) -> Vec<Scenario> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut scenarios: Vec<Scenario> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(names) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            let channels = Channel::list(names).unwrap_or_else(|| panic!("unknown channel in {line}"));
            scenarios.push(Scenario { channels, probes: Vec::new() });
            continue;
        }
        let scenario = scenarios.last_mut().expect("a list of channels comes first");
        let Some(fact) = line.strip_prefix("    ") else {
            scenario.probes.push(Probe::new(line));
            continue;
        };
        let named = fact.split_once(": ").and_then(|(names, fact)| Some((Channel::list(names)?, fact)));
        let (channels, fact) = named.unwrap_or((scenario.channels.clone(), fact));
        let probe = scenario.probes.last_mut().expect("a probe comes before its facts");
        probe.facts.extend(channels.into_iter().map(|channel| (fact.to_owned(), channel)));
    }
    scenarios
}

/// Returns the text of a recording.
pub(super) fn text(release: &str, scenarios: &[Scenario]) -> String {
    let names = |channels: &[Channel]| channels.iter().map(Channel::to_string).collect::<Vec<_>>().join(" ");
    let mut text = format!(
        "# The interface of release {release}, recorded with its programs. Never edit this file.\n\
         # tests/releases/interface/probes.txt explains the syntax.\n"
    );
    for scenario in scenarios.iter().filter(|scenario| !scenario.probes.is_empty()) {
        let _ = writeln!(text, "\n[{}]", names(&scenario.channels));
        for probe in &scenario.probes {
            let mut facts: BTreeMap<&str, Vec<Channel>> = BTreeMap::new();
            probe.facts.iter().for_each(|(fact, channel)| facts.entry(fact).or_default().push(*channel));
            let mut facts: Vec<_> = facts.into_iter().map(|(fact, channels)| (channels, fact)).collect();
            facts.sort();
            let _ = writeln!(text, "{}", probe.line);
            for (channels, fact) in facts {
                let is_common = channels.len() == scenario.channels.len();
                let prefix = if is_common { String::new() } else { names(&channels) + ": " };
                let _ = writeln!(text, "    {prefix}{fact}");
            }
        }
    }
    text
}

/// Returns the probes for the next release.
pub(super) fn probes() -> Vec<Scenario> {
    read(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/interface/probes.txt")))
}
