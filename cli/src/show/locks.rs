//! `quorate show locks`: the holders of locks, and who waits for whom.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error};
use serde_json::json;

use super::requests::{self, Selection};
use crate::cells;
use crate::fields::{bytes_in, field, items, number_in};
use crate::output::{Screen, drop_empty_columns, heading, json};

/// A table has at most this many holders, and as many waiters, of one lock.
const ROWS_PER_LOCK_MAX: usize = 10;
/// The row of a waiter names at most this many holders.
const NAMED_HOLDERS_MAX: usize = 3;
/// LOCKS lists by name and counts holders. So it must list more than is shown, to find the locks
/// with waiters among those that match, and to get past a lock with many holders.
const LISTED_HOLDERS: usize = 5000;

/// These columns appear only if a lock belongs to a job or a worker.
const USER_COLUMNS: [&str; 2] = ["job", "worker"];

/// Returns true if there are further locks.
pub(super) async fn show(client: &Client, screen: &Screen, selection: &Selection) -> Result<bool, Error> {
    let (names, has_more) = choose(client, selection).await?;
    let locks = requests::describe(client, "LOCKINFO", names.iter().map(Vec::as_slice)).await;
    let mut locks = locks.into_iter().collect::<Result<Vec<_>, _>>()?;
    locks.retain(|lock| number_in(lock, "holding") != Some(0) || number_in(lock, "waiting") != Some(0));
    locks.sort_by_key(|lock| Reverse(number_in(lock, "waiting")));
    if !locks.is_empty() {
        let workers = super::workers::read(client, b"*", selection).await;
        locks.iter_mut().for_each(|lock| workers.add_lock_users(lock));
    }
    if screen.is_json() {
        screen.value(&json!({ "locks": locks.iter().map(json).collect::<Vec<_>>(), "more": has_more }));
        return Ok(has_more);
    }
    let mut holders = vec![heading(&[
        "lock", "holder", "mode", "token", "held", "ttl", "node", "client", "waiters", "job", "worker",
    ])];
    holders.extend(locks.iter().flat_map(|lock| rows(lock, "holders", "holding", holder_cells)));
    drop_empty_columns(&mut holders, &USER_COLUMNS);
    screen.table(&holders);
    let mut waiters =
        vec![heading(&["lock", "waiter", "mode", "waited", "node", "client", "waits for", "job", "worker"])];
    waiters.extend(locks.iter().flat_map(|lock| rows(lock, "waiters", "waiting", waiter_cells)));
    if waiters.len() > 1 {
        screen.line("");
        drop_empty_columns(&mut waiters, &USER_COLUMNS);
        screen.table(&waiters);
    }
    Ok(has_more)
}

/// Returns the names of the locks to show, and whether there are more.
async fn choose(client: &Client, selection: &Selection) -> Result<(Vec<Vec<u8>>, bool), Error> {
    let count = selection.count;
    let add = |rows: &mut Vec<Reply>, page| {
        rows.extend(page);
        if rows.len() < LISTED_HOLDERS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let holders = requests::list(client, "LOCKS", selection, LISTED_HOLDERS, add).await?;
    let mut waiters = holders.iter().map(|row| (bytes_in(row, "name").to_vec(), 0)).collect();
    match count_waiters(client, selection, &mut waiters).await {
        // The user may lack LOCKWAITS. Without a cursor, it also needs the right to all names, and
        // its reply has a limit.
        Err(error) if matches!(error.code(), Some(Code::NoPerm | Code::TooBig)) => {}
        result => result?,
    }
    let mut names: Vec<_> = waiters.into_iter().collect();
    names.sort_by_key(|&(_, waiters)| Reverse(waiters));
    let has_more = names.len() > count || selection.is_partial() || holders.len() >= LISTED_HOLDERS;
    Ok((names.into_iter().take(count).map(|(name, _)| name).collect(), has_more))
}

/// Counts the waiters of the selected locks in `waiters`, which has the names of some of them.
async fn count_waiters(
    client: &Client,
    selection: &Selection,
    waiters: &mut BTreeMap<Vec<u8>, usize>,
) -> Result<(), Error> {
    let count_page = |rows: Vec<Reply>| {
        rows.iter().for_each(|row| *waiters.entry(bytes_in(row, "name").to_vec()).or_default() += 1);
        ControlFlow::Continue(())
    };
    requests::pages(client, "LOCKWAITS", selection, count_page).await
}

/// Returns the rows for the field `list` of LOCKINFO. The field `total` has its full length.
fn rows(
    lock: &Reply,
    list: &str,
    total: &str,
    details: fn(&Reply, &Reply) -> Vec<String>,
) -> Vec<Vec<String>> {
    let name = cells::name(bytes_in(lock, "name"));
    let row = |entry: &Reply| {
        let mode = String::from_utf8_lossy(bytes_in(entry, "mode")).into_owned();
        let user = vec![job_cell(entry), cells::name_in(entry, "worker")];
        [vec![name.clone(), cells::name(bytes_in(entry, "owner")), mode], details(lock, entry), user].concat()
    };
    let mut rows: Vec<_> = items(field(lock, list)).iter().take(ROWS_PER_LOCK_MAX).map(row).collect();
    if let Some(more @ 1..) = number_in(lock, total).and_then(|total| total.checked_sub(rows.len() as u64)) {
        rows.push(vec![name.clone(), format!("({more} more)")]);
    }
    rows
}

fn job_cell(entry: &Reply) -> String {
    match (bytes_in(entry, "topic"), number_in(entry, "job")) {
        (topic @ [_, ..], Some(id)) => format!("{} {id}", cells::name(topic)),
        (_, id) => cells::number(id),
    }
}

fn holder_cells(lock: &Reply, holder: &Reply) -> Vec<String> {
    let [token, node, client] =
        ["token", "node", "client"].map(|name| cells::number(number_in(holder, name)));
    let [held, ttl] = ["held", "ttl"].map(|name| cells::duration(number_in(holder, name)));
    vec![token, held, ttl, node, client, cells::number(number_in(lock, "waiting"))]
}

fn waiter_cells(lock: &Reply, waiter: &Reply) -> Vec<String> {
    let [node, client] = ["node", "client"].map(|name| cells::number(number_in(waiter, name)));
    // A shared holder that wants the lock exclusively does not wait for itself.
    let holders = items(field(lock, "holders")).iter().map(|holder| bytes_in(holder, "owner"));
    let holders: Vec<_> = holders.filter(|holder| *holder != bytes_in(waiter, "owner")).collect();
    let mut names: Vec<_> =
        holders.iter().take(NAMED_HOLDERS_MAX).map(|holder| cells::name(holder)).collect();
    if holders.len() > names.len() {
        names.push("(and more)".to_owned());
    }
    vec![cells::duration(number_in(waiter, "waited")), node, client, names.join(", ")]
}
