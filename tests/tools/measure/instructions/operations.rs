//! The counted operations, and their cheapest counterparts in Redis. There, DEL checks no owner,
//! and XACK does not delete the message.

use quorate_harness::resp::Value;

use super::connection::Connection;

const VALUE_BYTES: usize = 128;

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Set,
    LockUnlock,
    Pub,
    FetchAck,
    UncachedGet,
}

impl Operation {
    /// FETCH takes the messages of PUB, and GET reads each key of SET once.
    pub(super) const ALL: [Self; 5] =
        [Self::Set, Self::LockUnlock, Self::Pub, Self::FetchAck, Self::UncachedGet];
}

pub(super) struct Load {
    connection: Connection,
    is_redis: bool,
    pipeline: u32,
    /// The number of the next name, for each operation.
    next_names: [u32; Operation::ALL.len()],
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

impl Load {
    pub(super) fn new(mut connection: Connection, is_redis: bool, pipeline: u32) -> Self {
        if is_redis {
            connection.ask(&[words("XGROUP CREATE jobs workers 0 MKSTREAM")]);
        }
        Self { connection, is_redis, pipeline, next_names: Default::default() }
    }

    /// The commands of an operation. `#` stands for a new number, `%` for the value, and `$` for
    /// the token or message ID in the reply to the first command.
    fn commands(&self, operation: Operation) -> &'static str {
        match operation {
            Operation::Set => "SET key:# %",
            Operation::UncachedGet => "GET key:#",
            Operation::LockUnlock if self.is_redis => "SET lock:# me:# NX PX 60000; DEL lock:#",
            Operation::LockUnlock => "LOCK lock:# OWNER me:# TTL 60000; UNLOCK lock:# TOKEN $",
            Operation::Pub if self.is_redis => "XADD jobs * body %",
            Operation::Pub => "PUB jobs %",
            Operation::FetchAck if self.is_redis => {
                "XREADGROUP GROUP workers me COUNT 1 STREAMS jobs >; XACK jobs workers $"
            }
            Operation::FetchAck => "FETCH jobs; ACK jobs $",
        }
    }

    pub(super) fn run(&mut self, operation: Operation, rounds: u32) {
        let commands = self.commands(operation).replace('%', &"v".repeat(VALUE_BYTES));
        for _ in 0..rounds {
            let first = self.next_names[operation as usize];
            self.next_names[operation as usize] += self.pipeline;
            let mut ids = vec![String::new(); self.pipeline as usize];
            for (step, command) in commands.split("; ").enumerate() {
                let line = |(n, id): (u32, &String)| {
                    words(&command.replace('#', &format!("{n:08}")).replace('$', id))
                };
                let replies = self.connection.ask(&Vec::from_iter((first..).zip(&ids).map(line)));
                if step == 0 {
                    ids = replies.iter().map(id_in).collect();
                }
            }
        }
    }
}

fn id_in(reply: &Value) -> String {
    reply.text().split(' ').find(|word| word.starts_with(char::is_numeric)).unwrap_or_default().into()
}
