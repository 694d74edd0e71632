//! A connection that repeats no command, so that each refusal shows.

use std::net::SocketAddr;

use quorate_harness::resp::{RespClient, Value};

pub(super) type Words = Vec<Vec<u8>>;

/// Makes the words of a command from texts and bytes.
macro_rules! words {
    ($($word:expr),*) => { vec![$(AsRef::<[u8]>::as_ref(&$word).to_vec()),*] };
}
pub(super) use words;

/// The aged keys have a database of their own, so that DBSIZE counts them.
pub(super) const AGED_DATABASE: &str = "1";
pub(super) const LOAD_DATABASE: &str = "0";

#[derive(Debug)]
pub(super) struct Session {
    address: SocketAddr,
    database: &'static str,
    client: Option<RespClient>,
}

impl Session {
    pub(super) fn new(address: SocketAddr, database: &'static str) -> Self {
        Self { address, database, client: None }
    }

    /// Sends a pipeline. If the connection fails, each reply is the error `CLOSED`, and the next
    /// call connects again.
    pub(super) fn send(&mut self, commands: &[Words]) -> Vec<Value> {
        self.try_send(commands).unwrap_or_else(|| {
            self.close();
            vec![Value::Error("CLOSED the connection has failed".to_owned()); commands.len()]
        })
    }

    fn try_send(&mut self, commands: &[Words]) -> Option<Vec<Value>> {
        if self.client.is_none() {
            let mut client = RespClient::try_new(self.address)?;
            client.try_ask(["SELECT", self.database]).filter(|reply| error_of(reply).is_none())?;
            self.client = Some(client);
        }
        self.client.as_mut()?.try_pipeline(commands)
    }

    /// Sends a command. An error has the name of the command, and the text of the reply.
    pub(super) fn ask(&mut self, command: Words) -> Result<Value, String> {
        let name = String::from_utf8_lossy(&command[0]).into_owned();
        match self.send(&[command]).remove(0) {
            Value::Error(text) => Err(format!("{name} got -{text}")),
            reply => Ok(reply),
        }
    }

    /// Fetches jobs. Returns `id@attempt` and the body of each.
    pub(super) fn fetch(&mut self, topic: &str, count: usize) -> Result<Vec<(String, Vec<u8>)>, String> {
        let reply = self.ask(words!["FETCH", topic, "COUNT", count.to_string(), "LEASE", "600000"]);
        let reply = reply.inspect_err(|error| self.close_if_in_doubt(error))?;
        let job = |job: &Value| match job.elements() {
            [id, attempt, Value::Bulk(body)] => {
                Ok((format!("{}@{}", id.text(), attempt.text()), body.clone()))
            }
            _ => Err(format!("FETCH returned {job}")),
        };
        reply.elements().iter().map(job).collect()
    }

    /// Acknowledges what `fetch` has returned.
    pub(super) fn acknowledge(&mut self, topic: &str, jobs: &[(String, Vec<u8>)]) -> Result<(), String> {
        if jobs.is_empty() {
            return Ok(());
        }
        let mut command = words!["ACK", topic];
        command.extend(jobs.iter().map(|(delivery, _)| delivery.clone().into_bytes()));
        self.ask(command).map(drop).inspect_err(|_| self.close())
    }

    /// A FETCH may have leased jobs although it has failed.
    fn close_if_in_doubt(&mut self, error: &str) {
        if error.contains("-INDOUBT") {
            self.close();
        }
    }

    /// Returns a number in the reply to QINFO, or 0 if there is none.
    pub(super) fn count(&mut self, topic: &str, name: &str) -> Result<u64, String> {
        let info = self.ask(words!["QINFO", topic])?;
        Ok(field(&info, name).and_then(|value| value.text().parse().ok()).unwrap_or(0))
    }

    /// Closes the connection, which returns its jobs and releases its locks.
    pub(super) fn close(&mut self) {
        self.client = None;
    }
}

pub(super) fn error_of(reply: &Value) -> Option<&str> {
    if let Value::Error(text) = reply { Some(text) } else { None }
}

/// Returns a field of a map.
pub(super) fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    map.elements().as_chunks::<2>().0.iter().find(|pair| pair[0].text() == name).map(|pair| &pair[1])
}
