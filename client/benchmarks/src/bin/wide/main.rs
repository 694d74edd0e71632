//! Times each family of calls beside redis-rs, in turn, on one node. `bench-client wide` runs it.
//!
//! The arguments are `HOST:PORT [FILTER]`. For each row whose name contains FILTER, it prints a
//! line of JSON with this process's CPU time for a call.

mod rows;

use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use cpu_time::ProcessTime;
use quorate_client::Client;
use redis::AsyncConnectionConfig;
use redis::aio::MultiplexedConnection;
use tokio::time::Instant;

const TURN: Duration = Duration::from_millis(80);
const TURNS: usize = 7;
static SMALL: Bytes = Bytes::from_static(&[b'x'; 100]);

struct Bench {
    ours: Client,
    peer: redis::Client,
    filter: String,
}

/// The rows of one input. A row may read what the rows before it have written.
struct Family<'a> {
    bench: &'a Bench,
    size: &'a str,
    /// The start of the names of its data.
    name: String,
}

#[derive(Default)]
struct Total {
    cpu: Duration,
    calls: u32,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let address = args.next().context("usage: wide HOST:PORT [FILTER]")?;
    let bench = Bench {
        ours: Client::connect([&address]).await?,
        peer: redis::Client::open(format!("redis://{address}?protocol=resp3"))?,
        filter: args.next().unwrap_or_default(),
    };
    let large = Bytes::from(vec![b'x'; 1_000_000]);
    for (size, value) in [("100 B", &SMALL), ("1 MB", &large)] {
        bench.family(size).values(value).await?;
        bench.family(size).live_messages(value).await?;
        bench.family(size).messages(1, value).await?;
    }
    bench.family("1,000 messages").messages(1000, &SMALL).await?;
    bench.family("one key").counters().await?;
    bench.family("10 keys").many_keys(10).await?;
    bench.family("1,000 keys").many_keys(1000).await?;
    bench.family("10 fields").hashes(10).await?;
    bench.family("10,000 fields").hashes(10_000).await?;
    bench.family("2 lines").tasks(2).await?;
    bench.family("2,000 lines").tasks(2000).await
}

impl Bench {
    fn family<'a>(&'a self, size: &'a str) -> Family<'a> {
        Family { bench: self, size, name: format!("wide:{:08x}:", RandomState::new().hash_one(()) >> 32) }
    }
}

impl Family<'_> {
    async fn connect_peer(&self, config: AsyncConnectionConfig) -> Result<MultiplexedConnection> {
        // On a busy machine, a large request can take longer than the default timeout.
        let config = config.set_response_timeout(None);
        Ok(self.bench.peer.get_multiplexed_async_connection_with_config(&config).await?)
    }

    /// Each side is the result that its call must have, and the call. The first turn warms up.
    async fn row<A: PartialEq + Debug, B: PartialEq + Debug>(
        &self,
        title: &str,
        mut ours: (A, impl AsyncFnMut() -> Result<A>),
        mut peer: (B, impl AsyncFnMut() -> Result<B>),
    ) -> Result<()> {
        let name = format!("{title}, {}", self.size);
        ours.1().await?;
        if !name.contains(&self.bench.filter) {
            return Ok(());
        }
        let mut totals = <[Total; 2]>::default();
        for turn in 0..=TURNS {
            if turn == 1 {
                totals = Default::default();
            }
            ensure!(totals[0].add_turn(&mut ours.1).await? == ours.0, "{name} has a wrong result");
            ensure!(
                totals[1].add_turn(&mut peer.1).await? == peer.0,
                "{name} has a wrong result in redis-rs"
            );
        }
        let [ours, peer] = totals.map(|total| 1e6 * total.cpu.as_secs_f64() / f64::from(total.calls));
        println!(r#"{{"name": "{name}", "peer": "redis-rs", "ours_us": {ours:.1}, "peer_us": {peer:.1}}}"#);
        Ok(())
    }
}

impl Total {
    /// Returns the last result.
    #[expect(clippy::disallowed_methods, reason = "this time only ends a turn")]
    async fn add_turn<T>(&mut self, call: &mut impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let (cpu, until) = (ProcessTime::now(), Instant::now() + TURN);
        loop {
            let result = call().await?;
            self.calls += 1;
            if Instant::now() >= until {
                self.cpu += cpu.elapsed();
                return Ok(result);
            }
        }
    }
}
