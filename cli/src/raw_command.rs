//! Sends any command of docs/reference/commands/ and prints the reply.

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Client, Message, OnExpiry, Subscribe};
use quorate_protocol::acl::DEFAULT_USER;
use quorate_protocol::command::{Command, ConnectionCommand, check_typed, find_request, parse};
use quorate_protocol::live_messages::{ChannelKind, ChannelNames, LiveCommand};
use quorate_protocol::op::{DEFAULT_GROUP, Op, Sub};
use quorate_protocol::reply::Reply;
use quorate_security::Login;
use tokio::time::timeout;

use crate::cells;
use crate::connection::{Cluster, NODE_TIMEOUT};
use crate::ctrl_c::CtrlC;
use crate::error::{CliError, INTERRUPTED, NOT_DONE, REFUSED};
use crate::fields::{bytes_in, number_in};
use crate::output::Screen;
use crate::{unmet, waiting};

/// Sends the one command that was given as arguments of `quorate`, and then closes the connection.
/// So LOCK without an owner is rejected, because the lock would be released at once. FETCH prints a
/// warning for a similar reason: the end of the connection releases the messages.
pub(crate) async fn once(
    cluster: &mut Cluster,
    screen: &Screen,
    words: Vec<Bytes>,
) -> Result<ExitCode, CliError> {
    use ConnectionCommand::{Discard, Exec, Multi, Select, Unwatch, Watch};
    check_times(&words)?;
    let is_fetch = match parse(&words) {
        Ok(Command::Op(Op::Lock(lock))) if lock.owner.is_none() => {
            return Err(CliError::usage(
                "a lock without an owner would be released as soon as this command exits; add OWNER id, or \
                 run a program while the lock is held: quorate lock NAME -- PROGRAM",
            ));
        }
        Ok(Command::Connection(Watch(_))) => {
            return Err(CliError::usage(
                "to see the changes of a key, use `quorate follow KEY` or `quorate follow --prefix PREFIX`; WATCH \
                 belongs to a transaction, which needs all its commands in one run, as lines of input",
            ));
        }
        Ok(Command::Connection(Multi | Exec | Discard | Unwatch) | Command::Op(Op::Strict)) => {
            return Err(CliError::usage(
                "a transaction needs all its commands in one run; give them as lines of input: \
                 printf 'MULTI\\nSTRICT\\nINCR a\\nINCR b\\nEXEC\\n' | quorate",
            ));
        }
        Ok(Command::Connection(Select(database))) if database.slot() != usize::from(cluster.database()) => {
            let text = format!(
                "SELECT has no effect after this command exits; use --url quorate://host/{}",
                database.slot()
            );
            return Err(CliError { code: "ERR", ..CliError::new(REFUSED, text) });
        }
        command => matches!(command, Ok(Command::Op(Op::Fetch(fetch))) if !fetch.detached),
    };
    let mut ctrl_c = CtrlC::default();
    let result = send(cluster, screen, &mut ctrl_c, words).await;
    if is_fetch {
        screen.note(
            "the fetched messages are released now, because the connection closes; to acknowledge messages, \
             run `quorate` without a command and use FETCH and ACK there",
        );
    }
    result.map(|()| if ctrl_c.was_pressed() { ExitCode::from(INTERRUPTED) } else { ExitCode::SUCCESS })
}

/// Refuses a time that is probably in the wrong unit, as a node does in a line of text. Other
/// mistakes are left to the node, which may be newer than this program.
pub(crate) fn check_times(words: &[Bytes]) -> Result<(), CliError> {
    match find_request(words) {
        Ok((spec, args)) if parse(words).is_ok() => {
            check_typed(spec, args).map_err(|failure| CliError::usage(failure.text))
        }
        _ => Ok(()),
    }
}

