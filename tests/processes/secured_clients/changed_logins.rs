//! Tests running Rust clients whose secret, CA or user changes.

use std::time::Duration;

use quorate_client::{Client, Code, Connector, Error, Options};
use quorate_harness::added_users::AddedUser;
use quorate_harness::secret::replace_file;
use quorate_harness::{Cluster, millis, poll};
use quorate_security::Secret;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::as_root;

fn connect(runtime: &Runtime, connector: Connector) -> Client {
    let minute = Duration::from_secs(60);
    let options = Options { timeout: Some(minute), retry: minute, connect: minute, ..Options::default() };
    runtime.block_on(connector.options(options).connect()).expect("the login is accepted")
}

fn connect_as(runtime: &Runtime, user: &AddedUser) -> Client {
    connect(runtime, Connector::from_url(&user.url).expect("a valid URL").ca_file(&user.ca_file))
}

#[test]
fn running_clients_follow_a_rotation_of_the_secret() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_secured(1));
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let (path, address) = (cluster.secret_file().path(), cluster.address(1).to_string());
    let root = connect(&runtime, Connector::new([address]).secret_file(&path));
    let clients = [root, connect_as(&runtime, &app)];
    let (old, new) = (cluster.secret_file().secret().clone(), Secret::generate());
    for (count, lines) in (1..).zip([&[&old, &new][..], &[&new, &old], &[&new]]) {
        // The restart makes the node read the file, and each client open a new connection.
        cluster.stop(1);
        replace_file(&app.ca_file, &lines.iter().map(|line| line.client_ca_pem()).collect::<String>());
        replace_file(&path, &lines.iter().map(|line| line.to_file_text()).collect::<String>());
        cluster.spawn(1);
        for (client, key) in clients.iter().zip(["root:n", "app:n"]) {
            assert_eq!(runtime.block_on(client.incr(key, 1)), Ok(count), "{key}");
        }
    }
    replace_file(&app.ca_file, "half a file");
    let connections = clients[1].connections();
    as_root(&cluster, "ACL SETUSER app -keys");
    poll("the loss of a right ends the connection", || {
        (clients[1].connections() > connections).then_some(())
    });
    assert_eq!(runtime.block_on(clients[1].incr("app:n", 1)), Ok(4), "the last good file still counts");
}

#[test]
fn a_client_that_has_lost_its_login_tries_seldom_and_recovers() {
    let (runtime, cluster) = (Runtime::new().expect("a runtime"), Cluster::start_secured(1));
    let client = connect_as(&runtime, &AddedUser::add(&cluster, "app --prefix app:"));
    let get = || runtime.block_on(client.get("app:k"));
    let start_ms = millis();
    as_root(&cluster, "ACL SETUSER app off");
    poll("the third failed login", || {
        assert_eq!(get().as_ref().map_err(Error::code), Err(Some(Code::NoAuth)));
        let log: Value = serde_json::from_str(&as_root(&cluster, "-o json ACL LOG")).expect("JSON");
        (log.as_array()?.iter().filter_map(|entry| entry["count"].as_u64()).sum::<u64>() >= 3).then_some(())
    });
    assert!(millis() - start_ms >= 5000, "each of the two pauses lasts at least 2.5 s");
    as_root(&cluster, "ACL SETUSER app on");
    assert_eq!(poll("the client logs in again", || get().ok()), None);
}
