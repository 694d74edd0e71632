//! The texts of the Lua scripts that SCRIPT LOAD has stored. The engine never runs them.
//!
//! Invariant: the texts have at most `SCRIPTS_BYTES_MAX` bytes together. If a new one needs more,
//! those that were loaded least recently are removed. A client then gets `-NOSCRIPT` and loads its
//! script again, as client libraries do.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::SCRIPTS_BYTES_MAX;
use quorate_protocol::op::SaveScript;
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Malformed;
use quorate_protocol::wire_struct;

use crate::collections::compact_bytes::compact_bytes;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::activity::{ActivityCounter, DropCause};
use crate::state::inventory::{Item, Listed};
use crate::state::ordered_table::{Table, take_row};
use crate::state::outcome::Ctx;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, tables};

wire_struct! {
    /// A stored script.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Script {
        /// The text.
        pub text: Bytes,
        /// The log position of the last SCRIPT LOAD, as a number (`LogPos::serial`).
        pub loaded: u64,
    }
}

tables! {
    /// The stored scripts, by the SHA-1 of their texts.
    pub struct Scripts {
        replicated {
            rows: Table<Bytes, Script> = Table::new(TableId::Scripts),
        }
        local {
            /// The scripts in the order in which they were last loaded.
            by_age: BTreeMap<u64, Bytes>,
            /// The total length of the texts.
            bytes: usize,
            pub(super) activity: ActivityCounter,
            pub(super) bug: ActiveBug,
        }
    }
}

impl Scripts {
    /// Applies SCRIPT LOAD. Returns the SHA-1 of the script.
    pub fn save(&mut self, ctx: &Ctx, op: SaveScript) -> Reply {
        let sha = compact_bytes(op.sha);
        self.remove(&sha);
        self.add(sha.clone(), Script { text: compact_bytes(op.text), loaded: ctx.at.serial() });
        while self.bytes + usize::from(self.bug.is(Bug::ScriptEvictedEarly)) > SCRIPTS_BYTES_MAX
            && let Some((_, oldest)) = self.by_age.first_key_value()
        {
            let oldest = oldest.clone();
            self.remove(&oldest);
            self.activity.count_drop(DropCause::ScriptLimit);
        }
        Reply::Bulk(sha)
    }

    /// Applies SCRIPT FLUSH: removes all scripts.
    pub fn delete_all(&mut self) -> Reply {
        while let Some((_, sha)) = self.by_age.first_key_value() {
            let sha = sha.clone();
            self.remove(&sha);
        }
        Reply::OK
    }

    /// The text of a script, or nil.
    #[must_use]
    pub fn read(&self, sha: &Bytes) -> Reply {
        self.rows.get(sha).map_or(Reply::Nil, |script| Reply::Bulk(script.text.clone()))
    }

    /// The reply to SCRIPT EXISTS: 1 for each script that is stored, 0 for the others.
    #[must_use]
    pub fn find(&self, shas: &[Bytes]) -> Reply {
        Reply::Array(shas.iter().map(|sha| Reply::Int(i64::from(self.rows.contains(sha)))).collect())
    }

    fn add(&mut self, sha: Bytes, script: Script) {
        self.bytes += script.text.len();
        self.by_age.insert(script.loaded, sha.clone());
        self.rows.insert(sha, script);
    }

    fn remove(&mut self, sha: &Bytes) {
        if let Some(script) = self.rows.remove(sha) {
            self.bytes -= script.text.len();
            self.by_age.remove(&script.loaded);
        }
    }
}

impl Part for Scripts {
    fn list_items(&self, items: &mut Vec<Listed>) {
        for (sha, Script { text, loaded }) in self.rows.iter() {
            items.push(Item::Script { loaded: *loaded, sha: sha.clone(), bytes: text.len() }.lasting());
        }
    }

    fn load_row(&mut self, _: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        let (sha, Script { text, loaded }) = take_row::<Bytes, Script>(input)?;
        self.add(compact_bytes(sha), Script { text: Bytes::copy_from_slice(&text), loaded });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::feature_level::FeatureLevel;
    use quorate_protocol::id::{Index, LogPos};

    use super::*;
    use crate::state::tables::Tables;

    fn save(scripts: &mut Scripts, index: Index, name: &'static str, length: usize) {
        let at = LogPos { index, offset: 0 };
        let op = SaveScript { sha: name.into(), text: alloc::vec![b' '; length].into() };
        assert_eq!(
            scripts.save(&Ctx { at, time: 0, level: FeatureLevel::NEWEST }, op),
            Reply::Bulk(name.into())
        );
    }

    #[test]
    fn the_scripts_that_were_loaded_least_recently_are_removed_first() {
        let mut scripts = Scripts::default();
        let third = SCRIPTS_BYTES_MAX / 3;
        for (name, n) in ["a", "b", "c", "a", "d"].into_iter().zip(1..) {
            save(&mut scripts, n, name, third);
        }
        let names = ["a", "b", "c", "d"].map(Bytes::from);
        assert_eq!(scripts.find(&names), Reply::Array([1, 0, 1, 1].map(Reply::Int).into()));
        assert_eq!(scripts.bytes, 3 * third);
        assert_eq!(scripts.delete_all(), Reply::OK);
        assert_eq!((scripts.bytes, scripts.digest()), (0, 0));
        assert_eq!(scripts.read(&names[0]), Reply::Nil);
    }
}
