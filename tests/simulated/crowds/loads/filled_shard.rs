//! A replica that applies the script of a `Fill`. Commands are separated by `;`.
//!
//! | in a script | stands for |
//! |---|---|
//! | `#` | the random name of the item |
//! | `%` | a value of a random size, from one byte to over a MiB |
//! | `~` | a random long duration |
//! | `?` | one of 16 numbers |
//! | `^` | the last delivery as `id@attempt` |
//! | `$` | the ID from the last FETCH or first PUB of the item |
//! | `CONNECT`, `SESSION` | the next commands use a new connection; a new client session |
//! | `FILE` | all messages move to a message file |

use bytes::Bytes;
use quorate_engine::command_batch::{Batch, Logged};
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::journal::{COMMANDS, Configuration, Entry, Meta};
use quorate_engine::replay::Replay;
use quorate_engine::snapshot::Header;
use quorate_engine::state::outcome::Requester;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClientId, ClientSeq, ConnId, NodeId, SessionId, ShardId};
use quorate_protocol::limits::ENTRY_VALUE_MAX;
use quorate_protocol::peer::{ClientReport, OpenSession, Principal, Renewal, Response, Work};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;

use super::fills::Fill;
use crate::engine_tests::simulated_cluster::{meta, op};

const NODE: NodeId = NodeId(1);

pub(super) fn single_node() -> Meta {
    Meta { shards: 1, ..meta(NODE.0, &[(NODE, "peer".into())]) }
}

pub(super) struct FilledShard {
    pub(super) replica: Replay,
    /// The index and the time of the last entry.
    pub(super) header: Header,
    pub(super) message_file: Bytes,
    pub(super) longest_value_bytes: usize,
    /// The level of the next entries.
    pub(super) level: FeatureLevel,
    conn: ConnId,
    client: Option<ClientSeq>,
    job: Option<(i64, i64)>,
    random: u64,
}

impl FilledShard {
    pub(super) fn new(fill: Fill, items: usize) -> Self {
        Self::at_level(FeatureLevel::NEWEST, fill, items)
    }

    pub(super) fn at_level(level: FeatureLevel, fill: Fill, items: usize) -> Self {
        let meta = single_node();
        let mut shard = Self {
            replica: Replay::new(ShardId::FIRST, &meta, ActiveBug::default()),
            header: Header::new(ShardId::FIRST, (0, 1), 1000, Configuration::default()),
            message_file: Bytes::new(),
            conn: ConnId::new(NODE, SessionId(0), Boot(1), 1),
            longest_value_bytes: 0,
            level,
            client: None,
            job: None,
            random: 1,
        };
        let Meta { identity, boot, .. } = meta;
        let open = OpenSession { node: NODE, identity, boot, level, client_address: String::new() };
        let session = SessionId(number(&shard.apply(Work::OpenSession(open))).cast_unsigned());
        shard.conn.session = session;
        shard.run(fill.first);
        for item in 0..items {
            // Deadlines rise as on a running node, but no client session ends.
            shard.header.time += u64::from(item % items.div_ceil(30_000) == 0);
            if item % 100 == 0 {
                shard.apply(Work::Renew(Renewal { node: NODE, session, clients: Vec::new() }));
            }
            shard.run(fill.item);
        }
        shard.run(fill.last);
        shard
    }

    fn below(&mut self, n: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 24) % n
    }

    fn value(&mut self, bytes_max: usize) -> String {
        let max = match self.below(10_000) {
            0 => 1_500_000,
            1..20 => 40_000,
            20..500 => 2000,
            _ => 100,
        };
        let bytes = usize::try_from(1 + self.below(max)).expect("a value is short").min(bytes_max);
        self.longest_value_bytes = self.longest_value_bytes.max(bytes);
        "v".repeat(bytes)
    }

    fn run(&mut self, script: &str) {
        let name =
            format!("{:010x}{}", self.below(1 << 40), "n".repeat(self.below(30).try_into().expect("few")));
        self.job = None;
        for line in script.split("; ") {
            match line {
                "" => {}
                "CONNECT" => self.conn.conn_number += 1,
                "SESSION" => self.open_client(),
                "FILE" => self.move_messages(),
                line => self.command(&line.replace('#', &name)),
            }
        }
        self.client = None;
    }

    pub(super) fn command(&mut self, line: &str) {
        let (id, attempt) = self.job.unwrap_or_default();
        let line = (line.replace('^', &format!("{id}@{attempt}")).replace('$', &id.to_string()))
            .replace('~', &(9_000_000 + self.below(9_000_000)).to_string())
            .replace('?', &self.below(16).to_string());
        let bytes_max = if line.starts_with("QS") { ENTRY_VALUE_MAX } else { usize::MAX };
        let line = if line.contains('%') { line.replace('%', &self.value(bytes_max)) } else { line };
        let reply = self.apply(Work::Op(op(&line)));
        assert!(reply.failure().is_none(), "{line:.80} gets {reply:?}");
        match reply {
            Reply::Int(id) if line.starts_with("PUB") => self.job = self.job.or(Some((id, 1))),
            Reply::Array(jobs) if line.starts_with("FETCH") => {
                let Some(Reply::Array(job)) = jobs.first() else { panic!("{line} gets no job") };
                self.job = Some((number(&job[0]), number(&job[1])));
            }
            _ => {}
        }
    }

    fn open_client(&mut self) {
        let client = ClientId(number(&self.apply(Work::OpenUserClient("user".into()))).cast_unsigned());
        let (session, number) = (self.conn.session, self.header.index);
        self.apply(Work::ReportClients(ClientReport {
            node: NODE,
            session,
            number,
            clients: vec![(client, true)],
        }));
        self.client = Some(ClientSeq { client, seq: 0, lowest: 1 });
    }

    fn move_messages(&mut self) {
        let (store, mut file) = (self.replica.state().queues.store_mut(), Vec::new());
        while let Some(chunk) = store.move_to_chunk(ShardId::FIRST, 1, file.len() as u64) {
            file.extend_from_slice(&chunk);
        }
        self.message_file = file.into();
        store.use_mapping(1, &self.message_file);
    }

    /// Applies an entry without commands, as a leader proposes while work is left.
    pub(super) fn continue_work(&mut self) {
        self.header.index += 1;
        let Header { shard, index, term, time, .. } = self.header;
        let mut data = Batch::begin(self.level, time, 0);
        Batch::finish(&mut data, 0);
        self.replica.apply(Entry { shard, term, index, kind: COMMANDS, data: Bytes::copy_from_slice(&data) });
    }

    /// Applies an entry with one command. Returns its reply, or nil while it waits.
    fn apply(&mut self, work: Work) -> Reply {
        self.header.index += 1;
        let Header { shard, index, term, time, .. } = self.header;
        self.client = self.client.map(|client| ClientSeq { seq: client.seq + 1, ..client });
        let requester = Requester { conn: self.conn, request: index, client: self.client };
        let mut data = Batch::begin(self.level, time, 0);
        Logged { requester, principal: Principal::Anonymous, work }.put(&mut data);
        Batch::finish(&mut data, 1);
        // Spare capacity would count for the running replica, and so excuse a load.
        let entry = Entry { shard, term, index, kind: COMMANDS, data: Bytes::copy_from_slice(&data) };
        let answer = self.replica.apply(entry).into_iter().rfind(|answer| answer.request == index);
        if let Some(Response::Reply(reply)) = answer.map(|answer| answer.response) {
            reply
        } else {
            Reply::Nil
        }
    }
}

fn number(reply: &Reply) -> i64 {
    let Reply::Int(number) = reply else { panic!("{reply:?} is no number") };
    *number
}
