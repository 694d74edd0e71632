//! The backlogs: in each shard, small orders stand between large mails.
//!
//! The topics of a shard share their files, so each order lies on a page of its own. A command that
//! counts messages instead of pages then reads much more than it expects.

use std::sync::LazyLock;

use quorate_harness::rng::Rng;

use super::session::{Session, Words, error_of, words};
use crate::shards::key_among;

pub(super) const ORDERS: &str = "orders";
pub(super) const MAILS: &str = "mails";
const MAIL_BYTES_MAX: usize = 128 << 10;
const BATCH_BYTES: u64 = 1 << 20;

/// Returns the name of a topic in this shard.
pub(super) fn topic(name: &str, shard: u16, shards: u16) -> String {
    format!("{{{}}}{name}", key_among(shard, shards))
}

/// Returns letters that depend only on `number`.
pub(super) fn filler(number: u64, bytes: usize) -> &'static [u8] {
    const OFFSETS: usize = 4096;
    static LETTERS: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut rng = Rng::new(0, 0);
        (0..OFFSETS + MAIL_BYTES_MAX).map(|_| rng.pick(b"abcdefghijklmnopqrstuvwxyz")).collect()
    });
    &LETTERS[Rng::new(number, 0).index(OFFSETS)..][..bytes]
}

fn body(number: u64, filler_bytes: usize) -> Vec<u8> {
    [format!("{number:016x}{filler_bytes:08x}").as_bytes(), filler(number, filler_bytes)].concat()
}

/// Returns the number of a job of a backlog, or `None` if its body is damaged.
pub(super) fn number_of(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_str_radix(str::from_utf8(bytes.get(..16)?).ok()?, 16).ok()?;
    (bytes.len() >= 24 && bytes == body(number, (bytes.len() - 24).min(MAIL_BYTES_MAX))).then_some(number)
}

/// Publishes some mails and orders. Returns the bytes that were stored.
pub(super) fn publish(session: &mut Session, shard: u16, shards: u16, rng: &mut Rng) -> u64 {
    let (mails, orders) = (topic(MAILS, shard, shards), topic(ORDERS, shard, shards));
    let mut commands: Vec<Words> = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES {
        let mail = body(rng.draw(), rng.index(MAIL_BYTES_MAX));
        bytes += mail.len() as u64;
        commands.push(words!["PUB", mails, mail]);
        commands.push(words!["PUB", orders, body(rng.draw(), rng.index(300))]);
    }
    let replies = session.send(&commands);
    let stored = commands.iter().zip(&replies).filter(|(_, reply)| error_of(reply).is_none());
    stored.map(|(command, _)| command[2].len() as u64).sum()
}