/// Sends a command and prints the reply.
pub(crate) async fn send(
    cluster: &mut Cluster,
    screen: &Screen,
    ctrl_c: &mut CtrlC,
    words: Vec<Bytes>,
) -> Result<(), CliError> {
    let command = parse(&words);
    let reply = match command.clone() {
        Ok(Command::Op(Op::Sub(sub))) => {
            return follow(&ctrl_c.run(cluster.client()).await?, screen, ctrl_c, sub).await;
        }
        Ok(Command::Live(LiveCommand::Subscribe(channels))) => {
            return follow_channels(&ctrl_c.run(cluster.client()).await?, screen, ctrl_c, channels).await;
        }
        Ok(Command::Op(Op::Unsub(_))) => {
            return Err(CliError::usage("there is no subscription; in this program, Ctrl-C ends SUB"));
        }
        Ok(Command::Op(Op::Lock(lock))) if lock.wait > 0 => {
            waiting::lock(&ctrl_c.run(cluster.client()).await?, screen, ctrl_c, &words).await?
        }
        // This program has several connections, and opens new ones by itself.
        Ok(Command::Connection(ConnectionCommand::Auth(_))) => {
            ctrl_c.run(cluster.log_in(login_of(&words))).await?;
            Reply::OK
        }
        Ok(Command::Connection(ConnectionCommand::Hello { auth: Some(_), .. })) => {
            return Err(CliError::usage("log in with AUTH user password, or start `quorate` with --url"));
        }
        Ok(Command::Op(Op::Redrive(topic))) => {
            let client = ctrl_c.run(cluster.client()).await?;
            let moved = ctrl_c.run(client.call(words)).await?;
            if moved == Reply::Int(0)
                && let Some(Ok(Some(hint))) =
                    ctrl_c.unless_pressed(timeout(NODE_TIMEOUT, redrive_hint(&client, topic))).await
            {
                screen.reply(&moved);
                return Err(CliError::new(NOT_DONE, hint));
            }
            moved
        }
        Ok(Command::Connection(ConnectionCommand::Help(_))) if !screen.is_json() => {
            let reply = ctrl_c.run(cluster.ask_node(words)).await?;
            let Reply::Array(lines) = reply else {
                return Err(CliError::internal("HELP has returned no lines"));
            };
            lines.iter().for_each(|line| screen.reply(line));
            return Ok(());
        }
        Ok(Command::Op(Op::GetPrefix(_))) if words.len() == 2 && !screen.is_json() => {
            let reply = ctrl_c.run(async { cluster.client().await?.call(words).await }).await?;
            crate::follow::print_listing(screen, &reply);
            return Ok(());
        }
        Ok(Command::Op(_) | Command::Script(_)) => {
            ctrl_c.run(async { cluster.client().await?.call(words).await }).await?
        }
        // Either a single node answers this command, or this program does not know the command. In
        // the second case, a newer node may know the command, and an older node returns an error
        // that explains the mistake.
        _ => ctrl_c.run(cluster.ask_node(words)).await?,
    };
    screen.reply(&reply);
    if let Ok(Command::Op(op)) = &command { unmet::check(op, &reply) } else { Ok(()) }
}

/// Returns a hint if the dead letters of `topic` wait in another topic.
async fn redrive_hint(client: &Client, topic: Bytes) -> Option<String> {
    let info = async |topic: Bytes| client.call(["QINFO".into(), topic]).await.ok();
    let dlq = match info(topic.clone()).await? {
        // A topic without messages and settings does not exist.
        Reply::Nil => [&topic[..], b".dlq"].concat(),
        info => bytes_in(&info, "dlq").to_vec(),
    };
    let count = number_in(&info(dlq.clone().into()).await?, "messages").filter(|count| *count > 0)?;
    let dlq = cells::name(&dlq);
    Some(format!("REDRIVE takes the dead-letter queue, and {dlq} holds {count}; use REDRIVE {dlq}"))
}

/// Reads the words of a valid `AUTH [user] password`.
fn login_of(words: &[Bytes]) -> Login {
    let user = if let [_, user, _] = words { user.to_vec() } else { DEFAULT_USER.into() };
    Login { user, password: words.last().map(|word| word.to_vec()).unwrap_or_default() }
}

