//! Moves a parsed command into the database of its connection.

use super::commands::Op;
use super::description::{Names, Takes};
use crate::database::Database;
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
        matches!(self.describe().names, Names::AllKeys(_) | Names::KeysFrom(_) | Names::Prefix(_))
            || !self.keys().is_empty()
    }
}
