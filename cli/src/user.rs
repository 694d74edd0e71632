//! `quorate user`: adds, lists and removes users, without the syntax of ACL SETUSER.
//!
//! Invariant: a new password leaves this process only on standard output. The cluster gets its
//! hash.

use std::process::ExitCode;

use quorate_client::Error;
use quorate_protocol::acl::{PasswordHash, ROOT};
use quorate_protocol::reply::Reply;
use quorate_security::{Login, random_password};
use serde_json::json;

use crate::arguments::{UserKind, UserVerb};
use crate::connection::Cluster;
use crate::error::{CliError, REFUSED};
use crate::output::Screen;

/// Client libraries send INFO when they connect. KEYS is limited to the names of the user.
const APPLICATION_COMMANDS: &str = "+@all -@admin -@dangerous +info +keys";
/// No command in this list shows a value or a message.
const MONITOR_RULES: &str = "~* &* -@all +info +status +members +shards +leader +dbsize +locks +lockinfo \
                             +lockwaits +qlist +qinfo +qstats +qleases +qtenants +config|get \
                             +client|list +pubsub";
const ADMIN_RULES: &str = "~* &* +@all";

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    verb: &UserVerb,
) -> Result<ExitCode, CliError> {
    match verb {
        UserVerb::Add { name, kind } => add(cluster, screen, name, kind).await?,
        UserVerb::List => list(cluster, screen).await?,
        UserVerb::Remove { name } => remove(cluster, screen, name).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn add(cluster: &mut Cluster, screen: &Screen, name: &str, kind: &UserKind) -> Result<(), CliError> {
    let rules = rules(kind)?;
    let client = cluster.client().await?;
    // The node explains why root cannot be added.
    if name != ROOT && client.call(["ACL", "GETUSER", name].map(str::to_owned)).await? != Reply::Nil {
        let text = format!("user {name} already exists; change it with ACL SETUSER, or give another name");
        return Err(CliError::new(REFUSED, text));
    }
    // Nothing may fail after the user exists, because the password would be lost.
    let addresses = cluster.advertised_addresses().await?;
    let password = random_password();
    let hash = format!("#{}", PasswordHash::of(password.as_bytes()).to_hex());
    // If another caller adds the same user at this moment, `reset` keeps the two from merging.
    let words = ["ACL", "SETUSER", name, "reset", "on", &hash].map(str::to_owned);
    client.call(words.into_iter().chain(rules.clone())).await.map_err(|error| match error {
        Error::InDoubt(why) => Error::InDoubt(format!("{why}; run `quorate user remove {name}` first")),
        other => other,
    })?;

    let login = Login { user: name.into(), password: password.clone().into() }.to_url_part();
    let url = format!("quorates://{login}@{}", addresses.join(","));
    // The URLs of Redis name only one host.
    let redis_url = format!("rediss://{login}@{}", addresses.first().map_or("", String::as_str));
    let rules = rules.join(" ");
    let fields = [
        ("user", name),
        ("rules", &rules),
        ("password", &password),
        ("url", &url),
        ("redis_url", &redis_url),
    ];
    screen.make_private();
    if screen.is_json() {
        screen.value(&fields.into_iter().collect());
    } else {
        screen.table(&fields.map(|(field, value)| vec![field.to_owned(), value.to_owned()]));
        screen.note("save the password: it cannot be shown again. Without --tls-cert, clients also need ca.pem (`quorate secret ca`)");
    }
    Ok(())
}

fn rules(kind: &UserKind) -> Result<Vec<String>, CliError> {
    let mut rules = Vec::new();
    for prefix in &kind.prefix {
        let prefix = prefix.strip_suffix('*').unwrap_or(prefix);
        // An unset variable in a script must not open all data.
        if prefix.is_empty() {
            return Err(CliError::usage("an empty --prefix would cover all names; give one such as app:"));
        }
        rules.extend([format!("~{prefix}*"), format!("&{prefix}*")]);
    }
    let rest = match kind {
        UserKind { admin: true, .. } => ADMIN_RULES,
        UserKind { monitor: true, .. } => MONITOR_RULES,
        _ => APPLICATION_COMMANDS,
    };
    rules.extend(rest.split(' ').map(str::to_owned));
    Ok(rules)
}

async fn list(cluster: &mut Cluster, screen: &Screen) -> Result<(), CliError> {
    let lines = match cluster.ask_node(vec!["ACL".into(), "LIST".into()]).await? {
        Reply::Array(lines) => lines,
        other => return Err(Error::Unexpected(Box::new(other)).into()),
    };
    let users = lines.iter().filter_map(name_and_rules);
    if screen.is_json() {
        screen.value(&users.map(|[user, rules]| json!({ "user": user, "rules": rules })).collect());
    } else {
        let heading = ["user", "rules"].map(str::to_owned);
        screen.table(&[heading].into_iter().chain(users).map(Vec::from).collect::<Vec<_>>());
    }
    Ok(())
}

/// Splits a line of ACL LIST, and leaves out the hashes of the passwords.
fn name_and_rules(line: &Reply) -> Option<[String; 2]> {
    let Reply::Bulk(line) = line else { return None };
    let line = String::from_utf8_lossy(line);
    let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;
    let rules: Vec<&str> = rules.split(' ').filter(|rule| !rule.starts_with('#')).collect();
    Some([name.to_owned(), rules.join(" ")])
}

async fn remove(cluster: &mut Cluster, screen: &Screen, name: &str) -> Result<(), CliError> {
    let removed = cluster.client().await?.call(["ACL", "DELUSER", name].map(str::to_owned)).await?;
    if removed == Reply::Int(0) {
        return Err(CliError::new(REFUSED, format!("there is no user {name}; see `quorate user list`")));
    }
    screen.reply(&Reply::OK);
    Ok(())
}
