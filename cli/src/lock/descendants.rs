//! Finds the processes that the program has started, directly or not.
//!
//! A process group would not do: a process can leave it, and only one group can read the terminal.
//! On Linux, this process becomes the parent of all orphans below it. Other systems give them to
//! process 1, so there a descendant must have been seen before its parent ended.

use std::collections::BTreeSet;
use std::io;

use super::process_table::{self, Process, Row};

pub(super) struct Descendants {
    /// What was below this process before the program, as after `tunnel & exec quorate lock …`.
    inherited: BTreeSet<Process>,
    known: BTreeSet<Process>,
    /// The id of the guard, which stands between this process and the program.
    guard: Option<u32>,
    adopts_orphans: bool,
}

impl Descendants {
    /// Must be called before the program starts.
    pub(super) fn follow() -> Self {
        let mut new = Self {
            inherited: BTreeSet::new(),
            known: BTreeSet::new(),
            guard: None,
            adopts_orphans: adopt_orphans(),
        };
        // The program also runs without the list. The error is reported when the list is needed.
        let _ = new.refresh();
        new.inherited = std::mem::take(&mut new.known);
        new
    }

    /// Leaves the guard out of the list, but not its descendants.
    pub(super) fn spare_guard(&mut self, id: u32) {
        self.guard = Some(id);
    }

    /// Returns true if orphans are lost unless `refresh` is called often.
    pub(super) fn needs_polling(&self) -> bool {
        !self.adopts_orphans
    }

    /// The ids that the last `refresh` has found.
    pub(super) fn last_found(&self) -> impl Iterator<Item = u32> {
        self.known.iter().map(|process| process.id)
    }

    /// Returns the program and its descendants as far as they run, each after its parent.
    pub(super) fn refresh(&mut self) -> io::Result<Vec<Row>> {
        let mut rest = process_table::read()?;
        rest.retain(|row| !self.inherited.contains(&row.process));
        let is_known = |row: &Row| self.known.contains(&row.process);
        let known_ids: BTreeSet<u32> =
            rest.iter().filter(|row| is_known(row)).map(|row| row.process.id).collect();
        let own_id = std::process::id();
        let is_top =
            |row: &mut Row| row.parent == own_id || (is_known(row) && !known_ids.contains(&row.parent));
        let mut found: Vec<Row> = rest.extract_if(.., is_top).collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|row| row.process.id) {
            found.extend(rest.extract_if(.., |row| row.parent == parent));
            next += 1;
        }
        found.retain(|row| Some(row.process.id) != self.guard);
        self.known = found.iter().map(|row| row.process.clone()).collect();
        Ok(found)
    }
}

/// An emulator or a sandbox may refuse this.
#[cfg(target_os = "linux")]
fn adopt_orphans() -> bool {
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn adopt_orphans() -> bool {
    false
}
