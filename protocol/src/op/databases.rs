//! Moves a parsed command into the database of its connection.

use super::commands::Op;
use super::hashes::{HashRead, HashWrite};
use super::keys::{
    Append, BitCount, DelEx, Expire, ExpireAt, ExpireTime, FencedSet, FillV, GetBit, GetEx, GetRange, Incr,
    IncrByFloat, KeyType, Set, SetBit, SetRange, Ttl,
};
use super::waiting_reads::WaitingRead;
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
        match self {
            Self::Get(key)
            | Self::GetV(key)
            | Self::Strlen(key)
            | Self::Type(key)
            | Self::Encoding(key)
            | Self::MemoryUsage(key)
            | Self::Persist(key)
            | Self::GetDel(key)
            | Self::CacheInfo(key)
            | Self::HashGetV(key)
            | Self::Set(Set { key, .. })
            | Self::FencedSet(FencedSet { set: Set { key, .. }, .. })
            | Self::GetVAfter(WaitingRead { name: key, .. })
            | Self::HashGetVAfter(WaitingRead { name: key, .. })
            | Self::FillV(FillV { key, .. })
            | Self::GetRange(GetRange { key, .. })
            | Self::GetBit(GetBit { key, .. })
            | Self::BitCount(BitCount { key, .. })
            | Self::Ttl(Ttl { key, .. })
            | Self::ExpireTime(ExpireTime { key, .. })
            | Self::Append(Append { key, .. })
            | Self::SetRange(SetRange { key, .. })
            | Self::SetBit(SetBit { key, .. })
            | Self::Incr(Incr { key, .. })
            | Self::IncrByFloat(IncrByFloat { key, .. })
            | Self::GetEx(GetEx { key, .. })
            | Self::Expire(Expire { key, .. })
            | Self::ExpireAt(ExpireAt { key, .. })
            | Self::DelEx(DelEx { key, .. })
            | Self::HashRead(HashRead { key, .. })
            | Self::HashWrite(HashWrite { key, .. }) => database.qualify(key),
            Self::MGet(keys) | Self::Exists(keys) | Self::Del(keys) => {
                keys.iter_mut().for_each(|key| database.qualify(key));
            }
            Self::AwaitJob(op) => op.result.iter_mut().for_each(|key| database.qualify(key)),
            Self::MSet(op) => op.pairs.iter_mut().for_each(|(key, _)| database.qualify(key)),
            Self::Rename(op) => [&mut op.from, &mut op.to].into_iter().for_each(|key| database.qualify(key)),
            Self::Copy(op) | Self::Move(op) => {
                database.qualify(&mut op.from);
                op.database.0.take().unwrap_or(database).qualify(&mut op.to);
                if op.from == op.to {
                    let text = "source and destination objects are the same".to_owned();
                    return Err(Failure { code: Code::Err, text });
                }
            }
            Self::Scan(_) | Self::Keys(_) | Self::DbSize | Self::FlushDb if database == Database::FIRST => {}
            Self::Scan(op) | Self::Keys(op) => op.scope.0.get_or_insert_default().database = database,
            Self::DbSize => *self = Self::DbSizeOf(database),
            Self::FlushDb => *self = Self::FlushDbOf(database),
            Self::FlushAll => {}
            // No parser returns these. Nodes create them with qualified keys or with a database.
            Self::Versions(_)
            | Self::Gets(_)
            | Self::Stored(_)
            | Self::Reserve(_)
            | Self::EndReservation(_)
            | Self::KeysAtOnce(_)
            | Self::DbSizeOf(_)
            | Self::FlushDbOf(_) => {}
            other_read!() | other_write!() => {
                debug_assert!(
                    self.keys().is_empty(),
                    "{} has keys, so it belongs to another group",
                    self.name()
                );
            }
        }
        Ok(())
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
