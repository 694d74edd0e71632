//! Connections to the cluster: a client for commands to the cluster, and connections to single
//! nodes for their status.
//!
//! The client needs a session, which a cluster without a majority cannot open. So commands that a
//! node answers alone, such as STATUS, are sent to a single node. They also work when the cluster
//! is down.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Client, Code, Connector, Error, Member, Node, ShardInfo, Status};
use quorate_protocol::command::{Command, NodeCommand, parse};
use quorate_protocol::database::Database;
use quorate_protocol::reply::Reply;
use quorate_security::{Login, Preference, Target};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::contacts::{Contact, Contacts};
use crate::error::{CliError, UNAVAILABLE};
use crate::exposure::{BROKEN_FILE, Exposure};
use crate::identity::{Identity, Relation};
use crate::placement::Placement;
use crate::progress::Progress;

/// Time limit to connect to a node, and for each reply.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a node to write snapshots of all its shards.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);

/// After this time, a terminal shows that the client is still connecting.
const SILENT_WAIT: Duration = Duration::from_secs(1);

/// The connections of this process to the cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// The given addresses, and those at which `learn_addresses` has found members.
    servers: Vec<String>,
    /// The node from which `learn_addresses` has learnt them.
    identity: Option<Identity>,
    connector: Connector,
    uses_tls: bool,
    database: u8,
    client: Option<Client>,
    /// The database of the client. `None` after a SELECT without a reply.
    client_database: Option<u8>,
    node: Option<Node>,
    pushes: Option<mpsc::Sender<Vec<Reply>>>,
}

/// The members and shards of the cluster, as one node sees them.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) cluster: String,
    /// The node that has given the view.
    pub(crate) source: u64,
    /// False if that node may know only an old state.
    pub(crate) has_session: bool,
    pub(crate) members: Vec<Member>,
    pub(crate) shards: Vec<ShardInfo>,
    pub(crate) placement: Placement,
}

/// A view, and the node that has given it.
struct Answer {
    view: View,
    status: Status,
    node: Node,
    address: String,
}

impl Cluster {
    pub(crate) fn new(target: Target) -> Self {
        let uses_tls = target.uses_tls();
        let Target { addresses, wants_tls, login, ca_file, secret_file, database, .. } = target;
        let mut connector = Connector::new(&addresses)
            .database(database)
            // Commands such as INFO concern the node that answers, so it must be the one named.
            .prefer_leader(target.preference == Preference::Leader)
            .allow_previous_level();
        if target.allows_plain_login {
            connector = connector.allow_plain_login();
        }
        if wants_tls {
            connector = connector.tls();
        }
        if let Some(Login { user, password }) = login {
            connector = connector.login(user, password);
        }
        if let Some(path) = ca_file {
            connector = connector.ca_file(path);
        }
        if let Some(path) = secret_file {
            connector = connector.secret_file(path);
        }
        Self {
            servers: addresses,
            identity: None,
            connector,
            uses_tls,
            database,
            client: None,
            client_database: None,
            node: None,
            pushes: None,
        }
    }

    /// Returns what connects to any member with the login of this process.
    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    pub(crate) fn servers(&self) -> &[String] {
        &self.servers
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.uses_tls
    }

    /// Replaces all connections by new ones with this login. Changes nothing if it is refused.
    pub(crate) async fn log_in(&mut self, Login { user, password }: Login) -> Result<(), Error> {
        let connector = self.connector.clone().login(user, password);
        let servers = self.servers.clone();
        let pushes = self.pushes.clone();
        let mut new = Self {
            servers,
            identity: self.identity.clone(),
            connector,
            client: None,
            node: None,
            pushes,
            ..*self
        };
        new.ask_node(vec!["PING".into()]).await?;
        std::mem::replace(self, new).close().await;
        Ok(())
    }

    pub(crate) fn database(&self) -> u8 {
        self.database
    }

    /// Changes the database of the next commands. The client keeps its connection, which may own
    /// locks and messages.
    pub(crate) fn select(&mut self, database: Database) {
        let database = database.slot().try_into().expect("there are few databases");
        self.connector = self.connector.clone().database(database);
        (self.database, self.node) = (database, None);
    }

    /// Returns the client. Connects at the first call.
    pub(crate) async fn client(&mut self) -> Result<Client, Error> {
        if let Some(client) = &self.client {
            if self.client_database.take() != Some(self.database) {
                client.switch_database(self.database).await?;
            }
            self.client_database = Some(self.database);
            return Ok(client.clone());
        }
        let client = self.connect_client().await?;
        if let Some(pushes) = self.pushes.clone() {
            let mut lost_locks = client.lost_locks();
            tokio::spawn(async move {
                while let Some(lock) = lost_locks.next().await {
                    let push = vec![Reply::text("lost"), Reply::Bulk(lock.name), Reply::int(lock.token)];
                    let _ = pushes.send(push).await;
                }
            });
        }
        (self.client, self.client_database) = (Some(client.clone()), Some(self.database));
        Ok(client)
    }

