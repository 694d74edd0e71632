//! A connection to Quorate or redis. It collects several requests, sends them together, and assigns
//! the replies to them.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_protocol::id::ClientId;
use quorate_protocol::reply::Reply;
use quorate_security::{DialError, Dialer, Login};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::encoding::{Encoding, Protocol, Verb};
use crate::library::{ClientSessions, GREETINGS};
use crate::shared_connection::{Link, SharedConnection};
use crate::socket::{Socket, Transferred, transfer};
use crate::system_under_test::{Disconnected, RespServers};

const AUTH: Verb = Verb("AUTH", 70);
const CLIENT: Verb = Verb("CLIENT", 71);
const SELECT: Verb = Verb("SELECT", 81);
const SESSION: Verb = Verb("SESSION", 82);

/// How long a connection may take to be established, with TLS but without the login.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after which requests without a reply count as failed. It must be longer than the 30 s
/// for which a client may wait for a lock.
pub(crate) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(40);
/// The first words of the error if no server accepts the connection. `main.rs` recognizes the error
/// by these words, and then explains how to start a cluster.
pub(crate) const CANNOT_CONNECT: &str = "cannot connect to";

/// Opens the connections of the clients in one thread.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    dialer: Dialer,
    pub(crate) protocol: Protocol,
    /// The connections that the clients share. Empty if each client has its own.
    shared: Arc<[Mutex<Option<Arc<Link>>>]>,
}

impl Connector {
    /// Each client gets its own connection if `connections` is `None`.
    pub(crate) fn new(dialer: Dialer, protocol: Protocol, connections: Option<usize>) -> Self {
        let shared = (0..connections.unwrap_or(0)).map(|_| Mutex::default()).collect();
        Self { dialer, protocol, shared }
    }

    /// Returns a connector that shares no connection with this one.
    pub(crate) fn renewed(&self) -> Self {
        Self::new(self.dialer.clone(), self.protocol, Some(self.shared.len()))
    }

    pub(crate) fn resp_servers(&self, addresses: &[String]) -> RespServers {
        RespServers { addresses: addresses.to_vec(), dialer: self.dialer.clone() }
    }

    /// Opens the connection of client number `client`, or returns one that it shares with others.
    /// The connections are spread over the servers.
    pub(crate) async fn connect(
        &self,
        servers: &[String],
        client: usize,
    ) -> Result<Connection, Disconnected> {
        if self.shared.is_empty() {
            return self.open(&servers[client % servers.len()]).await;
        }
        let number = client % self.shared.len();
        let mut shared = self.shared[number].lock().await;
        let link = match &*shared {
            Some(link) if !link.has_ended() => Arc::clone(link),
            _ => {
                let own = self.open_own(&servers[number % servers.len()]).await?;
                Arc::clone(shared.insert(Link::new(own.socket, own.encoding)))
            }
        };
        Ok(Connection::Shared(SharedConnection::new(link)))
    }

    /// Opens a connection that only one client uses.
    pub(crate) async fn open(&self, server: &str) -> Result<Connection, Disconnected> {
        self.open_own(server).await.map(|own| Connection::Own(Box::new(own)))
    }

    async fn open_own(&self, server: &str) -> Result<OwnConnection, Disconnected> {
        let failed =
            |error: &dyn std::fmt::Display| Disconnected(format!("{CANNOT_CONNECT} {server}: {error}"));
        let stream = match timeout(CONNECT_TIMEOUT, self.dialer.dial(server)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(DialError::Untrusted(why))) => return Err(Disconnected(format!("{server}: {why}"))),
            Ok(Err(error)) => return Err(failed(&error)),
            Err(_) => return Err(failed(&"no answer")),
        };
        let encoding = Encoding::new(self.protocol);
        let socket = Socket { stream, closing_frames: Vec::new() };
        let mut own =
            OwnConnection { socket, encoding, output: Vec::new(), input: BytesMut::new(), requests: 0 };
        if let Some(Login { user, password }) = self.dialer.login().cloned() {
            own.push(AUTH, &[user.into(), password.into()]);
            let refusal = timeout(EXCHANGE_TIMEOUT, own.first_refusal()).await;
            if let Some(reason) = refusal.map_err(|_| failed(&"no reply to AUTH"))?? {
                return Err(Disconnected(format!("{server} refuses the login: {reason}")));
            }
        }
        if let database @ 1.. = self.dialer.database() {
            own.push(SELECT, &[database.to_string().into()]);
            let refusal = timeout(EXCHANGE_TIMEOUT, own.first_refusal()).await;
            if let Some(reason) = refusal.map_err(|_| failed(&"no reply to SELECT"))?? {
                return Err(Disconnected(format!("{server} refuses database {database}: {reason}")));
            }
        }
        if self.protocol == Protocol::Library {
            let refusal = timeout(EXCHANGE_TIMEOUT, own.begin_as_library()).await;
            if let Some(reason) = refusal.map_err(|_| failed(&"no reply to SESSION OPEN"))?? {
                return Err(Disconnected(format!("{server} opens no client session: {reason}")));
            }
        }
        Ok(own)
    }
}

/// The connection of a client. The client sends several requests together, and then waits for their
/// replies.
#[derive(Debug)]
pub(crate) enum Connection {
    Own(Box<OwnConnection>),
    Shared(SharedConnection),
}

impl Connection {
    /// Adds a request to the buffer. `exchange` sends all buffered requests.
    pub(crate) fn push(&mut self, verb: Verb, args: &[Bytes]) {
        match self {
            Self::Own(own) => own.push(verb, args),
            Self::Shared(shared) => shared.push(verb, args),
        }
    }

