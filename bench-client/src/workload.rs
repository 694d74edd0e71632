//! The workloads. Each one defines the operations that a client repeats during a measurement. They
//! work with every system that implements `Session`.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;

use crate::client::Client;
use crate::clock::now_ns;
use crate::follow;
use crate::key_distribution::{Distribution, KeyChooser, KeyNames};
use crate::live::Live;
use crate::message::{age_ns, stamped};
#[cfg(feature = "compare")]
use crate::redis_load::RedisLoad;
use crate::system_under_test::{Disconnected, KeyRequest, LockMode, Outcome, Session, Target};

/// The pause before a client tries again to acquire a lock that another client holds.
const LOCK_RETRY: Duration = Duration::from_millis(1);
/// The number of batches that each producer may publish before the consumers have acknowledged the
/// first one.
const BATCHES_AHEAD: usize = 4;

/// How clients use locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LockPattern {
    /// Each client has its own lock
    Distinct,
    /// All clients want the same lock, and retry after 1 ms while it is held
    Contended,
    /// All clients hold the same lock together
    Shared,
    /// All clients want the same lock, and wait in its queue
    Waiting,
}

/// The operations that the clients repeat during a measurement.
#[derive(Debug, Clone)]
pub(crate) enum Workload {
    /// Each client opens a connection, logs in, waits for the reply to PING and closes it.
    Connect,
    /// Each client reads and writes keys with GET and SET. With `fields`, the keys are hashes, and
    /// the clients use one field after the other.
    Keys {
        reads: f64,
        pipeline: usize,
        value_bytes: usize,
        names: KeyNames,
        fields: Vec<Bytes>,
        distribution: Distribution,
    },
    /// Each client acquires a lock and releases it again.
    Lock { pattern: LockPattern },
    /// Clients publish messages that no client fetches.
    Publish { pipeline: usize, value_bytes: usize },
    /// Each client publishes a message, fetches one and acknowledges it. The queue contains at
    /// least `backlog` messages all the time.
    Cycle { value_bytes: usize, backlog: usize },
    /// Some clients publish messages in batches. The others fetch and acknowledge them in batches.
    /// The queue contains at least `backlog` messages all the time.
    Flow { producers: usize, consumers: usize, batch: usize, value_bytes: usize, backlog: usize },
    /// Clients publish live messages to subscribers.
    Live(Live),
    /// Each client runs a script that increments a key.
    Script { names: KeyNames },
    /// One client changes prefixes, and all others follow them.
    Follow { names: KeyNames, followers: usize },
    /// Each client asks the rate limiters of random keys.
    RateLimit { names: KeyNames, burst: usize },
    /// Clients act as a Redis application. Its keys stay from one measurement to the next.
    #[cfg(feature = "compare")]
    Redis(RedisLoad),
}

/// A series of latencies that a workload records, such as those of all reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Series {
    pub(crate) name: &'static str,
    /// True if each latency counts as one operation in the throughput. False for additional
    /// measurements, such as the time from one lock owner to the next.
    pub(crate) is_operation: bool,
}

impl Series {
    const CONNECT: Self = Self::operation("connect");
    const GET: Self = Self::operation("get");
    const SET: Self = Self::operation("set");
    const LOCK: Self = Self::operation("lock+unlock");
    const HAND_OVER: Self = Self::detail("hand-over");
    const PUBLISH: Self = Self::operation("publish");
    const SCRIPT: Self = Self::operation("script");
    #[cfg(feature = "compare")]
    const REDIS: Self = Self::operation("operation");
    const ALLOWED: Self = Self::operation("allowed");
    const REFUSED: Self = Self::operation("refused");
    const CYCLE: Self = Self::operation("publish+fetch+ack");
    const DELIVERY: Self = Self::operation("delivery");
    const PUBLISH_BATCH: Self = Self::detail("publish");

    const fn operation(name: &'static str) -> Self {
        Self { name, is_operation: true }
    }