    /// Tries for some seconds, because the nodes may be starting or electing a leader.
    async fn connect_client(&self) -> Result<Client, Error> {
        let connector = self.connector.clone().addresses(&self.servers);
        let mut connect = pin!(connector.connect());
        if let Ok(result) = timeout(SILENT_WAIT, &mut connect).await {
            return result;
        }
        let progress = Progress::start();
        progress.wait(format!("waiting for the cluster at {}", self.servers.join(",")));
        connect.await
    }

    /// Closes the sessions of the client, which the cluster would otherwise keep for a minute.
    pub(crate) async fn close(self) {
        if let Some(client) = self.client {
            client.shutdown().await;
        }
    }

    /// Returns the pushes that belong to no subscription. They end after this value is dropped.
    pub(crate) fn pushes(&mut self) -> mpsc::Receiver<Vec<Reply>> {
        let (sender, pushes) = mpsc::channel(1);
        self.pushes = Some(sender);
        pushes
    }

    /// Returns a number that changes when the client reconnects. `None` if there is no client.
    pub(crate) fn connection_number(&self) -> Option<u64> {
        self.client.as_ref().map(Client::connections)
    }

    /// Sends a command to a node: the node that replied last, or the first reachable one.
    pub(crate) async fn ask_node(&mut self, words: Vec<Bytes>) -> Result<Reply, Error> {
        let writes = matches!(parse(&words), Ok(Command::Node(NodeCommand::Snapshot)));
        let reply_timeout = if writes { SNAPSHOT_TIMEOUT } else { NODE_TIMEOUT };
        if let Some(node) = &mut self.node {
            node.set_reply_timeout(reply_timeout);
            match node.call(words.clone()).await {
                Err(Error::Unreachable(_) | Error::Timeout) => self.node = None,
                // RESET or a change of the user has ended the login.
                Err(error) if error.code() == Some(Code::NoAuth) => self.node = None,
                answer => return answer,
            }
        }
        let mut last = Error::Timeout;
        for address in &self.servers {
            let mut node = match self.connect(address).await {
                Ok(node) => node,
                Err(error) => {
                    last = more_telling(last, error);
                    continue;
                }
            };
            node.set_reply_timeout(reply_timeout);
            match node.call(words.clone()).await {
                Ok(reply) => {
                    self.node = Some(node);
                    return Ok(reply);
                }
                Err(error @ (Error::Unreachable(_) | Error::Timeout)) => last = more_telling(last, error),
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    async fn connect(&self, address: &str) -> Result<Node, Error> {
        self.connector.connect_node(address, NODE_TIMEOUT).await
    }

    /// Checks that all nodes of `--server` serve clients. A node can serve clients only while it
    /// has an open session with the cluster, which proves that the node is alive.
    pub(crate) async fn check_ready(&self) -> Result<(), CliError> {
        for address in &self.servers {
            let mut node = self.connect(address).await.map_err(no_answer)?;
            match node.status().await {
                // A session outlasts the loss of the majority by several seconds.
                Ok(status) if status.has_session => {
                    if let Err(error) = node.call(["READY"]).await
                        && error.code() == Some(Code::Loading)
                    {
                        let text = format!(
                            "{address} is not connected to a majority, or not ready yet ({error}); see `quorate status`"
                        );
                        return Err(CliError::new(UNAVAILABLE, text));
                    }
                }
                Ok(_) => {
                    let text = format!(
                        "{address} is not connected to a majority of the cluster; see `quorate status`"
                    );
                    return Err(CliError::new(UNAVAILABLE, text));
                }
                // READY needs no login. A node that has refused plain text has also closed the
                // connection.
                Err(error) if error.code() == Some(Code::NoAuth) => {
                    let mut node = self.connect(address).await.map_err(no_answer)?;
                    node.call(["READY"]).await.map_err(no_answer)?;
                }
                Err(error) => return Err(no_answer(error)),
            }
        }
        Ok(())
    }

    /// Checks that each node of `--server` can stop without an interruption of service.
    pub(crate) async fn check_can_stop(&self) -> Result<(), CliError> {
        for address in &self.servers {
            let mut node = self.connect(address).await.map_err(no_answer)?;
            let risk = node.status().await.map_err(no_answer)?.stop_risk;
            let exposure = Exposure::read(&mut node).await.map_err(no_answer)?;
            let broken_file =
                exposure.filter(|exposure| exposure.has_broken_file).map(|_| BROKEN_FILE.to_owned());
            if let Some(risk) = broken_file.or(risk) {
                return Err(CliError::new(UNAVAILABLE, format!("{address} must not stop now: {risk}")));
            }
        }
        Ok(())
    }

    /// Returns the client addresses of the active members, or else those that were given.
    /// They are for other clients. From here, they may lead to another cluster. Nodes that are down
    /// come last, because some clients take only one address.
    pub(crate) async fn advertised_addresses(&mut self) -> Result<Vec<String>, Error> {
        let View { mut members, placement, .. } = self.view(None).await?;
        members.sort_by_key(|member| placement.silent.contains(&member.node));
        let active =
            members.into_iter().filter(|member| member.standing == "active" && !member.client.is_empty());
        let addresses: Vec<String> = active.map(|member| member.client).collect();
        Ok(if addresses.is_empty() { self.servers.clone() } else { addresses })
    }

    /// Returns the members and shards as one node sees them. `without` is a node that leaves the
    /// cluster. It is asked last, because it may not receive the latest membership. For the same
    /// reason, a node without a session in the cluster is believed only if there is no other.
    pub(crate) async fn view(&mut self, without: Option<u64>) -> Result<View, Error> {
        let Answer { view, status, address, .. } = self.first_answer().await?;
        let leaving = view.members.iter().find(|member| Some(member.node) == without);
        let last =
            if Some(status.node) == without { Some(&address) } else { leaving.map(|member| &member.client) };
        self.servers.sort_by_key(|address| Some(address) == last);
        Ok(view)
    }

    /// Returns a view, and connections to the members of the same cluster.
    pub(crate) async fn contacts(&self) -> Result<(View, Contacts), Error> {
        let Answer { view, node, address, .. } = self.first_answer().await?;
        let first = Contact::of(node, address, true).await?;
        let contacts =
            Contacts::find(&self.connector, first, &self.servers, &view.members, NODE_TIMEOUT).await;
        Ok((view, contacts))
    }

    /// Returns a view, and lets later requests go to any member that answers now.
    pub(crate) async fn learn_addresses(&mut self) -> Result<View, Error> {
        let (view, contacts) = self.contacts().await?;
        for contact in contacts.reached() {
            if !self.servers.contains(&contact.address) {
                self.servers.push(contact.address.clone());
            }
        }
        self.identity = Some(contacts.first.identity);
        Ok(view)
    }

    async fn first_answer(&self) -> Result<Answer, Error> {
        let (mut last, mut outdated) = (Error::Timeout, None);
        for address in &self.servers {
            match self.answer_of(address).await {
                Ok(answer) if answer.status.has_session => return Ok(answer),
                Ok(answer) => outdated = Some(answer),
                Err(error) => last = more_telling(last, error),
            }
        }
        outdated.ok_or(last)
    }

    async fn answer_of(&self, address: &str) -> Result<Answer, Error> {
        let mut node = self.connect(address).await?;
        if let Some(known) = &self.identity
            && known.relation_to(&Identity::read(&mut node).await?) == Relation::OtherCluster
        {
            return Err(Error::Unreachable(format!("{address}: a node of another cluster answers there")));
        }
        let status = node.status().await?;
        let placement = Placement::read(&mut node).await?;
        let view = View {
            cluster: status.cluster.clone(),
            source: status.node,
            has_session: status.has_session,
            members: node.members().await?,
            shards: node.shards().await?,
            placement,
        };
        Ok(Answer { view, status, node, address: address.to_owned() })
    }
}

/// Chooses the error to show if several nodes have failed. A refusal explains more than a missing
/// reply. Each node that is unreachable has its own cause.
pub(crate) fn more_telling(earlier: Error, later: Error) -> Error {
    match (&earlier, &later) {
        (Error::Refused(_), Error::Refused(_)) => later,
        (Error::Refused(_), _) | (Error::Unreachable(_), Error::Timeout) => earlier,
        (Error::Unreachable(one), Error::Unreachable(other)) => Error::Unreachable(format!("{one}; {other}")),
        _ => later,
    }
}

/// Converts an error that concerns only one node.
fn no_answer(error: Error) -> CliError {
    match error {
        Error::Unreachable(why) => CliError::new(UNAVAILABLE, format!("this node is not responding: {why}")),
        other if other.is_retryable() => CliError { exit: UNAVAILABLE, ..other.into() },
        other => other.into(),
    }
}
