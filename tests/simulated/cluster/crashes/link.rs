//! The connection of a worker: it sends commands, and collects deliveries meanwhile.

use quorate_harness::raw_connection::request;
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Client, ThreadCluster};

/// No node but this one has clients, so the others can restart.
const NODE: u64 = 1;

pub(super) struct Link {
    client: Client,
    last_correlation: u64,
    /// The waiting FETCHes, with their topics.
    fetches: Vec<(u64, String)>,
    /// Topics, and the maps of their deliveries.
    deliveries: Vec<(String, Reply)>,
}

impl Link {
    pub(super) fn open(cluster: &mut ThreadCluster) -> Self {
        let client = cluster.connect_binary(NODE);
        Self { client, last_correlation: 0, fetches: Vec::new(), deliveries: Vec::new() }
    }

    pub(super) fn close(&self, cluster: &mut ThreadCluster) {
        cluster.close(self.client);
    }

    /// Repeats a command until it succeeds.
    pub(super) fn ask(&mut self, cluster: &mut ThreadCluster, line: &str) -> Reply {
        cluster.poll(line, |cluster| {
            let sent = self.send(cluster, line);
            let reply = cluster.run_until(line, |cluster| self.read(cluster, sent));
            reply.failure().is_none().then_some(reply)
        })
    }

    /// Sends a FETCH, unless one waits for this topic.
    pub(super) fn fetch(&mut self, cluster: &mut ThreadCluster, topic: &str, options: &str) {
        if !self.fetches.iter().any(|(_, awaited)| awaited == topic) {
            let sent = self.send(cluster, &format!("FETCH {topic} BLOCK 20000 {options}"));
            self.fetches.push((sent, topic.to_owned()));
        }
    }

    pub(super) fn take_deliveries(&mut self, cluster: &mut ThreadCluster) -> Vec<(String, Reply)> {
        self.read(cluster, 0);
        std::mem::take(&mut self.deliveries)
    }

    fn send(&mut self, cluster: &mut ThreadCluster, line: &str) -> u64 {
        self.last_correlation += 1;
        cluster.send_frame(self.client, request(self.last_correlation, line));
        self.last_correlation
    }

    /// Reads the frames that have arrived, and returns the reply to `awaited` if it is among them.
    fn read(&mut self, cluster: &mut ThreadCluster, awaited: u64) -> Option<Reply> {
        if cluster.buffers(self.client).output.is_empty() {
            return None;
        }
        let mut found = None;
        for frame in cluster.read_frames(self.client) {
            match frame {
                Frame::Reply { correlation, reply } if correlation == awaited => found = Some(reply),
                Frame::Reply { correlation, reply } => {
                    let at = self.fetches.iter().position(|(sent, _)| *sent == correlation);
                    let (_, topic) = self.fetches.remove(at.expect("only a FETCH is not awaited"));
                    if let Reply::Array(jobs) = reply {
                        self.deliveries.extend(jobs.into_iter().map(|job| (topic.clone(), job)));
                    }
                }
                Frame::Push { reply: Reply::Array(push) } => {
                    let [_, Reply::Bulk(topic), _, job] = &push[..] else { panic!("{push:?}") };
                    self.deliveries.push((topic.escape_ascii().to_string(), job.clone()));
                }
                other => panic!("{other:?}"),
            }
        }
        found
    }
}