    const fn detail(name: &'static str) -> Self {
        Self { name, is_operation: false }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keys { reads, pipeline, value_bytes, names, fields, distribution } => {
                let prefix = if fields.is_empty() { "" } else { "H" };
                match self.series() {
                    [only] => write!(f, "{prefix}{}", only.name.to_uppercase())?,
                    _ => write!(f, "{:.0} % {prefix}GET, else {prefix}SET", reads * 100.0)?,
                }
                write!(f, ", {} keys ({}), {value_bytes} B", names.count(), value_name(*distribution))?;
                if !fields.is_empty() {
                    write!(f, " in each of {} fields", fields.len())?;
                }
                write_pipeline(f, *pipeline)
            }
            Self::Live(Live { subscribers, patterns, pipeline, value_bytes }) => {
                write!(f, "PUBLISH, {value_bytes} B, subscribers: {subscribers}, patterns: {patterns}")?;
                write_pipeline(f, *pipeline)
            }
            Self::Script { names } => write!(f, "EVAL with INCR, keys: {}", names.count()),
            Self::Follow { names, followers } => {
                write!(
                    f,
                    "GETPREFIX, {} B, followers: {followers}, prefixes: {}",
                    follow::VALUE_BYTES,
                    names.count()
                )
            }
            Self::RateLimit { names, burst } => {
                write!(f, "RATELIMIT, burst: {burst}, keys: {}", names.count())
            }
            #[cfg(feature = "compare")]
            Self::Redis(load) => write!(f, "{load}"),
            Self::Connect => write!(f, "connect, log in and PING"),
            Self::Lock { pattern } => write!(f, "LOCK and UNLOCK, {}", value_name(*pattern)),
            Self::Publish { pipeline, value_bytes } => {
                write!(f, "PUB, {value_bytes} B")?;
                write_pipeline(f, *pipeline)
            }
            Self::Cycle { value_bytes, .. } => write!(f, "PUB, FETCH and ACK in turn, {value_bytes} B"),
            Self::Flow { producers, consumers, batch, value_bytes, backlog } => {
                write!(
                    f,
                    "{producers} producers, {consumers} consumers, batches of {batch}, {value_bytes} B"
                )?;
                if *backlog > 0 { write!(f, ", {backlog} messages wait") } else { Ok(()) }
            }
        }
    }
}

fn write_pipeline(f: &mut fmt::Formatter<'_>, pipeline: usize) -> fmt::Result {
    if pipeline > 1 { write!(f, ", {pipeline} in a pipeline") } else { Ok(()) }
}