    /// Sends all buffered requests. Calls `reply` for each reply as it arrives, with the index of
    /// the request and the reply.
    pub(crate) async fn exchange(&mut self, reply: impl FnMut(usize, Reply)) -> Result<(), Disconnected> {
        let exchanged = match self {
            Self::Own(own) => timeout(EXCHANGE_TIMEOUT, own.exchange(reply)).await,
            Self::Shared(shared) => timeout(EXCHANGE_TIMEOUT, shared.exchange(reply)).await,
        };
        exchanged.unwrap_or_else(|_| {
            Err(Disconnected(format!("no reply within {} s", EXCHANGE_TIMEOUT.as_secs())))
        })
    }

    /// Sends one request and returns its reply.
    pub(crate) async fn call(&mut self, verb: Verb, args: &[Bytes]) -> Result<Reply, Disconnected> {
        self.push(verb, args);
        let mut answer = Reply::Nil;
        self.exchange(|_, reply| answer = reply).await?;
        Ok(answer)
    }
}

/// A connection that only one client uses.
#[derive(Debug)]
pub(crate) struct OwnConnection {
    socket: Socket,
    encoding: Encoding,
    output: Vec<u8>,
    input: BytesMut,
    /// The number of requests in `output`.
    requests: u64,
}

impl OwnConnection {
    /// Opens connection number `number`. The connections are spread over the servers.
    pub(crate) async fn open_resp(servers: &RespServers, number: usize) -> Result<Self, Disconnected> {
        let address = &servers.addresses[number % servers.addresses.len()];
        Connector::new(servers.dialer.clone(), Protocol::Resp, None).open_own(address).await
    }

    /// Sends all buffered requests. Returns the text of the first error among the replies.
    pub(crate) async fn first_refusal(&mut self) -> Result<Option<String>, Disconnected> {
        let mut refusal = None;
        let note = |_, reply: Reply| {
            refusal = refusal.take().or_else(|| reply.failure().map(|failure| failure.text.clone()));
        };
        self.exchange(note).await?;
        Ok(refusal)
    }

    /// Sends what a client library sends first, and opens a client session in each shard. Returns
    /// the text of the error if the node refuses a session.
    async fn begin_as_library(&mut self) -> Result<Option<String>, Disconnected> {
        for words in GREETINGS {
            self.push(CLIENT, &words.iter().copied().map(Bytes::from).collect::<Vec<_>>());
        }
        // Like the libraries, it goes on if the node refuses one of them.
        self.exchange(|_, _| {}).await?;
        let (mut ids, mut shards) = (Vec::new(), 1);
        while ids.len() < shards {
            self.push(SESSION, &["OPEN".into(), ids.len().to_string().into()]);
            let mut reply = Reply::Nil;
            self.exchange(|_, opened| reply = opened).await?;
            let fields = if let Reply::Array(fields) = &reply { &fields[..] } else { &[] };
            let [Reply::Int(id), Reply::Int(count), ..] = fields else {
                return Ok(Some(reply.failure().map_or("invalid reply", |failure| &failure.text).to_owned()));
            };
            ids.push(ClientId(id.cast_unsigned()));
            shards = usize::try_from(*count).unwrap_or(1);
            self.socket.closing_frames = ClientSessions::new(&ids).closing_frames();
        }
        if let Encoding::Library(_, sessions) = &mut self.encoding {
            *sessions = ClientSessions::new(&ids);
        }
        Ok(None)
    }

    /// Waits for a message that is not a reply to a request. The connection must use RESP.
    pub(crate) async fn next_push(&mut self) -> Result<Reply, Disconnected> {
        loop {
            if let Some((_, push)) = self.encoding.decode(&mut self.input, 0)? {
                return Ok(push);
            }
            transfer(&mut self.socket.stream, &[], &mut self.input).await?;
        }
    }

    pub(crate) fn push(&mut self, verb: Verb, args: &[Bytes]) {
        self.encoding.encode(self.requests, verb, args, &mut self.output);
        self.requests += 1;
    }

    async fn exchange(&mut self, mut reply: impl FnMut(usize, Reply)) -> Result<(), Disconnected> {
        let requests = std::mem::take(&mut self.requests);
        let (mut sent, mut answered) = (0, 0);
        while answered < requests {
            if let Some((number, value)) = self.encoding.decode(&mut self.input, answered)? {
                reply(usize::try_from(number).unwrap_or(usize::MAX), value);
                answered += 1;
                continue;
            }
            if let Transferred::Sent(bytes) =
                transfer(&mut self.socket.stream, &self.output[sent..], &mut self.input).await?
            {
                sent += bytes;
            }
        }
        self.output.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::resp;

    #[test]
    fn replies_are_read_while_requests_are_written() {
        const REQUESTS: usize = 16;
        // The replies are longer than the socket buffers of the operating system. So the server
        // cannot send them all before the client reads some.
        const REPLY_BYTES: usize = 4 << 20;
        let value = Bytes::from(vec![b'x'; REPLY_BYTES]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut request = Vec::new();
        resp::encode("SET", std::slice::from_ref(&value), &mut request);
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for _ in 0..REQUESTS {
                stream.read_exact(&mut request).unwrap();
                write!(stream, "${REPLY_BYTES}\r\n").unwrap();
                stream.write_all(&request[request.len() - REPLY_BYTES - 2..]).unwrap();
            }
        });
        let mut replies = 0;
        let exchange = async {
            let mut connection =
                Connector::new(Dialer::default(), Protocol::Resp, None).open(&address).await?;
            for _ in 0..REQUESTS {
                connection.push(Verb("SET", 0), std::slice::from_ref(&value));
            }
            connection.exchange(|_, _| replies += 1).await
        };
        crate::runtime::new_runtime().unwrap().block_on(exchange).unwrap();
        assert_eq!(replies, REQUESTS);
        server.join().unwrap();
    }
}
