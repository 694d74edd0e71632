//! The loads of typical Redis applications. Each system gets the same Redis commands, one at a
//! time.

use std::fmt;
use std::sync::LazyLock;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::client::Client;
use crate::clock::now_ns;
use crate::key_distribution::{Distribution, KeyChooser, KeyNames};
use crate::quorate::outcome;
use crate::system_under_test::{Disconnected, Outcome, Session};

const KEY_COUNT: usize = 1_000_000;
/// All loads use the same keys, so that these are written only once.
pub(crate) static KEYS: LazyLock<KeyNames> = LazyLock::new(|| KeyNames::new(KEY_COUNT));
pub(crate) static VALUE: Bytes = Bytes::from_static(&[b'x'; 256]);

const UNLOCK_SCRIPT: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";
pub(crate) const LIMITER_SCRIPT: &str = "local count = redis.call('incr', KEYS[1]) \
    if count == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return count";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RedisLoad {
    Set,
    Lock,
    Limiter,
    Get,
    Mix,
    Session,
}

impl fmt::Display for RedisLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commands = match self {
            Self::Set => "SET",
            Self::Lock => "SET NX, and a script that unlocks",
            Self::Limiter => "a script with INCR and PEXPIRE, Zipf",
            Self::Get => "GET",
            Self::Mix => "95 % GET, else SET, Zipf",
            Self::Session => "GET and EXPIRE",
        };
        write!(f, "{commands}, {KEY_COUNT} keys")?;
        if self.needs_keys() { write!(f, ", {} B", VALUE.len()) } else { Ok(()) }
    }
}

impl RedisLoad {
    /// Returns true if `KEYS` must exist before the measurement.
    pub(crate) fn needs_keys(self) -> bool {
        !matches!(self, Self::Lock | Self::Limiter)
    }

    pub(crate) async fn run(
        self,
        session: &mut impl Session,
        client: &mut Client,
    ) -> Result<(), Disconnected> {
        let script = match self {
            Self::Lock => load_script(session, UNLOCK_SCRIPT).await?,
            Self::Limiter => load_script(session, LIMITER_SCRIPT).await?,
            _ => Bytes::new(),
        };
        let distribution = match self {
            Self::Limiter | Self::Mix => Distribution::Zipf,
            _ => Distribution::Uniform,
        };
        // With a fixed seed, each round would read the keys that the round before has put into the
        // cache.
        let mut keys = KeyChooser::new(distribution, KEY_COUNT, 0, 1).with_seed(now_ns());
        let owner = Bytes::from(client.index.to_string());
        while let Some(start) = client.next().await {
            let key = match self {
                Self::Lock => format!("bench:lock:{}", keys.next()).into(),
                Self::Limiter => format!("bench:limit:{}", keys.next()).into(),
                _ => KEYS.get(keys.next()),
            };
            let reply = match self {
                Self::Get => session.call("GET", &[key]).await?,
                Self::Mix if keys.happens(0.95) => session.call("GET", &[key]).await?,
                Self::Set | Self::Mix => session.call("SET", &[key, VALUE.clone()]).await?,
                Self::Limiter => {
                    session.call("EVALSHA", &[script.clone(), "1".into(), key, "60000".into()]).await?
                }
                Self::Lock => {
                    let args = [key.clone(), owner.clone(), "NX".into(), "PX".into(), "30000".into()];
                    let mut reply = session.call("SET", &args).await?;
                    if outcome(&reply) == Outcome::Done {
                        reply = session
                            .call("EVALSHA", &[script.clone(), "1".into(), key, owner.clone()])
                            .await?;
                    }
                    reply
                }
                Self::Session => match session.call("GET", std::slice::from_ref(&key)).await? {
                    Reply::Bulk(_) => session.call("EXPIRE", &[key, "86400".into()]).await?,
                    other => other,
                },
            };
            client.finish(0, start, &outcome(&reply));
        }
        Ok(())
    }
}

/// Returns the script's SHA-1.
pub(crate) async fn load_script(
    session: &mut impl Session,
    source: &'static str,
) -> Result<Bytes, Disconnected> {
    match session.call("SCRIPT", &["LOAD".into(), source.into()]).await? {
        Reply::Bulk(hash) => Ok(hash),
        reply => Err(Disconnected(format!("SCRIPT LOAD has failed: {reply:?}"))),
    }
}