/// Returns the name of an option's value as the user types it on the command line.
pub(crate) fn value_name(value: impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

impl Workload {
    pub(crate) fn series(&self) -> &'static [Series] {
        match self {
            Self::Keys { reads, .. } if *reads >= 1.0 => &[Series::GET],
            Self::Keys { reads, .. } if *reads <= 0.0 => &[Series::SET],
            Self::Keys { .. } => &[Series::GET, Series::SET],
            Self::Lock { pattern: LockPattern::Waiting } => &[Series::LOCK, Series::HAND_OVER],
            Self::Lock { .. } => &[Series::LOCK],
            Self::Connect => &[Series::CONNECT],
            Self::Publish { .. } => &[Series::PUBLISH],
            Self::Cycle { .. } => &[Series::CYCLE],
            Self::Flow { .. } | Self::Live(_) => &[Series::DELIVERY, Series::PUBLISH_BATCH],
            Self::Script { .. } => &[Series::SCRIPT],
            Self::Follow { .. } => &[Series::DELIVERY],
            Self::RateLimit { .. } => &[Series::ALLOWED, Series::REFUSED],
            #[cfg(feature = "compare")]
            Self::Redis(_) => &[Series::REDIS],
        }
    }

    /// The number of operations that a client starts together, for example in a pipeline.
    pub(crate) fn batch(&self) -> usize {
        match self {
            Self::Keys { pipeline, .. } | Self::Publish { pipeline, .. } => *pipeline,
            Self::Flow { batch, .. } => *batch,
            Self::Live(live) => live.deliveries(),
            Self::Follow { followers, .. } => *followers,
            Self::Connect
            | Self::Lock { .. }
            | Self::Cycle { .. }
            | Self::Script { .. }
            | Self::RateLimit { .. } => 1,
            #[cfg(feature = "compare")]
            Self::Redis(_) => 1,
        }
    }

    /// The largest number of replicated writes that a client has in flight.
    pub(crate) fn writes_in_flight(&self) -> usize {
        match self {
            Self::Keys { reads, .. } if *reads >= 1.0 => 0,
            Self::Connect | Self::Live(_) => 0,
            Self::Follow { names, .. } => names.count(),
            _ => self.batch(),
        }
    }

    /// Returns true if clients wait at the server for a lock, a message or a change. On a shared
    /// connection, this would delay the others.
    pub(crate) fn waits(&self) -> bool {
        matches!(self, Self::Lock { pattern: LockPattern::Waiting } | Self::Flow { .. } | Self::Follow { .. })
    }

    /// The number of clients that start operations. Consumers do not count, because they only react
    /// to producers.
    pub(crate) fn starters(&self, clients: usize) -> usize {
        match self {
            Self::Flow { producers, .. } => *producers,
            Self::Follow { .. } => 1,
            _ => clients,
        }
    }

    /// The maximum number of deliveries that are published and not complete. 0 for workloads
    /// without separate consumers or subscribers.
    pub(crate) fn backlog_max(&self, clients: usize) -> usize {
        match self {
            Self::Flow { producers, batch, .. } => producers * batch * BATCHES_AHEAD,
            Self::Live(live) => clients * live.deliveries(),
            Self::Follow { followers, .. } => *followers,
            _ => 0,
        }
    }

    /// The number of connections that only receive, besides those of the clients.
    pub(crate) fn subscribers(&self) -> usize {
        if let Self::Live(live) = self { live.subscribers } else { 0 }
    }

    /// Runs one client until the measurement ends or the connection is lost.
    pub(crate) async fn run(&self, target: &impl Target, client: &mut Client) -> Result<(), Disconnected> {
        let session = &mut target.connect(client.index).await?;
        match self {
            Self::Connect => {
                while let Some(start) = client.next().await {
                    let outcome = target.connect(client.index).await?.ping().await?;
                    client.finish(0, start, &outcome);
                }
                Ok(())
            }
            Self::Keys { .. } => self.access_keys(session, client).await,
            Self::Lock { pattern } => use_locks(session, client, *pattern).await,
            Self::Publish { pipeline, value_bytes } => {
                let message = Bytes::from(vec![b'x'; *value_bytes]);
                while let Some(start) = client.next().await {
                    let done = |outcome| client.finish(0, start, &outcome);
                    session.publish(&client.shared.name, &message, *pipeline, done).await?;
                }
                Ok(())
            }
            Self::Cycle { value_bytes, .. } => cycle(session, client, *value_bytes).await,
            Self::Flow { producers, batch, value_bytes, .. } if client.index < *producers => {
                produce(session, client, *batch, *value_bytes).await
            }
            Self::Flow { batch, .. } => consume(session, client, *batch).await,
            Self::Live(live) => live.publish(session, client).await,
            Self::Follow { names, .. } if client.index == 0 => follow::change(session, client, names).await,
            Self::Follow { names, .. } => follow::receive(session, client, names).await,
            Self::RateLimit { names, burst } => {
                let mut keys = KeyChooser::new(Distribution::Uniform, names.count(), client.index, 1);
                while let Some(start) = client.next().await {
                    match session.rate_limit(names.get(keys.next()), *burst).await? {
                        Outcome::Empty => client.finish(1, start, &Outcome::Done),
                        outcome => client.finish(0, start, &outcome),
                    }
                }
                Ok(())
            }
            #[cfg(feature = "compare")]
            Self::Redis(load) => load.run(session, client).await,
            Self::Script { names } => {
                let mut keys = KeyChooser::new(Distribution::Uniform, names.count(), client.index, 1);
                while let Some(start) = client.next().await {
                    let outcome = session.increment_by_script(names.get(keys.next())).await?;
                    client.finish(0, start, &outcome);
                }
                Ok(())
            }
        }
    }

    async fn access_keys(&self, session: &mut impl Session, client: &mut Client) -> Result<(), Disconnected> {
        let Self::Keys { reads, pipeline, value_bytes, names, fields, distribution } = self else {
            return Ok(());
        };
        let mut keys = KeyChooser::new(*distribution, names.count(), client.index, client.shared.clients);
        let value = Bytes::from(vec![b'x'; *value_bytes]);
        let mut requests = Vec::with_capacity(*pipeline);
        let mut fields = fields.iter().cycle();
        let mixed = self.series().len() > 1;
        while let Some(start) = client.next().await {
            requests.clear();
            requests.extend((0..*pipeline).map(|_| {
                let key = names.get(keys.next());
                if keys.happens(*reads) { KeyRequest::Get(key) } else { KeyRequest::Set(key) }
            }));
            let done = |index: usize, outcome| {
                let is_set = matches!(requests.get(index), Some(KeyRequest::Set(_)));
                client.finish(usize::from(mixed && is_set), start, &outcome);
            };
            match fields.next() {
                Some(field) => session.access_field(&requests, field, &value, done).await?,
                None => session.access_keys(&requests, &value, done).await?,
            }
        }
        Ok(())
    }
}

