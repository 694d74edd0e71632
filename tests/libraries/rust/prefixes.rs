//! `get_prefix` and `follow_prefix`.

use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::testing::TestNode;
use quorate_client::{Client, Error, PrefixView, Set};

use crate::proxy::Proxy;
use crate::support::{HOUR, drop_when, soon, start};

/// Returns all keys, the changed ones and the deleted ones as text.
fn shown(view: &PrefixView) -> String {
    format!("{:?} {:?} {:?}", view.values, view.changed, view.deleted).replace("b\"", "").replace('"', "")
}

async fn set(client: &Client, key: &'static str, value: &'static str) {
    assert_eq!(client.set(key, value, Set::default()).await, Ok(true));
}

#[tokio::test]
async fn a_listing_has_the_string_keys_of_all_shards_with_their_exact_names() {
    let node = TestNode::start_with(["--shards=4"]);
    let client = node.client().await;
    let names: [&[u8]; 5] = [b"p/", b"p/a", b"p/m", b"p/\xfe", b"p/\xff"];
    client.set_many(names.into_iter().chain([&b"p"[..], b"q/a"]).map(|name| (name, name))).await.unwrap();
    client.set_fields("p/hash", [("f", "v")]).await.unwrap();
    let listed = client.get_prefix("p/").await.unwrap();
    assert!(listed.keys().eq(names) && listed.values().eq(names), "{listed:?}");
    assert_eq!(*client.follow_prefix("p/").next().await.unwrap().values, listed);
    assert_eq!(client.get_prefix("").await.unwrap().len(), 7);
}

#[tokio::test]
async fn a_follower_sees_only_changes_and_its_views_stay_as_they_were() {
    let (_node, client) = start().await;
    let mut views = client.follow_prefix("p/");
    let empty = soon(views.next()).await.unwrap();
    client.set_many([("p/a", "1"), ("p/m", "2"), ("other", "3")]).await.unwrap();
    let first = soon(views.next()).await.unwrap();
    drop_when(views.next(), async {
        set(&client, "p/a", "1").await;
        client.expire("p/a", HOUR).await.unwrap();
    })
    .await;
    client.transaction().del(["p/a"]).set("p/x", "", Set::default()).exec().await.unwrap();
    let second = soon(views.next()).await.unwrap();
    client.expire("p/m", Duration::from_millis(1)).await.unwrap();
    let third = soon(views.next()).await.unwrap();
    assert_eq!(
        [empty, first, second, third].each_ref().map(shown),
        [
            "{} {} []",
            "{p/a: 1, p/m: 2} {p/a: 1, p/m: 2} []",
            "{p/m: 2, p/x: } {p/x: } [p/a]",
            "{p/x: } {} [p/m]"
        ]
    );
}

#[tokio::test]
async fn a_follower_catches_up_after_a_lost_connection_and_after_a_flush() {
    let (node, writer) = start().await;
    let (proxy, client) = Proxy::start(&node).await;
    writer.set_many([("p/a", "1"), ("p/m", "2"), ("p/x", "3")]).await.unwrap();
    let mut views = client.follow_prefix("p/");
    soon(views.next()).await.unwrap();
    let replies = proxy.replies.lock().await;
    drop_when(views.next(), set(&writer, "p/a", "4")).await;
    writer.del(["p/m"]).await.unwrap();
    proxy.cut.notify_waiters();
    drop(replies);
    assert_eq!(shown(&soon(views.next()).await.unwrap()), "{p/a: 4, p/x: 3} {p/a: 4} [p/m]");
    assert_eq!(writer.call(["FLUSHDB"]).await, Ok(Reply::OK));
    assert_eq!(shown(&soon(views.next()).await.unwrap()), "{} {} [p/a, p/x]");
}

#[tokio::test]
async fn a_prefix_that_grows_too_large_ends_its_follower() {
    let (_node, client) = start().await;
    let mut views = client.follow_prefix("p/");
    for key in ["p/a", "p/m", "p/x"] {
        soon(views.next()).await.unwrap();
        client.set(key, vec![0; 6 << 20], Set::default()).await.unwrap();
    }
    let code = soon(views.next()).await.err().and_then(|error| error.code());
    assert_eq!(code, Some(quorate_client::Code::TooBig));
}

#[tokio::test]
async fn a_pattern_is_refused_with_the_call_to_use() {
    let (_node, client) = start().await;
    for error in [
        client.get_prefix("p/*").await.err(),
        client.follow_prefix("p/*").next().await.err(),
        client.follow("p/*").next().await.err(),
        client.follow_hash("p/*").next().await.err(),
    ] {
        assert!(
            matches!(&error, Some(Error::Usage(text)) if text.contains("follow_prefix(\"p/\")")),
            "{error:?}"
        );
    }
}
