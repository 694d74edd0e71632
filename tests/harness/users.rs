//! Creates users in a cluster with a secret, and logs in as them.

use quorate_protocol::reply::Reply;

use crate::raw_connection::{Socket, request};
use crate::real_cluster::Cluster;
use crate::resp::RespClient;

/// The password of each user of `add_user`.
pub const PASSWORD: &str = "password-of-the-tests";

/// Creates a user through node 1.
///
/// # Panics
/// If the cluster refuses the rules.
pub fn add_user(cluster: &Cluster, name: &str, rules: &str) {
    assert_eq!(cluster.root(1).ask(&format!("ACL SETUSER {name} on >{PASSWORD} {rules}")), "+OK");
}

/// Connects with RESP2, and logs in.
///
/// # Panics
/// If the login fails.
#[must_use]
pub fn log_in(cluster: &Cluster, node: usize, user: &str) -> RespClient {
    let mut client = cluster.resp_client(node);
    assert_eq!(client.ask(["AUTH", user, PASSWORD]).text(), "OK", "{user} on node {node}");
    client
}

/// Connects with the binary protocol, and logs in.
///
/// # Panics
/// If the login fails.
#[must_use]
pub fn log_in_with_frames(cluster: &Cluster, node: usize, user: &str) -> Socket {
    let mut socket = Socket::new(cluster.address(node));
    assert_eq!(socket.ask(request(1, &format!("AUTH {user} {PASSWORD}"))), Reply::OK);
    socket
}
