//! The numbered databases, and the names by which nodes tell their keys apart.
//!
//! The client's node qualifies each key after it has checked the rights. From there on, logs,
//! caches and messages use the qualified key, and need not know about databases.
//!
//! Invariants:
//! - `split` undoes `qualify` for every name, so no name reaches another database.
//! - A name in database 0 is its own qualified key, unless it begins with `MARK`.
//! - Only requests of `LevelChange::Databases` have qualified keys. Rows store plain names, so a
//!   key from an earlier level stays in database 0 whatever its name is.

use core::fmt;
use core::str::FromStr;

use bytes::Bytes;

use crate::limits::DATABASES;
use crate::wire::{Malformed, Wire};

/// A qualified key is this mark, the number of the database, and the name.
const MARK: &[u8; 7] = b"\xf9\xc1QDB\xc0\x8e";

/// A database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Database(u8);

impl Database {
    /// Database 0, in which each connection begins.
    pub const FIRST: Self = Self(0);

    /// Returns `None` if there is no database with this number.
    pub fn new(number: impl TryInto<u8>) -> Option<Self> {
        number.try_into().ok().filter(|number| usize::from(*number) < DATABASES).map(Self)
    }

    /// The number, as an index.
    #[must_use]
    pub fn slot(self) -> usize {
        self.0.into()
    }

    #[inline]
    fn needs_mark(self, name: &[u8]) -> bool {
        self != Self::FIRST || name.starts_with(MARK)
    }

    /// Turns a name in this database into a qualified key.
    #[inline]
    pub fn qualify(self, name: &mut Bytes) {
        if self.needs_mark(name) {
            *name = self.key(name);
        }
    }

    /// Returns the qualified key for a name, as a copy.
    #[must_use]
    pub fn key(self, name: &[u8]) -> Bytes {
        if !self.needs_mark(name) {
            return Bytes::copy_from_slice(name);
        }
        let mut key = Vec::with_capacity(MARK.len() + 1 + name.len());
        self.key_in(name, &mut key);
        key.into()
    }

    /// Like `key`, for many names in turn: it copies into `buffer`, and only if it must.
    #[inline]
    pub fn key_in<'a>(self, name: &'a [u8], buffer: &'a mut Vec<u8>) -> &'a [u8] {
        if !self.needs_mark(name) {
            return name;
        }
        buffer.clear();
        buffer.reserve(MARK.len() + 1 + name.len());
        buffer.extend_from_slice(MARK);
        buffer.push(self.0);
        buffer.extend_from_slice(name);
        buffer
    }
}

/// Returns the database and the name of a qualified key.
#[inline]
#[must_use]
pub fn split(key: &[u8]) -> (Database, &[u8]) {
    match key.strip_prefix(MARK) {
        Some([number, name @ ..]) if usize::from(*number) < DATABASES => (Database(*number), name),
        _ => (Database::FIRST, key),
    }
}

/// Returns the name of a qualified key, as clients know it.
#[must_use]
pub fn name_of(key: &Bytes) -> Bytes {
    key.slice_ref(split(key).1)
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Wire for Database {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Self::new(u8::take(input)?).ok_or(Malformed("unknown database"))
    }
}

/// A set of databases. As text, it is `all` or a list such as `1,4-7`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DatabaseSet(u16);

const _: () = assert!(DATABASES == u16::BITS as usize, "each database has a bit");

impl DatabaseSet {
    /// All databases.
    pub const ALL: Self = Self(u16::MAX);

    /// Adds a database.
    #[inline]
    pub fn insert(&mut self, database: Database) {
        self.0 |= 1 << database.0;
    }

    /// Returns true if the set has this database.
    #[must_use]
    pub fn contains(self, database: Database) -> bool {
        self.0 >> database.0 & 1 == 1
    }

    /// Returns the databases that both sets have.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns true if the set has no database.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The databases in ascending order.
    #[inline]
    pub fn iter(mut self) -> impl Iterator<Item = Database> {
        core::iter::from_fn(move || {
            let lowest = Database::new(self.0.trailing_zeros())?;
            self.0 &= self.0 - 1;
            Some(lowest)
        })
    }
}

impl Wire for DatabaseSet {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        u16::take(input).map(Self)
    }
}

impl FromStr for DatabaseSet {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ADVICE: &str = "write all, or numbers from 0 to 15, as in 1,4-7";
        if text.trim().eq_ignore_ascii_case("all") {
            return Ok(Self::ALL);
        }
        let number = |text: &str| Database::new(text.trim().parse::<u8>().ok()?);
        let mut set = Self::default();
        for item in text.split(',').filter(|item| !item.trim().is_empty()) {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            let (first, last) = number(first).zip(number(last)).filter(|(a, b)| a <= b).ok_or(ADVICE)?;
            (first.0..=last.0).for_each(|number| set.insert(Database(number)));
        }
        if set == Self::default() { Err(ADVICE) } else { Ok(set) }
    }
}

impl fmt::Display for DatabaseSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return f.write_str("all");
        }
        f.write_str(&self.iter().map(|database| database.to_string()).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_reaches_another_database() {
        let (once, twice) = (Database(1).key(b"k"), Database(0).key(&Database(1).key(b"k")));
        for name in [&b"k"[..], &MARK[..6], MARK, &once[..8], &once, &twice, &Database(16).key(b"k")] {
            for database in DatabaseSet::ALL.iter() {
                assert_eq!(split(&database.key(name)), (database, name));
                assert_eq!(database.key_in(name, &mut vec![1]), database.key(name));
            }
        }
    }

    #[test]
    fn sets_are_read_as_people_write_them() {
        for (text, set) in [(" ALL", "all"), ("0-15", "all"), ("15", "15"), ("4 - 6, 1,1,", "1,4,5,6")] {
            assert_eq!(text.parse::<DatabaseSet>().unwrap().to_string(), set);
        }
        for text in ["", ",", "16", "-1", "3-1", "1-", "none", "1;2"] {
            assert!(text.parse::<DatabaseSet>().is_err(), "{text}");
        }
    }
}
