//! Databases and hashes in the Rust client.

use quorate_client::reply::Reply;
use quorate_client::{Code, Connector, Error, Options, Set, VersionedHash};
use quorate_harness::Cluster;
use quorate_harness::releases::{NEWEST, wait_for_level};
use quorate_protocol::database::Database;

use super::support::{MINUTE, connect, in_time};

#[tokio::test]
async fn each_connection_of_a_client_uses_its_database() -> Result<(), Error> {
    let mut cluster = Cluster::start(1);
    wait_for_level(&cluster, 1, NEWEST);
    let connector = Connector::from_url(&format!("quorate://{}/3", cluster.address(1)))?;
    let connector = connector.options(Options { retry: MINUTE, ..Options::default() });
    let (three, zero) = (connector.connect().await?, connector.clone().database(0).connect().await?);
    assert!(matches!(connector.database(16).connect().await, Err(Error::Usage(_))));
    zero.set("k", "zero", Set::default()).await?;
    for line in ["SELECT 0", "SELECT 4", "SELECT 16", "RESET"] {
        assert!(three.call(line.split(' ')).await.is_err(), "{line}");
    }
    assert_eq!((three.call(["SELECT", "3"]).await?, three.connections()), (Reply::OK, 1));

    // So many observers need a further connection.
    let mut observers: Vec<_> = (0..130).map(|_| three.follow("k")).collect();
    for observer in &mut observers {
        assert_eq!(observer.next().await?, None);
    }
    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_ready(1);
    three.transaction().set("k", "three", Set::default()).exec().await?;
    for observer in &mut observers {
        assert_eq!(in_time(observer.next()).await?.unwrap().0, "three");
    }
    assert_eq!(
        three.call(["EVAL", "return redis.call('get', KEYS[1])", "1", "k"]).await?,
        Reply::text("three")
    );
    assert_eq!(zero.get("k").await?.unwrap(), "zero");
    Ok(())
}

#[tokio::test]
async fn a_hash_is_read_written_watched_and_followed() -> Result<(), Error> {
    let cluster = Cluster::start_sharded(1);
    wait_for_level(&cluster, 1, NEWEST);
    let client = connect(&cluster, 1).await;
    for key in ["a", "b"] {
        let mut observer = client.follow_hash(key);
        assert_eq!(observer.next().await?, VersionedHash::default());
        assert_eq!(client.set_fields(key, [("", ""); 0]).await?, 0);
        assert_eq!(client.set_fields(key, [("n", "1"), ("", "x")]).await?, 2);
        let first = in_time(observer.next()).await?;
        assert_eq!((first.get("n").unwrap().as_ref(), first.fields.len()), (&b"1"[..], 2));
        assert_eq!(client.incr_field(key, "n", -3).await?, -2);
        assert_eq!(client.del_fields(key, ["", "none"]).await?, 1);
        assert_eq!(
            (client.get_field(key, "n").await?, client.get_field(key, "").await?),
            (Some("-2".into()), None)
        );
        assert_eq!(client.get(key).await.unwrap_err().code(), Some(Code::WrongType));

        let replace = client.transaction().del([key]).set_fields(key, [("x", "1"), ("y", "1")]);
        let replace = replace.incr_field(key, "x", 4).del_fields(key, ["y"]).del_fields(key, [""; 0]);
        assert_eq!(replace.clone().watch(key, first.version).exec().await?, None);
        let version = client.get_hash_versioned(key).await?.version;
        assert_eq!(replace.watch(key, version).exec().await?.unwrap(), [1, 2, 5, 1].map(Reply::Int));
        assert_eq!(client.get_hash(key).await?, [("x".into(), "5".into())].into());
        assert_eq!(in_time(observer.next()).await?, client.get_hash_versioned(key).await?);
        client.del_fields(key, ["x"]).await?;
        assert_eq!(in_time(observer.next()).await?, VersionedHash::default());
    }
    Ok(())
}

#[tokio::test]
async fn a_name_that_looks_like_a_qualified_key_finds_its_shard() -> Result<(), Error> {
    let cluster = Cluster::start_sharded(1);
    wait_for_level(&cluster, 1, NEWEST);
    let client = connect(&cluster, 1).await;
    for name in 0..8 {
        let key = Database::new(1).unwrap().key(&[name]);
        client.transaction().incr(key.clone(), 1).exec().await?;
        assert_eq!(client.incr(key, 1).await?, 2);
    }
    Ok(())
}
