//! Moves a parsed command into the database of its connection.

use super::commands::Op;
use super::description::{Names, Takes};
use super::keys::KeyType;
use crate::database::{Database, split};
use crate::feature_level::{FeatureLevel, LevelChange};
use crate::long_keys::is_long;
use crate::reply::{Code, Failure};

impl Op {
    /// Qualifies the keys of a command that has just been parsed.
    ///
    /// # Errors
    /// If COPY or MOVE has the same source and destination.
    pub fn qualify(&mut self, database: Database) -> Result<(), Failure> {
        match self.takes() {
            Takes::Key(key) => database.qualify(key),
            Takes::Keys(keys) => keys.iter_mut().for_each(|key| database.qualify(key)),
            Takes::TwoKeys(from, to) => {
                database.qualify(from);
                database.qualify(to);
            }
            Takes::Pairs(op) => op.pairs.iter_mut().for_each(|(key, _)| database.qualify(key)),
            Takes::Copy(op) => {
                database.qualify(&mut op.from);
                op.database.0.take().unwrap_or(database).qualify(&mut op.to);
                if op.from == op.to {
                    let text = "source and destination objects are the same".to_owned();
                    return Err(Failure { code: Code::Err, text });
                }
            }
            Takes::Scan(_) | Takes::Database(_) if database == Database::FIRST => {}
            Takes::Scan(op) => op.scope.0.get_or_insert_default().database = database,
            Takes::Database(other_form) => *self = other_form(database),
            Takes::RightsAndKey(op) => {
                if let Some(key) = &mut op.result {
                    database.qualify(key);
                }
            }
            Takes::Nothing | Takes::Owners(_) | Takes::Rights(_) => {}
        }
        Ok(())
    }

    /// Returns true if the command reads or writes keys, so that its connection needs a database.
    pub(crate) fn needs_database(&self) -> bool {
        matches!(self.describe().names, Names::AllKeys(_) | Names::KeysFrom(_)) || !self.keys().is_empty()
    }

    /// Like `level`, for a command whose keys are qualified. A node of an earlier release may send
    /// a plain name that only looks so.
    #[must_use]
    pub fn qualified_level(&self) -> FeatureLevel {
        let needed = self.keys().into_iter().filter_map(|key| {
            let has_mark = split(key).1.len() < key.len();
            if is_long(key) {
                Some(LevelChange::LongKeys)
            } else {
                has_mark.then_some(LevelChange::Databases)
            }
        });
        needed.map(LevelChange::level).fold(self.level(), FeatureLevel::max)
    }

    /// Gives a command the form for a cluster that has only strings in database 0, if there is one.
    pub fn simplify_for_one_database(&mut self) {
        match self {
            Self::FlushAll => *self = Self::FlushDb,
            Self::Scan(op) => {
                let scope = op.scope.0.take_if(|scope| scope.database == Database::FIRST);
                op.none |= scope.is_some_and(|scope| scope.only == Some(KeyType::Hash));
            }
            _ => {}
        }
    }
}
