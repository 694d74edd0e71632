//! Stands for a payment service. Unlike a real one, it forgets its payments when the process exits.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::Mutex;

#[derive(Clone, Default)]
pub struct Bank(Arc<Mutex<Ledger>>);

#[derive(Default)]
struct Ledger {
    /// Cents by idempotency key.
    payments: HashMap<String, u32>,
    loses_next_reply: bool,
}

impl Bank {
    /// Returns the id of the payment. A repeated key charges nothing.
    pub async fn charge(&self, key: &str, cents: u32) -> anyhow::Result<String> {
        let mut ledger = self.0.lock().await;
        ledger.payments.entry(key.to_owned()).or_insert(cents);
        anyhow::ensure!(!std::mem::take(&mut ledger.loses_next_reply), "the bank's reply was lost");
        Ok(format!("payment-{key}"))
    }

    /// For tests: the next charge takes effect, but returns an error.
    pub async fn lose_next_reply(&self) {
        self.0.lock().await.loses_next_reply = true;
    }

    pub async fn payments(&self) -> Vec<u32> {
        self.0.lock().await.payments.values().copied().collect()
    }
}