async fn use_locks(
    session: &mut impl Session,
    client: &mut Client,
    pattern: LockPattern,
) -> Result<(), Disconnected> {
    let name = match pattern {
        LockPattern::Distinct => format!("{}:{}", client.shared.name_text(), client.index).into(),
        _ => client.shared.name.clone(),
    };
    let mode = LockMode { shared: pattern == LockPattern::Shared, waits: pattern == LockPattern::Waiting };
    while let Some(start) = client.next().await {
        let mut outcome = session.lock(&name, mode).await?;
        while outcome == Outcome::Empty {
            client.recorder.outcome(0, start, &outcome);
            tokio::time::sleep(LOCK_RETRY).await;
            outcome = session.lock(&name, mode).await?;
        }
        if outcome == Outcome::Done {
            if mode.waits {
                if let Some(released) = client.shared.take_release() {
                    client.recorder.latency(1, now_ns().saturating_sub(released));
                }
                client.shared.note_release();
            }
            outcome = session.unlock(&name).await?;
        }
        client.finish(0, start, &outcome);
    }
    Ok(())
}

async fn cycle(
    session: &mut impl Session,
    client: &mut Client,
    value_bytes: usize,
) -> Result<(), Disconnected> {
    let (topic, message) = (client.shared.name.clone(), stamped(value_bytes, 0));
    // Each client publishes before it fetches, so there is always a message. It need not wait for
    // one, which would delay the other clients of a shared connection.
    while let Some(start) = client.next().await {
        let mut outcome = Outcome::Done;
        session.publish(&topic, &message, 1, |published| outcome = published).await?;
        if outcome == Outcome::Done {
            outcome = session.fetch(&topic, (1, false), |_| {}).await?;
            while outcome == Outcome::Empty {
                client.recorder.outcome(0, start, &outcome);
                outcome = session.fetch(&topic, (1, false), |_| {}).await?;
            }
        }
        if outcome == Outcome::Done {
            outcome = session.acknowledge(&topic).await?;
        }
        client.finish(0, start, &outcome);
    }
    Ok(())
}

async fn produce(
    session: &mut impl Session,
    client: &mut Client,
    batch: usize,
    value_bytes: usize,
) -> Result<(), Disconnected> {
    while let Some(start) = client.next_deliveries().await {
        let mut unpublished = batch;
        let done = |outcome| {
            unpublished -= usize::from(outcome == Outcome::Done);
            client.recorder.outcome(1, start, &outcome);
        };
        let message = stamped(value_bytes, start);
        let published = session.publish(&client.shared.name, &message, batch, done).await;
        client.shared.return_permits(unpublished);
        published?;
    }
    Ok(())
}

async fn consume(session: &mut impl Session, client: &mut Client, batch: usize) -> Result<(), Disconnected> {
    let topic = client.shared.name.clone();
    while !client.shared.is_drained() {
        let mut count = 0;
        let message = |message: &[u8]| {
            count += 1;
            if let Some(latency_ns) = age_ns(message) {
                client.recorder.latency(0, latency_ns);
            }
        };
        match session.fetch(&topic, (batch, true), message).await? {
            Outcome::Done => {
                let acknowledged = session.acknowledge(&topic).await;
                client.shared.return_permits(count);
                if let Outcome::Refused(reason) = acknowledged? {
                    client.recorder.error(&reason);
                }
            }
            Outcome::Empty => {}
            Outcome::Refused(reason) => client.recorder.error(&reason),
        }
    }
    Ok(())
}
