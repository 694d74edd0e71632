//! The connections of a client: the main one, and further ones for the waiting reads of observers.
//!
//! A node accepts a limited number of waiting requests on a connection. So each observer has a
//! *place* on a connection, which stays taken until its last read has ended.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::caller_turns::{Fills, OwnerTurns};
use crate::membership::Memberships;
use crate::topic_setup::TopicSetups;
use crate::transport::{CONCURRENT_CALLS_MAX, Transport};

/// The places on the main connection. The rest of its waiting requests is left to LOCK and FETCH.
const MAIN_PLACES: usize = 128;

/// Each reference is a taken place. The connection ends with the last one.
#[derive(Debug)]
struct CloseOnDrop(Arc<Transport>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The right to have one waiting read at a time on a connection.
#[derive(Debug)]
pub(crate) struct Place(Arc<CloseOnDrop>);

impl Place {
    pub(crate) fn transport(&self) -> &Transport {
        &self.0.0
    }
}

/// What the clones of a `Client` share. Dropping it closes all connections.
#[derive(Debug)]
pub(crate) struct Connections {
    main: Arc<CloseOnDrop>,
    further: Mutex<Vec<Weak<CloseOnDrop>>>,
    pub(crate) memberships: Memberships,
    pub(crate) setups: TopicSetups,
    pub(crate) owner_turns: OwnerTurns,
    pub(crate) fills: Fills,
}

impl Connections {
    pub(crate) fn new(main: Arc<Transport>) -> Self {
        Self {
            main: Arc::new(CloseOnDrop(main)),
            further: Mutex::default(),
            memberships: Memberships::default(),
            setups: TopicSetups::default(),
            owner_turns: OwnerTurns::default(),
            fills: Fills::default(),
        }
    }

    pub(crate) fn main(&self) -> &Arc<Transport> {
        &self.main.0
    }

    /// Takes a place on the first connection that has one, or opens another connection.
    pub(crate) fn place(&self) -> Place {
        let mut further = self.further.lock();
        if Arc::strong_count(&self.main) <= MAIN_PLACES || self.main().is_closed() {
            return Place(Arc::clone(&self.main));
        }
        further.retain(|connection| connection.strong_count() > 0);
        let has_room = |connection: &&Weak<CloseOnDrop>| connection.strong_count() < CONCURRENT_CALLS_MAX;
        Place(further.iter().filter(has_room).find_map(Weak::upgrade).unwrap_or_else(|| {
            let connection = Arc::new(CloseOnDrop(self.main().start_another()));
            further.push(Arc::downgrade(&connection));
            connection
        }))
    }

    /// Closes all connections, and returns them.
    pub(crate) fn close(&self) -> Vec<Arc<Transport>> {
        // First the main connection, so that `place` opens no further one.
        self.main().close();
        let further = self.further.lock();
        let further = further.iter().filter_map(Weak::upgrade).map(|connection| Arc::clone(&connection.0));
        further.inspect(|transport| transport.close()).chain([Arc::clone(self.main())]).collect()
    }

    pub(crate) async fn shutdown(&self) {
        self.main().end_work().await;
        for transport in self.close() {
            transport.disconnected().await;
        }
    }
}

impl Drop for Connections {
    fn drop(&mut self) {
        self.close();
    }
}