/// SUB: prints messages until Ctrl-C, or until the output fails.
async fn follow(client: &Client, screen: &Screen, ctrl_c: &mut CtrlC, sub: Sub) -> Result<(), CliError> {
    let mut options = Subscribe::default().prefetch(sub.prefetch);
    if let Some(lease) = sub.lease {
        options = options.lease(Duration::from_millis(lease));
    }
    if let Some(group) = sub.group {
        options = options.group(group);
    }
    let is_full = sub.full.0.is_some();
    let mut subscription = client.subscribe(sub.topic, options).await?;
    ctrl_c.catch();
    while !screen.has_failed() {
        let Some(message) = ctrl_c.unless_pressed(subscription.next()).await.transpose()? else { break };
        if is_full {
            screen.message(full_push(message));
            continue;
        }
        let values = [
            Reply::text("message"),
            Reply::Bulk(message.topic.clone()),
            Reply::int(message.id),
            Reply::Int(message.attempt.into()),
            Reply::Bulk(message.body.clone()),
        ];
        screen.message(values.into());
    }
    ctrl_c.run(subscription.close()).await
}

/// Returns a delivery of SUB FULL in the form of the protocol.
fn full_push(full: Message) -> Vec<Reply> {
    let number = |number: Option<u64>| number.map_or(Reply::Nil, Reply::int);
    let headers = full.headers.into_iter().map(|(name, value)| (Reply::text(name), Reply::Bulk(value)));
    let mut fields = vec![
        ("id", Reply::int(full.id)),
        ("attempt", Reply::Int(full.attempt.into())),
        ("failures", Reply::Int(full.failures.into())),
        ("max_deliver", number(full.max_deliver.map(u64::from))),
        ("first_id", Reply::int(full.first_id)),
        ("age", number(full.age.and_then(|age| age.as_millis().try_into().ok()))),
        ("key", full.key.map_or(Reply::Nil, Reply::Bulk)),
        ("headers", Reply::Map(headers.collect())),
        ("body", Reply::Bulk(full.body)),
    ];
    if let Some((rest, action)) = full.expires_in.zip(full.on_expiry) {
        fields.push(("expires_in", number(rest.as_millis().try_into().ok())));
        fields.push(("on_expiry", Reply::text(if action == OnExpiry::Dead { "dead" } else { "drop" })));
    }
    if let Some(dead) = full.dead_letter {
        fields.extend([("topic", Reply::Bulk(dead.topic)), ("group", Reply::Bulk(dead.group))]);
        fields.push(("reason", dead.reason.map_or(Reply::Nil, Reply::Bulk)));
    }
    let fields = Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect());
    let group = full.group.unwrap_or(DEFAULT_GROUP.into());
    vec![Reply::text("delivery"), Reply::Bulk(full.topic), Reply::Bulk(group), fields]
}

/// SUBSCRIBE and PSUBSCRIBE: prints live messages until Ctrl-C, or until the output fails.
async fn follow_channels(
    client: &Client,
    screen: &Screen,
    ctrl_c: &mut CtrlC,
    channels: ChannelNames,
) -> Result<(), CliError> {
    let mut subscription = match channels.kind {
        ChannelKind::Channel => ctrl_c.run(client.subscribe_channels(channels.names)).await?,
        ChannelKind::Pattern => ctrl_c.run(client.subscribe_patterns(channels.names)).await?,
        ChannelKind::Sharded => {
            return Err(CliError::usage("this program cannot follow SSUBSCRIBE; use SUBSCRIBE and PUBLISH"));
        }
    };
    ctrl_c.catch();
    while !screen.has_failed() {
        let Some(message) = ctrl_c.unless_pressed(subscription.next()).await.transpose()? else { break };
        let mut values = vec![Reply::text("message")];
        if let Some(pattern) = message.pattern {
            values = vec![Reply::text("pmessage"), Reply::Bulk(pattern)];
        }
        values.extend([Reply::Bulk(message.channel), Reply::Bulk(message.body)]);
        screen.message(values);
    }
    ctrl_c.run(subscription.close()).await
}
