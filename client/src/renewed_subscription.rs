//! What subscriptions of topics and of channels have in common: the client subscribes again on each
//! new connection, until the subscription is closed or dropped.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::reply::Code;
use tokio::task::JoinHandle;

use crate::error::Error;
use crate::transport::{Inbox, Registration, Request, Transport};

/// The pause before a subscription is retried after a temporary error.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The pause before a subscription is retried after `-OOM`.
const FULL_NODE_PAUSE: Duration = Duration::from_secs(1);

/// A subscription that survives reconnects. Its owner must end it, with `unsubscribe` or
/// `unsubscribe_in_background`.
#[derive(Debug)]
pub(crate) struct RenewedSubscription<M> {
    pub(crate) inbox: Arc<Inbox<M>>,
    transport: Arc<Transport>,
    renewal: JoinHandle<()>,
    unsubscribe: Request,
    /// This is dropped only after the reply to `unsubscribe`. Otherwise the client could subscribe
    /// again earlier, and a node may execute the new request before `unsubscribe`.
    registration: Option<Registration<M>>,
}

impl<M: Send + 'static> RenewedSubscription<M> {
    pub(crate) fn start(
        transport: &Arc<Transport>,
        registration: Registration<M>,
        subscribe: Request,
        unsubscribe: Request,
    ) -> Self {
        let (transport, inbox) = (Arc::clone(transport), Arc::clone(&registration.inbox));
        let renewal = tokio::spawn(renew(Arc::clone(&transport), subscribe, Arc::clone(&inbox)));
        Self { inbox, transport, renewal, unsubscribe, registration: Some(registration) }
    }

    /// Ends the subscription. The inbox keeps the messages that have arrived.
    pub(crate) async fn unsubscribe(&mut self) -> Result<(), Error> {
        self.renewal.abort();
        let result = self.transport.send(self.unsubscribe.clone()).await;
        self.registration = None;
        match result {
            // If the connection broke, the subscription has ended with it.
            Ok(_) | Err(Error::Lost(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Ends the subscription without waiting, unless it has ended already. Then runs `afterwards`.
    pub(crate) fn unsubscribe_in_background(&mut self, afterwards: impl Future + Send + 'static) {
        self.renewal.abort();
        let Some(registration) = self.registration.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (transport, unsubscribe) = (Arc::clone(&self.transport), self.unsubscribe.clone());
        runtime.spawn(async move {
            let _ = transport.send(unsubscribe).await;
            drop(registration);
            afterwards.await;
        });
    }
}

/// Subscribes on each new connection, until the cluster rejects the subscription or the login, or
/// the client is closed.
async fn renew<M>(transport: Arc<Transport>, subscribe: Request, inbox: Arc<Inbox<M>>) {
    let mut subscribed_on = 0;
    loop {
        let connection = match transport.state.reconnected_or_refused(subscribed_on).await {
            Ok(connection) => connection,
            Err(refusal) => return inbox.end(refusal),
        };
        match transport.send(subscribe.clone()).await {
            Ok(_) => {
                subscribed_on = connection;
                inbox.activate();
            }
            // Consumers are what empties a full node, so a reconnect must not end them.
            Err(error) if subscribed_on > 0 && error.code() == Some(Code::Oom) => {
                tokio::time::sleep(FULL_NODE_PAUSE).await;
            }
            Err(error @ (Error::Refused(_) | Error::Closed)) if !error.is_retryable() => {
                return inbox.end(error);
            }
            // All other errors are temporary, so the command is sent again. If the first one took
            // effect, the second one changes nothing.
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
