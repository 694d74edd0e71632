//! Clients that wait for a lock during the faults, each for one of its own. The wait must end. If
//! it ends with an error, the lock must become free although the connection stays open.

use std::rc::Rc;

use quorate_protocol::reply::Reply;

use super::client::{Client, ENDLESS_MS, FAULTS_END_US, RETRY_US};
use crate::parts::programs::{Stop, command};
use crate::replies::{elements, field};

pub(super) const CLIENTS: usize = 12;
const HOLD_MAX_MS: u64 = 1500;
const WAIT_MAX_MS: u64 = HOLD_MAX_MS + 3500;

pub(super) async fn run(client: Rc<Client>) -> Result<(), Stop> {
    while client.host.time_us() < FAULTS_END_US {
        let name = client.new_name();
        // A fault ends the attempt if it closes the connection.
        let _ = client.within(WAIT_MAX_MS, &format!("the wait for {name}"), wait(&client, &name)).await?;
        client.host.sleep(RETRY_US).await;
    }
    Ok(())
}

async fn wait(client: &Client, name: &str) -> Result<(), Stop> {
    let host = &client.host;
    client.ask_once(&format!("LOCK {name} OWNER {name} TTL {}", 1 + host.random_below(HOLD_MAX_MS))).await?;
    let (mut connection, owner) = (host.connect()?, host.pick(&["", "OWNER waiter"]));
    let request =
        connection.send(command(&format!("LOCK {name} {owner} TTL {ENDLESS_MS} WAIT {ENDLESS_MS}")), None);
    if let Reply::Int(token) = connection.reply_or_error(request).await? {
        return connection.ask(&format!("UNLOCK {name} TOKEN {token}")).await.map(drop);
    }
    while connection.is_open() {
        host.sleep(5 * RETRY_US).await;
        let info = client.ask_once(&format!("LOCKINFO {name}")).await;
        if info.is_ok_and(|info| info.is_some_and(|info| elements(field(&info, "holders")).is_empty())) {
            break;
        }
    }
    Ok(())
}
