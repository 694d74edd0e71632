//! Which names the calls of a handler may use. Calls cannot overlap, because each borrows its job
//! mutably, so this rule has less to decide than in the other languages.

use std::collections::HashSet;

use quorate_protocol::limits::ENTRY_NAME_MAX;

#[derive(Default)]
pub(crate) struct Overlap {
    names: HashSet<String>,
}

impl Overlap {
    /// Takes the name of a call, or says what is wrong with it.
    pub(crate) fn claim(&mut self, name: &str) -> Result<(), String> {
        if name.is_empty() || name.len() > ENTRY_NAME_MAX {
            return Err(format!("a name must have 1 to {ENTRY_NAME_MAX} bytes, not {}", name.len()));
        }
        if !self.names.insert(name.to_owned()) {
            return Err(format!("the name {name:?} is used twice; in a loop, add the index to it"));
        }
        Ok(())
    }

    pub(crate) fn is_claimed(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Frees the name of a cancelled call, so that the handler can repeat it.
    pub(crate) fn unclaim(&mut self, name: &str) {
        self.names.remove(name);
    }
}
