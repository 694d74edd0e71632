//! The table of the requests that client sessions have executed, with a ring for each session.
//!
//! Each request of a session adds a row at the end of its ring, and its confirmation removes a row
//! at the front. That costs less than a tree of all rows. Digests and snapshots are those of a
//! `Table` with the key `(ClientId, u64)`.
//!
//! Invariants:
//! - `Ring::rows` is sorted by `Row::seq`, and `Ring::reply_bytes` is the sum over its rows.
//! - `digest`, `len`, `excess_bytes` and `reply_bytes` are the sums over all rings.
//! - A snapshot scan returns every row as it was when the scan began.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::RangeInclusive;
use quorate_protocol::id::ClientId;
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_struct;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Rows, excess, hash_row, take_row};
use crate::state::outcome::Requester;
use crate::state::table_id::TableId;

const ID: TableId = TableId::ExecutedRequests;
/// A ring with room for more rows gives its memory back when it is mostly empty.
const IDLE_CAPACITY_MAX: usize = 4;

wire_struct! {
    /// A request of a client session that was executed, or that still waits, for example for a
    /// lock.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Executed {
        /// The connection on which the client has sent the request last, and the number of the
        /// request on this connection. The reply goes there. The number is 0 after another attempt
        /// has got the reply of a waiting request.
        pub requester: Requester,
        /// The reply; `None` while the request still waits, for example for a lock.
        pub reply: Option<Reply>,
    }
}

/// What a stored reply counts toward the limits.
pub(super) fn size_of_reply(reply: &Reply) -> usize {
    match reply {
        Reply::Nil | Reply::Int(_) | Reply::Status(_) => 9,
        other => other.encoded_len(),
    }
}

#[derive(Clone)]
struct Row {
    seq: u64,
    hash: u64,
    excess_bytes: u64,
    request: Executed,
}

impl Row {
    fn reply_bytes(&self) -> usize {
        self.request.reply.as_ref().map_or(0, size_of_reply)
    }
}

#[derive(Default)]
struct Ring {
    rows: VecDeque<Row>,
    reply_bytes: usize,
}

impl Ring {
    /// Like `binary_search`. Most searches are for a new request, which belongs at the end.
    fn find(&self, seq: u64) -> Result<usize, usize> {
        if self.rows.back().is_none_or(|last| last.seq < seq) {
            return Err(self.rows.len());
        }
        self.rows.binary_search_by_key(&seq, |row| row.seq)
    }
}

#[derive(Default)]
struct Totals {
    digest: u64,
    len: usize,
    excess_bytes: u64,
    reply_bytes: usize,
}

impl Totals {
    fn add(&mut self, ring: &mut Ring, row: &Row) {
        let reply_bytes = row.reply_bytes();
        ring.reply_bytes += reply_bytes;
        self.reply_bytes += reply_bytes;
        self.digest = self.digest.wrapping_add(row.hash);
        self.len += 1;
        self.excess_bytes += row.excess_bytes;
    }

    fn subtract(&mut self, ring: &mut Ring, row: &Row) {
        let reply_bytes = row.reply_bytes();
        ring.reply_bytes -= reply_bytes;
        self.reply_bytes -= reply_bytes;
        self.digest = self.digest.wrapping_sub(row.hash);
        self.len -= 1;
        self.excess_bytes -= row.excess_bytes;
    }
}

#[derive(Default)]
struct SnapshotScan {
    /// The last session whose rows the scan has begun to write.
    cursor: Option<ClientId>,
    /// The unwritten rows of that session, and the old rows of later sessions that have changed.
    saved: BTreeMap<ClientId, VecDeque<Row>>,
}

#[derive(Default)]
pub(super) struct RequestRings {
    rings: BTreeMap<ClientId, Ring>,
    totals: Totals,
    scan: Option<SnapshotScan>,
    scratch: Vec<u8>,
}

impl RequestRings {
    pub(super) fn get(&self, client: ClientId, seq: u64) -> Option<&Executed> {
        let ring = self.rings.get(&client)?;
        Some(&ring.rows[ring.find(seq).ok()?].request)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ClientId, u64, &Executed)> {
        self.rings
            .iter()
            .flat_map(|(client, ring)| ring.rows.iter().map(|row| (*client, row.seq, &row.request)))
    }

    pub(super) fn count_of(&self, client: ClientId) -> usize {
        self.rings.get(&client).map_or(0, |ring| ring.rows.len())
    }

    pub(super) fn reply_bytes_of(&self, client: ClientId) -> usize {
        self.rings.get(&client).map_or(0, |ring| ring.reply_bytes)
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.totals.reply_bytes
    }

    /// Adds or replaces a row.
    pub(super) fn insert(&mut self, client: ClientId, seq: u64, request: Executed) {
        let hash = hash_row(ID, &mut self.scratch, &(client, seq), &request);
        let row = Row { seq, hash, excess_bytes: excess(ID, &self.scratch), request };
        self.save_ring(client);
        let ring = self.rings.entry(client).or_default();
        self.totals.add(ring, &row);
        match ring.find(seq) {
            Ok(at) => {
                let old = core::mem::replace(&mut ring.rows[at], row);
                self.totals.subtract(ring, &old);
            }
            Err(at) => {
                // Most sessions have one request at a time.
                if ring.rows.capacity() == 0 {
                    ring.rows.reserve_exact(1);
                }
                ring.rows.insert(at, row);
            }
        }
    }

    /// Returns the result of `change`, or `None` if there is no such row.
    pub(super) fn change<R>(
        &mut self,
        client: ClientId,
        seq: u64,
        change: impl FnOnce(&mut Executed) -> R,
    ) -> Option<R> {
        let mut request = self.get(client, seq)?.clone();
        let result = change(&mut request);
        self.insert(client, seq, request);
        Some(result)
    }

