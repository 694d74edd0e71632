//! Why messages have last failed in their groups. A dead letter stores its reason itself.
//!
//! These rows stay in memory, and a full node must still accept NACK. So in a flood of failures,
//! only the beginnings of further reasons are stored.

use quorate_protocol::limits::{REASON_BYTES_MAX, SHORT_REASON_BYTES};
use quorate_protocol::op::cut_text;

use crate::state::ordered_table::Table;
use crate::state::queues::types::{DeliveryKey, Reason};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(super) struct Reasons {
        replicated {
            rows: Table<DeliveryKey, Reason> = Table::new(TableId::Reasons),
        }
        local {
            bytes: usize,
        }
    }
}

impl Reasons {
    pub(super) fn get(&self, key: DeliveryKey) -> Option<&Reason> {
        self.rows.get(&key)
    }

    /// Replaces a reason. It is cut if all others have `max_bytes` already. Returns its length.
    pub(super) fn insert(&mut self, key: DeliveryKey, reason: &Reason, max_bytes: usize) -> usize {
        self.remove(key);
        let text = cut_text(
            &reason.text,
            if self.bytes < max_bytes { REASON_BYTES_MAX } else { SHORT_REASON_BYTES },
        );
        let length = text.len();
        self.bytes += length;
        self.rows.insert(key, Reason { text, time: reason.time });
        length
    }

    pub(super) fn remove(&mut self, key: DeliveryKey) {
        if !self.rows.is_empty() {
            self.bytes -= self.rows.remove(&key).map_or(0, |reason| reason.text.len());
        }
    }
}
