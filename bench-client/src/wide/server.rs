//! Sends the operations of a row to one server, and measures what they cost.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_protocol::reply::Reply;
use quorate_security::Dialer;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;

use super::rows::{Row, Rows};
use super::step::{Operation, Scripts, Step};
use crate::clock::{nanos, now_ns};
use crate::connection::{Connection, Connector, OwnConnection};
use crate::encoding::{Protocol, Verb};
use crate::resource_usage::Usage;
use crate::system_launcher::Running;
use crate::system_under_test::{Disconnected, RespServers};

const CLIENTS: u64 = 8;
const PIPELINE: u64 = 32;
const FILL_PIPELINE: usize = 1000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of the next `<new>`. It is above the numbers of all `<name>`.
static NEW_NAME: AtomicU64 = AtomicU64::new(1 << 32);

/// The cost of one operation, in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub(super) cpu_us: f64,
    pub(super) elapsed_us: f64,
}

/// A node of Quorate, or Valkey.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) address: String,
    pid: u32,
    scripts: Scripts,
}

struct Client {
    connection: Connection,
    protocol: Protocol,
    steps: Arc<[Step]>,
    names: u64,
}

fn reason(error: Disconnected) -> String {
    error.0
}

impl Client {
    /// Runs one operation for each name. All of them end a step before the next one begins.
    async fn run(&mut self, names: Vec<u64>) -> Result<(), String> {
        let operation = |name| {
            let new_name = NEW_NAME.fetch_add(1, Ordering::Relaxed);
            Operation { name, names: self.names, new_name, last_reply: Reply::Nil }
        };
        let mut operations: Vec<Operation> = names.into_iter().map(operation).collect();
        for step in self.steps.iter() {
            let mut requests = 1;
            for operation in &operations {
                requests = step.push(operation, self.protocol, &mut self.connection);
            }
            // Of the requests of an operation, the last one has the result.
            let keep = |number: usize, reply| {
                if let Some(operation) = operations.get_mut(number / requests) {
                    operation.last_reply = reply;
                }
            };
            self.connection.exchange(keep).await.map_err(reason)?;
            operations.iter().try_for_each(|operation| step.check(&operation.last_reply))?;
        }
        Ok(())
    }

    /// Runs operations on random names, at least once. Returns their number.
    async fn run_until(mut self, end_ns: u64, pipeline: u64) -> Result<u64, String> {
        let mut random = SmallRng::seed_from_u64(NEW_NAME.fetch_add(1, Ordering::Relaxed));
        let mut count = 0;
        while count == 0 || now_ns() < end_ns {
            self.run((0..pipeline).map(|_| random.random_range(0..self.names)).collect()).await?;
            count += pipeline;
        }
        Ok(count)
    }
}

impl Server {
    /// Waits until the server accepts writes, and loads the scripts.
    pub(super) async fn prepare(running: &Running, rows: &Rows) -> Result<Self, String> {
        let mut server =
            Self { address: running.servers[0].clone(), pid: running.pids[0], scripts: Scripts::new() };
        server.wait_for("DEL ready -> 0").await?;
        let mut client = server.client(&[], 1, Protocol::Resp).await?;
        for (name, text) in &rows.scripts {
            let args = ["LOAD".into(), text.clone().into()];
            match client.connection.call(Verb("SCRIPT", 0), &args).await.map_err(reason)? {
                Reply::Bulk(sha) => server.scripts.insert(name.clone(), sha),
                reply => return Err(format!("cannot load the script {name}: {reply:?}")),
            };
        }
        Ok(server)
    }

    pub(super) fn cpu_us(&self) -> Result<u64, String> {
        Usage::of_process(self.pid).map(|usage| usage.cpu_us)
    }

    /// Returns the path of a program in the directory of the server's own.
    pub(super) fn program_beside(&self, name: &str) -> Result<PathBuf, String> {
        let own = std::fs::read_link(format!("/proc/{}/exe", self.pid));
        own.map(|own| own.with_file_name(name)).map_err(|error| format!("cannot find {name}: {error}"))
    }

    async fn client(&self, steps: &[String], names: u64, protocol: Protocol) -> Result<Client, String> {
        let steps = steps.iter().map(|step| Step::parse(step, &self.scripts)).collect::<Result<_, _>>()?;
        let connector = Connector::new(Dialer::default(), protocol, None);
        Ok(Client {
            connection: connector.open(&self.address).await.map_err(reason)?,
            protocol,
            steps,
            names,
        })
    }

    /// Runs these steps once for each name.
    pub(super) async fn run(&self, steps: &[String], names: u64) -> Result<(), String> {
        let mut client = self.client(steps, names, Protocol::Resp).await?;
        for names in (0..names).collect::<Vec<_>>().chunks(FILL_PIPELINE) {
            client.run(names.to_vec()).await?;
        }
        Ok(())
    }

    /// Repeats a step until it gets its reply.
    async fn wait_for(&self, step: &str) -> Result<(), String> {
        let end_ns = now_ns() + nanos(WAIT_TIMEOUT);
        loop {
            let result = self.run(&[step.to_owned()], 1).await;
            if result.is_ok() || now_ns() > end_ns {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Deletes all keys, and then runs the steps once for each name.
    pub(super) async fn fill(&self, steps: &[String], names: u64) -> Result<(), String> {
        self.run(&["FLUSHALL SYNC -> OK".to_owned()], 1).await?;
        self.run(steps, names).await
    }

    /// Returns tasks that read the channel `news` until they are dropped.
    async fn subscribe(&self, count: usize) -> Result<JoinSet<()>, Disconnected> {
        let servers = RespServers { addresses: vec![self.address.clone()], dialer: Dialer::default() };
        let mut subscribers = JoinSet::new();
        for _ in 0..count {
            let mut connection = OwnConnection::open_resp(&servers, 0).await?;
            connection.push(Verb("SUBSCRIBE", 0), &["news".into()]);
            connection.first_refusal().await?;
            subscribers.spawn(async move { while connection.next_push().await.is_ok() {} });
        }
        Ok(subscribers)
    }

    /// Repeats `steps` for some time, with the clients of `row`.
    pub(super) async fn measure(
        &self,
        steps: &[String],
        row: &Row,
        names: u64,
        protocol: Protocol,
        time: Duration,
    ) -> Result<Cost, String> {
        let mut subscribers = self.subscribe(row.subscribers).await.map_err(reason)?;
        let mut clients = Vec::new();
        for _ in 0..row.clients.unwrap_or(CLIENTS) {
            clients.push(self.client(steps, names, protocol).await?);
        }
        let (began_ns, began_cpu_us) = (now_ns(), self.cpu_us()?);
        let pipeline = row.pipeline.unwrap_or(PIPELINE);
        let tasks: JoinSet<_> =
            clients.into_iter().map(|client| client.run_until(began_ns + nanos(time), pipeline)).collect();
        let count = tasks.join_all().await.into_iter().sum::<Result<u64, _>>()? as f64;
        let cpu_us = self.cpu_us()?.saturating_sub(began_cpu_us) as f64 / count;
        let elapsed_us = now_ns().saturating_sub(began_ns) as f64 / 1e3 / count;
        subscribers.shutdown().await;
        // The next run would count these subscribers too, until the server has noticed their end.
        self.wait_for("PUBLISH news end -> 0").await?;
        Ok(Cost { cpu_us, elapsed_us })
    }
}
