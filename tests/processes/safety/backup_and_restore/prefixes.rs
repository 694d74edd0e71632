//! Followers of a prefix over RESP, in 16 shards, through kills, cuts and a restore.
//!
//! Each write gives all keys of one tag the same number, so a view with two numbers for a tag has
//! never existed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::external_programs::or_skip;
use quorate_harness::network_namespaces::Network;
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::users::{PASSWORD, add_user};
use quorate_harness::{Cluster, Scratch, poll};

use super::{restore_node, save};

const TAGS: usize = 6;

type View = BTreeMap<String, String>;

#[derive(Default)]
struct Followers {
    views: [Mutex<View>; 3],
    is_over: AtomicBool,
}

/// Ends the followers, also after a panic.
struct End<'a>(&'a Followers);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

impl Followers {
    /// Keeps its revision through every fault.
    fn follow(&self, number: usize, address: SocketAddr, user: Option<&str>) {
        let (mut revision, mut client) = ("0".to_owned(), None);
        let connect = || {
            let mut client = RespClient::try_new(address)?;
            let is_in = user.is_none_or(|user| {
                client.try_ask(["AUTH", user, PASSWORD]).is_some_and(|it| it.text() == "OK")
            });
            is_in.then_some(client)
        };
        while !self.is_over.load(Ordering::Relaxed) {
            let reply = client.as_mut().and_then(|it: &mut RespClient| {
                it.try_ask(["GETPREFIX", "p/", "AFTER", &revision, "WAIT", "2s"])
            });
            let Some([_, new_revision, _, full, _, values, _, deleted]) = reply.as_ref().map(Value::elements)
            else {
                client = poll("a node", || {
                    if self.is_over.load(Ordering::Relaxed) { Some(None) } else { connect().map(Some) }
                });
                continue;
            };
            revision = new_revision.text();
            let mut view = self.views[number].lock().unwrap();
            view.retain(|name, _| {
                full.text() == "0" && !deleted.elements().iter().any(|it| it.text() == *name)
            });
            view.extend(values.elements().chunks(2).map(|pair| (pair[0].text(), pair[1].text())));
            for tag in 0..TAGS {
                assert_eq!(
                    view.get(&format!("p/{{{tag}}}a")),
                    view.get(&format!("p/{{{tag}}}b")),
                    "{view:?}"
                );
            }
        }
    }

    fn await_view(&self, numbers: &[usize], expected: &View) {
        for number in numbers {
            poll("the present view", || (*self.views[*number].lock().unwrap() == *expected).then_some(()));
        }
    }
}

/// Writes the keys of all tags but one, which it deletes. Returns the new state.
fn write(cluster: &Cluster, node: usize, round: usize) -> View {
    let (mut client, mut state) = (cluster.root(node), View::new());
    for tag in 0..TAGS {
        let [a, b] = ["a", "b"].map(|name| format!("p/{{{tag}}}{name}"));
        let is_deleted = tag == round % TAGS;
        let line = if is_deleted { format!("DEL {a} {b}") } else { format!("MSET {a} {round} {b} {round}") };
        poll(&line, || (!client.ask(&line).starts_with('-')).then_some(()));
        if !is_deleted {
            state.extend([a, b].map(|name| (name, round.to_string())));
        }
    }
    state
}

#[test]
fn followers_reach_the_present_after_a_kill_a_cut_and_a_restore() {
    let Some(network) = or_skip(Network::new(3)) else { return };
    let mut cluster = Cluster::plan_at(network.places()).sharded().spawned();
    let (followers, scratch) = (&Followers::default(), Scratch::new());
    let file = scratch.path().join("backup");
    std::thread::scope(|scope| {
        let _end = End(followers);
        for (number, address) in (1..=3).map(|id| cluster.address(id)).enumerate() {
            scope.spawn(move || followers.follow(number, address, None));
        }
        let saved = write(&cluster, 1, 1);
        followers.await_view(&[0, 1, 2], &saved);
        assert_eq!(save(&cluster, 1, &file).code, Some(0));

        cluster.kill(1);
        followers.await_view(&[1, 2], &write(&cluster, 2, 2));
        cluster.spawn(1);
        cluster.wait_ready(1);
        followers.await_view(&[0, 1, 2], &write(&cluster, 1, 3));

        let links = [(3, 1), (3, 2), (1, 3), (2, 3)];
        for (from, to) in links {
            network.cut(from, to);
        }
        let state = write(&cluster, 1, 4);
        followers.await_view(&[0, 1], &state);
        for (from, to) in links {
            network.heal(from, to);
        }
        followers.await_view(&[2], &state);

        (1..=3).for_each(|id| cluster.kill(id));
        for id in 1..=3 {
            cluster.wipe_founder(id);
            restore_node(&file, &cluster, id);
        }
        cluster.spawn_all();
        followers.await_view(&[0, 1, 2], &saved);
        followers.await_view(&[0, 1, 2], &write(&cluster, 3, 5));
    });
}

#[test]
fn a_user_with_the_right_to_the_prefix_follows_it_through_a_kill() {
    let mut cluster = Cluster::plan_secured(3).sharded().spawned();
    add_user(&cluster, "reader", "+getprefix %R~p/*");
    let followers = &Followers::default();
    std::thread::scope(|scope| {
        let _end = End(followers);
        for (number, address) in (1..=3).map(|id| cluster.address(id)).enumerate() {
            scope.spawn(move || followers.follow(number, address, Some("reader")));
        }
        followers.await_view(&[0, 1, 2], &write(&cluster, 1, 1));
        cluster.crash(2);
        followers.await_view(&[0, 1, 2], &write(&cluster, 3, 2));
    });
}
