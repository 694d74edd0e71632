//! Collects the lines of the table, and the rows that could not be timed.

use serde::Serialize;

use crate::{output, report};

/// A line of the table. Its times are for one operation.
#[derive(Debug, Serialize)]
pub(super) struct Line {
    pub(super) name: String,
    pub(super) ours_us: f64,
    /// The time over the binary protocol, if `ours_us` is that over RESP.
    pub(super) binary_us: Option<f64>,
    pub(super) peer: String,
    pub(super) peer_us: Option<f64>,
}

impl Line {
    /// The ratio of the slower protocol. A very short run may have too little CPU time for one.
    pub(super) fn ratio(&self) -> Option<f64> {
        let ours_us = self.ours_us.max(self.binary_us.unwrap_or(0.0));
        self.peer_us.filter(|peer_us| *peer_us > 0.0).map(|peer_us| ours_us / peer_us)
    }
}

#[derive(Debug)]
pub(super) struct Results<'a> {
    pub(super) filter: Option<&'a str>,
    pub(super) lines: Vec<Line>,
    /// What could not be timed, and why.
    pub(super) failures: Vec<String>,
}

impl Results<'_> {
    pub(super) fn wants(&self, name: &str) -> bool {
        self.filter.is_none_or(|filter| name.contains(filter))
    }

    pub(super) fn add(&mut self, name: &str, lines: Result<Vec<Line>, String>) {
        output::note(&format!("{name}: {}\n", if lines.is_ok() { "done" } else { "failed" }));
        match lines {
            Ok(lines) => self.lines.extend(lines),
            Err(error) => self.failures.push(format!("{name} was not timed: {error}")),
        }
    }

    pub(super) fn table(&self) -> String {
        let mut table = report::table(&["row", "ratio", "ours us", "binary us", "peer us", "peer"]);
        let cell =
            |number: Option<f64>| number.map_or_else(|| "-".to_owned(), |number| format!("{number:.2}"));
        for line in &self.lines {
            let numbers = [line.ratio(), Some(line.ours_us), line.binary_us, line.peer_us].map(cell);
            table.add_row([line.name.clone()].into_iter().chain(numbers).chain([line.peer.clone()]));
        }
        table.to_string()
    }
}
