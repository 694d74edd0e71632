//! The interface between a connection and its protocol.

use quorate_protocol::reply::Failure;

use super::cached_reads::GetFormat;
use super::call::Call;
use super::login::Login;
use super::node_handle::NodeHandle;
use super::pipeline::{Pipeline, ReplyOrder, Response};
use super::request_reader::{InvalidRequest, RequestReader};
use crate::handoff::output_queue::Output;

/// What has become of the next request.
pub(super) enum Handled<C> {
    /// Not all of its bytes have arrived.
    Incomplete,
    /// It is the last request of the pipeline.
    Pending(Call),
    /// It is a script or RESET, which may need several requests of the pipeline. Or it has closed
    /// the connection, and gets no reply.
    Deferred(Call),
    Answered(Call, Response<C>),
}

/// What happens to the unanswered requests of a connection that closes with an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unanswered {
    /// They get their replies before the error, if the protocol allows this.
    Await,
    /// They get no reply.
    Abandon,
}

/// The protocol of a connection, and the state that the client has set up with it.
///
/// A session returns each reply as a `Response`. The connection checks that there is memory for it,
/// and then passes it to `encode`.
pub(super) trait Session {
    /// What the session must know of a request to encode its reply.
    type Context;

    const REPLY_ORDER: ReplyOrder;

    fn new(login: Login) -> Self;

    fn login(&self) -> &Login;

    fn login_mut(&mut self) -> &mut Login;

    /// Takes the next request from `reader`, and answers it or adds it to `pipeline`.
    fn handle_next(
        &mut self,
        reader: &mut RequestReader,
        pipeline: &mut Pipeline<Self::Context>,
        node: &NodeHandle,
    ) -> Result<Handled<Self::Context>, InvalidRequest>;

    /// Handles a reply of the engine, a push message or an action of a script.
    fn receive(
        &mut self,
        out: Output,
        pipeline: &mut Pipeline<Self::Context>,
        node: &NodeHandle,
        output: &mut Vec<u8>,
    ) -> Option<Response<Self::Context>>;

    /// After the reply to a script: returns a further script that has run with it, the bytes that
    /// its request still has in the input, and its reply.
    fn next_successor(&mut self) -> Option<(Call, usize, Response<Self::Context>)> {
        None
    }

    fn encode(&mut self, response: Response<Self::Context>, node: &NodeHandle, output: &mut Vec<u8>);

    /// Sends the error with which the connection closes.
    fn close(
        &mut self,
        failure: Failure,
        unanswered: Unanswered,
        pipeline: &mut Pipeline<Self::Context>,
        node: &NodeHandle,
        output: &mut Vec<u8>,
    );

    /// Releases what the session holds on the node. Called when the connection ends.
    fn end(&mut self, _node: &NodeHandle) {}

    /// Returns true after `end` while another connection to the engine carries a write of this
    /// client. The output queue is woken afterwards.
    fn is_committing(&self) -> bool {
        false
    }

    /// Returns true if an earlier request must be completed before the next one is handled.
    fn is_paused(&self) -> bool {
        false
    }

    /// Returns true if a request is unanswered that is not in the pipeline.
    fn owes_reply(&self) -> bool {
        false
    }

    /// Returns true if the commands of other clients can make the output grow.
    fn is_subscriber(&self) -> bool {
        false
    }

    /// Returns true if the client notices a failed node only by the end of its connection.
    fn is_redis_client(&self) -> bool {
        false
    }

    fn held_bytes(&self) -> usize {
        0
    }

    /// Returns the format of a GET if it may be answered without `handle_next`.
    fn plain_get_format(&self) -> Option<GetFormat>;
}
