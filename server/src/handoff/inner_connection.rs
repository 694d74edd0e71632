//! A connection to the engine that exists only inside the node.

use std::sync::Arc;

use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_protocol::peer::SharedWork;
use quorate_protocol::reply::{Code, Reply};

use super::engine_queue::EngineQueue;
use super::output_queue::{Output, OutputQueue, OutputQueues};

/// The approximate memory of an input for the engine, without its command.
const INPUT_BYTES: usize = 256;

/// Sends one request at a time, as a client would.
pub(crate) struct InnerConnection {
    engine_queue: Arc<EngineQueue>,
    output_queues: Arc<OutputQueues>,
    conn: u64,
    output_queue: Arc<OutputQueue>,
    last_id: u64,
}

impl InnerConnection {
    pub(crate) fn open(engine_queue: &Arc<EngineQueue>, output_queues: &Arc<OutputQueues>) -> Self {
        let (conn, output_queue) = (output_queues.next_conn(), Arc::<OutputQueue>::default());
        output_queues.insert(conn, Arc::clone(&output_queue));
        engine_queue.post(Input::Connected { conn, ordered: true, user: None }, INPUT_BYTES);
        let (engine_queue, output_queues) = (Arc::clone(engine_queue), Arc::clone(output_queues));
        Self { engine_queue, output_queues, conn, output_queue, last_id: 0 }
    }

    /// Sends a request, and returns its reply.
    pub(crate) async fn request(&mut self, kind: RequestKind) -> Reply {
        let op_bytes = kind.work().map_or(0, SharedWork::weight);
        self.last_id += 1;
        let requests = vec![Request { id: self.last_id, kind, client: None, after: None }];
        self.engine_queue.post(Input::Requests { conn: self.conn, requests }, INPUT_BYTES + op_bytes);
        loop {
            self.output_queue.woken().await;
            for output in self.output_queue.take().unwrap_or_default() {
                match output {
                    Output::Reply(id, reply) if id == self.last_id => return reply,
                    Output::Close(why) => return Reply::error(Code::InDoubt, why),
                    _ => {}
                }
            }
        }
    }
}

impl Drop for InnerConnection {
    fn drop(&mut self) {
        self.output_queues.remove(self.conn);
        self.engine_queue.post(Input::Disconnected { conn: self.conn }, INPUT_BYTES);
    }
}