    pub(super) fn remove(&mut self, client: ClientId, seqs: RangeInclusive<u64>) {
        self.save_ring(client);
        let Some(ring) = self.rings.get_mut(&client) else { return };
        let (Ok(at) | Err(at)) = ring.find(*seqs.start());
        while ring.rows.get(at).is_some_and(|row| seqs.contains(&row.seq))
            && let Some(row) = ring.rows.remove(at)
        {
            self.totals.subtract(ring, &row);
        }
        if ring.rows.capacity() > IDLE_CAPACITY_MAX.max(4 * ring.rows.len()) {
            ring.rows.shrink_to(2 * ring.rows.len());
        }
    }

    /// Frees the ring of a session that has ended, unless it still has a row.
    pub(super) fn close(&mut self, client: ClientId) {
        if self.count_of(client) == 0 {
            self.rings.remove(&client);
        }
    }

    /// Must precede each change of a ring.
    fn save_ring(&mut self, client: ClientId) {
        if let Some(scan) = self.scan.as_mut().filter(|scan| scan.cursor < Some(client)) {
            let rows = || self.rings.get(&client).map(|ring| ring.rows.clone()).unwrap_or_default();
            scan.saved.entry(client).or_insert_with(rows);
        }
    }

    /// Removes the next row from the snapshot scan.
    fn next_scanned(&mut self) -> Option<(ClientId, Row)> {
        loop {
            let scan = self.scan.as_ref()?;
            let later = (scan.cursor.map_or(Unbounded, Excluded), Unbounded);
            let next = self.rings.range(later).next().map(|(client, _)| *client);
            if let Some(client) =
                next.filter(|next| scan.saved.keys().next().is_none_or(|first| next < first))
            {
                self.save_ring(client);
            }
            let scan = self.scan.as_mut()?;
            let mut first = scan.saved.first_entry()?;
            let client = *first.key();
            scan.cursor = Some(client);
            if let Some(row) = first.get_mut().pop_front() {
                return Some((client, row));
            }
            first.remove();
        }
    }
}

impl Rows for RequestRings {
    fn id(&self) -> TableId {
        ID
    }

    fn digest(&self) -> u64 {
        self.totals.digest
    }

    fn count(&self) -> usize {
        self.totals.len
    }

    fn excess_bytes(&self) -> u64 {
        self.totals.excess_bytes
    }

    fn clear(&mut self) {
        *self = Self::default();
    }

    fn discard_rows(&mut self, deferred: &mut DeferredDrop) {
        let Self { rings, scan, .. } = core::mem::take(self);
        let saved = scan.into_iter().flat_map(|scan| scan.saved.into_values());
        let rows = rings.into_values().map(|ring| ring.rows).chain(saved).flatten();
        deferred.push(rows.map(|row| row.reply_bytes()));
    }

    fn begin_snapshot_scan(&mut self) {
        self.scan = Some(SnapshotScan::default());
    }

    fn cancel_snapshot_scan(&mut self) {
        self.scan = None;
    }

    fn write_rows(&mut self, target: usize, out: &mut Vec<u8>) -> (u64, bool) {
        let mut rows = 0;
        while let Some((client, row)) = self.next_scanned() {
            (client, row.seq).put(out);
            row.request.put(out);
            rows += 1;
            if out.len() >= target {
                return (rows, true);
            }
        }
        self.scan = None;
        (rows, false)
    }

    fn load_row(&mut self, input: &mut Bytes) -> Result<(), Malformed> {
        let ((client, seq), request) = take_row(input)?;
        self.insert(client, seq, request);
        Ok(())
    }

    fn check_row(&mut self, input: &mut Bytes) -> Result<u64, Malformed> {
        let (key, request) = take_row::<(ClientId, u64), Executed>(input)?;
        Ok(hash_row(ID, &mut self.scratch, &key, &request))
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::id::ConnId;

    use super::*;
    use crate::state::ordered_table::Table;

    /// The rings must have the digests and the snapshots that released nodes have.
    #[test]
    fn the_rings_equal_a_table_also_in_snapshots_over_changes() {
        let (mut rings, mut table) = (RequestRings::default(), Table::new(ID));
        let (mut written, mut expected) = (Vec::new(), Vec::new());
        let (mut bits, mut snapshots) = (1u64, 0);
        for request in 0..20_000 {
            bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let [.., kind, client, seq, length] = bits.to_le_bytes();
            let (client, seq) = (ClientId(u64::from(client % 6)), u64::from(seq % 12));
            if kind % 3 == 0 {
                let seqs = seq..=seq + u64::from(length % 12);
                rings.remove(client, seqs.clone());
                rings.close(client);
                for seq in seqs {
                    table.remove(&(client, seq));
                }
            } else {
                let requester = Requester { conn: ConnId::default(), request, client: None };
                let reply = (length > 9).then(|| Reply::Bulk(alloc::vec![0; length.into()].into()));
                rings.insert(client, seq, Executed { requester, reply: reply.clone() });
                table.insert((client, seq), Executed { requester, reply });
            }
            let sums = |rows: &dyn Rows| (rows.digest(), rows.count(), rows.excess_bytes());
            assert_eq!(sums(&rings), sums(&table));
            if !rings.write_rows(0, &mut written).1 {
                assert_eq!(core::mem::take(&mut written), core::mem::take(&mut expected));
                rings.begin_snapshot_scan();
                table.begin_snapshot_scan();
                table.write_rows(usize::MAX, &mut expected);
                snapshots += 1;
            }
        }
        assert!(snapshots > 100);
    }
}
