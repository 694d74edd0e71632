//! Sends any command of docs/reference/commands/ and prints the reply.

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::Subscribe;
use quorate_protocol::acl::DEFAULT_USER;
use quorate_protocol::command::{Command, ConnectionCommand, parse};
use quorate_protocol::live_messages::{ChannelKind, ChannelNames, LiveCommand};
use quorate_protocol::op::{Op, Sub};
use quorate_protocol::reply::Reply;
use quorate_security::Login;

use crate::connection::Cluster;
use crate::error::{CliError, INTERRUPTED};
use crate::output::Screen;

/// Sends the one command that was given as arguments of `quorate`, and then closes the connection.
/// So LOCK without an owner is rejected, because the lock would be released at once. FETCH prints a
/// warning for a similar reason: the end of the connection releases the messages.
pub(crate) async fn once(
    cluster: &mut Cluster,
    screen: &Screen,
    words: Vec<Bytes>,
) -> Result<ExitCode, CliError> {
    match parse(&words) {
        Ok(Command::Op(Op::Lock(lock))) if lock.owner.is_none() => Err(CliError::usage(
            "a lock without an owner ends with the connection, so it would end at once; add OWNER id, or \
             run a program while the lock is held: quorate lock NAME -- PROGRAM",
        )),
        Ok(Command::Op(Op::Fetch(_))) => {
            let code = send(cluster, screen, words).await;
            screen.note(
                "the fetched messages are released now, because the connection ends; to acknowledge messages, \
                 run `quorate` without a command and use FETCH and ACK there",
            );
            code
        }
        _ => send(cluster, screen, words).await,
    }
}

/// Sends a command and prints the reply.
pub(crate) async fn send(
    cluster: &mut Cluster,
    screen: &Screen,
    words: Vec<Bytes>,
) -> Result<ExitCode, CliError> {
    let reply = match parse(&words) {
        Ok(Command::Op(Op::Sub(sub))) => return follow(cluster, screen, sub).await,
        Ok(Command::Live(LiveCommand::Subscribe(channels))) => {
            return follow_channels(cluster, screen, channels).await;
        }
        // This program has several connections, and opens new ones by itself.
        Ok(Command::Connection(ConnectionCommand::Auth(_))) => {
            cluster.log_in(login_of(&words)).await?;
            Reply::OK
        }
        Ok(Command::Connection(ConnectionCommand::Hello { auth: Some(_), .. })) => {
            return Err(CliError::usage("log in with AUTH user password, or start `quorate` with --url"));
        }
        Ok(Command::Op(_)) => cluster.client().await?.call(words).await?,
        // Either a single node answers this command, or this program does not know the command. In
        // the second case, a newer node may know the command, and an older node returns an error
        // that explains the mistake.
        _ => cluster.ask_node(words).await?,
    };
    screen.reply(&reply);
    Ok(ExitCode::SUCCESS)
}

/// Reads the words of a valid `AUTH [user] password`.
fn login_of(words: &[Bytes]) -> Login {
    let user = if let [_, user, _] = words { user.to_vec() } else { DEFAULT_USER.into() };
    Login { user, password: words.last().map(|word| word.to_vec()).unwrap_or_default() }
}

/// SUB: prints messages until Ctrl-C, or until the output fails.
async fn follow(cluster: &mut Cluster, screen: &Screen, sub: Sub) -> Result<ExitCode, CliError> {
    let mut options = Subscribe::default().prefetch(sub.prefetch);
    if let Some(lease) = sub.lease {
        options = options.lease(Duration::from_millis(lease));
    }
    if let Some(group) = sub.group {
        options = options.group(group);
    }
    let client = cluster.client().await?;
    let mut subscription = client.subscribe(sub.topic, options).await?;
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    while !screen.has_failed() {
        let message = tokio::select! {
            biased;
            _ = &mut interrupted => break,
            message = subscription.next() => message?,
        };
        let values = [
            Reply::text("message"),
            Reply::Bulk(message.topic.clone()),
            Reply::int(message.id),
            Reply::Int(message.attempt.into()),
            Reply::Bulk(message.body.clone()),
        ];
        screen.message(values.into());
    }
    subscription.close().await?;
    Ok(subscription_exit_code(screen))
}

/// SUBSCRIBE and PSUBSCRIBE: prints live messages until Ctrl-C, or until the output fails.
async fn follow_channels(
    cluster: &mut Cluster,
    screen: &Screen,
    channels: ChannelNames,
) -> Result<ExitCode, CliError> {
    let client = cluster.client().await?;
    let mut subscription = match channels.kind {
        ChannelKind::Channel => client.subscribe_channels(channels.names).await?,
        ChannelKind::Pattern => client.subscribe_patterns(channels.names).await?,
        ChannelKind::Sharded => {
            return Err(CliError::usage("this program cannot follow SSUBSCRIBE; use SUBSCRIBE and PUBLISH"));
        }
    };
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    while !screen.has_failed() {
        let message = tokio::select! {
            biased;
            _ = &mut interrupted => break,
            message = subscription.next() => message?,
        };
        let mut values = vec![Reply::text("message")];
        if let Some(pattern) = message.pattern {
            values = vec![Reply::text("pmessage"), Reply::Bulk(pattern)];
        }
        values.extend([Reply::Bulk(message.channel), Reply::Bulk(message.body)]);
        screen.message(values);
    }
    subscription.close().await?;
    Ok(subscription_exit_code(screen))
}

fn subscription_exit_code(screen: &Screen) -> ExitCode {
    if screen.has_failed() { ExitCode::SUCCESS } else { ExitCode::from(INTERRUPTED) }
}
