//! `quorate status` and `quorate members`: show the nodes and shards of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use quorate_client::{Code, Error, Member, ShardInfo};
use serde_json::json;

use crate::connection::{Cluster, View};
use crate::contacts::WRONG_ADDRESS_CURE;
use crate::error::{CliError, is_at_client_limit};
use crate::fields::field;
use crate::hints::Hints;
use crate::node_notes;
use crate::node_report::reported_level;
use crate::output::{self, Screen, heading};
use crate::placement::is_same_set;
use crate::spread;
use crate::survey::Survey;

/// The state of a shard, combined from the replies of all nodes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Shard {
    leader: Option<u64>,
    term: u64,
    commit: u64,
    /// The nodes that have replied and have a replica.
    answered: BTreeSet<u64>,
    /// For each replica whose position is known: the committed entries that it lacks.
    lag: BTreeMap<u64, u64>,
    behind: Vec<u64>,
    /// The replicas that answer, but have no contact with the leader.
    cut_off: Vec<u64>,
    replicas: Vec<u64>,
    target: Option<Vec<u64>>,
    /// The pairs of nodes whose replicas have different states after the same log entry.
    differing: BTreeSet<(u64, u64)>,
    /// Why the leader refuses writes.
    refusal: Option<String>,
}

impl Shard {
    /// The lag of each replica, in the order of `replicas`.
    fn lag_cell(&self) -> String {
        let lag = |node| self.lag.get(node).map_or_else(|| "-".to_owned(), u64::to_string);
        self.replicas.iter().map(lag).collect::<Vec<_>>().join(",")
    }

    fn health(&self) -> String {
        let missing: Vec<u64> =
            self.replicas.iter().copied().filter(|node| !self.answered.contains(node)).collect();
        if !self.differing.is_empty() {
            let pairs: Vec<String> = self.differing.iter().map(|(a, b)| format!("{a} from {b}")).collect();
            format!("replicas differ: {}", pairs.join(", "))
        } else if self.leader.is_none() {
            "no leader".to_owned()
        } else if let Some(why) = &self.refusal {
            format!("refuses writes: {why}")
        } else if !missing.is_empty() {
            format!("no answer from {}", numbers(&missing))
        } else if !self.cut_off.is_empty() {
            format!("no contact with {}", numbers(&self.cut_off))
        } else if !self.behind.is_empty() {
            format!("node {} is behind", numbers(&self.behind))
        } else if let Some(target) =
            self.target.as_ref().filter(|target| !is_same_set(target, &self.replicas))
        {
            format!("moves to {}", numbers(target))
        } else {
            "ok".to_owned()
        }
    }
}

fn numbers(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// Says why nodes do not answer. With TLS or a login, a node that runs may be among them.
fn note_failures(screen: &Screen, survey: &Survey, uses_tls: bool) {
    for (node, status) in &survey.statuses {
        match status {
            Err(Error::Refused(failure)) => screen.note(&format!("node {node}: {failure}")),
            Err(Error::Unreachable(why))
                if uses_tls || is_at_client_limit(why) || why.ends_with(WRONG_ADDRESS_CURE) =>
            {
                screen.note(&format!("node {node}: {why}"));
            }
            _ => {}
        }
    }
}

fn add_node_notes(row: &mut serde_json::Value, node: u64, survey: &Survey) {
    for name in ["memory_advice", "disk_advice", "capacity_warnings"] {
        row[name] = json!(survey.replies.get(&node).and_then(|reply| field(reply, name)).map(output::json));
    }
    row["catch_up"] = json!(node_notes::catch_up(node, &survey.replies));
}

fn print_node_notes(screen: &Screen, survey: &Survey) {
    let advice: Vec<String> =
        survey.replies.iter().flat_map(|(node, reply)| node_notes::advice(*node, reply)).collect();
    advice.iter().for_each(|line| screen.line(line));
    if !advice.is_empty() {
        screen.line("quorate show usage has the full breakdown, and the largest topics");
    }
    node_notes::capacity_warnings(&survey.replies).iter().for_each(|line| screen.line(line));
    for line in survey.replies.keys().filter_map(|node| node_notes::catch_up(*node, &survey.replies)) {
        screen.line(&line);
    }
}

fn is_fine(health: String) -> bool {
    health.starts_with("ok") || health == "removed"
}

fn shards(known: &[ShardInfo], survey: &Survey) -> BTreeMap<u64, Shard> {
    let Survey { statuses, reports, .. } = survey;
    let mut shards: BTreeMap<u64, Shard> = BTreeMap::new();
    for info in known {
        let shard = shards.entry(info.shard).or_default();
        shard.leader = info.leader;
        shard.replicas = info.replicas.clone();
        shard.target = Some(info.target.clone());
    }
    // The nodes compare their digests only from time to time, so this may show a difference first.
    let mut digests: BTreeMap<(u64, u64), Vec<(u64, &str)>> = BTreeMap::new();
    for (&node, status) in statuses.iter().filter_map(|(node, status)| Some((node, status.as_ref().ok()?))) {
        for row in &status.shards {
            let shard = shards.entry(row.shard).or_default();
            shard.commit = shard.commit.max(row.commit);
            shard.answered.insert(node);
            let others = digests.entry((row.shard, row.applied)).or_default();
            let differing = others.iter().filter(|(_, digest)| *digest != row.digest);
            shard.differing.extend(differing.map(|(other, _)| (*other, node)));
            others.push((node, &row.digest));
            if row.term >= shard.term && (row.role == "leader" || row.term > shard.term) {
                shard.leader = row.leader;
            }
            shard.term = shard.term.max(row.term);
        }
    }
    for (&node, report) in reports {
        for &(shard, other) in &report.differing {
            shards.entry(shard).or_default().differing.insert((node.min(other), node.max(other)));
        }
    }
    for (&number, shard) in &mut shards {
        shard.refusal = shard.leader.and_then(|leader| reports.get(&leader)?.refusals.get(&number).cloned());
        if shard.replicas.is_empty() {
            shard.replicas = shard.answered.iter().copied().collect();
        }
        let replicas = || shard.replicas.iter().copied();
        shard.lag =
            replicas().filter_map(|node| Some((node, survey.positions.lag((number, node))?))).collect();
        shard.behind = replicas().filter(|&node| survey.behind.contains(&(number, node))).collect();
        let silent = shard.leader.map(|leader| survey.out_of_contact(leader)).unwrap_or_default();
        shard.cut_off = replicas().filter(|node| silent.contains(node)).collect();
    }
    shards
}

/// Returns the worst problem of a node, or `ok`.
fn node_health(member: &Member, survey: &Survey, shards: &BTreeMap<u64, Shard>) -> String {
    match survey.fault(member.node) {
        Some("unreachable") => return "unreachable for other nodes".to_owned(),
        Some(fault) => return fault.to_owned(),
        None => {}
    }
    let (report, silent) = (survey.reports.get(&member.node), survey.out_of_contact(member.node));
    let full = report.and_then(|report| report.full).unwrap_or_default();
    match survey.statuses.get(&member.node) {
        Some(Ok(status)) if !status.lost.is_empty() => "lost shards".to_owned(),
        Some(Ok(_)) if report.is_some_and(|report| !report.differing.is_empty()) => {
            "replicas differ".to_owned()
        }
        Some(Ok(_)) if !full.is_empty() => format!("{full} full"),
        Some(Ok(status)) if status.shards.iter().any(|shard| shard.leader.is_none()) => {
            "no leader".to_owned()
        }
        Some(Ok(status)) if status.has_session && !silent.is_empty() => {
            format!("no contact with {}", numbers(&silent))
        }
        Some(Ok(status))
            if status.has_session && shards.values().any(|shard| shard.behind.contains(&member.node)) =>
        {
            "behind".to_owned()
        }
        Some(Ok(status)) if status.has_session && status.stop_risk.is_some() => {
            "ok, must not stop".to_owned()
        }
        Some(Ok(status)) if status.has_session => "ok".to_owned(),
        Some(Ok(_)) => "no session".to_owned(),
        // A node without a session cannot check the login of a user.
        Some(Err(error)) if error.code() == Some(Code::Loading) => "no session".to_owned(),
        Some(Err(Error::Refused(_))) => "access refused".to_owned(),
        Some(Err(Error::Unreachable(why))) if is_at_client_limit(why) => "too many clients".to_owned(),
        Some(Err(_)) => "no answer".to_owned(),
        None if member.standing == "gone" => "removed".to_owned(),
        // The node that replied has not received the list of members yet. It knows only the nodes
        // with which the cluster was created.
        None if member.standing == "unknown" => "unknown".to_owned(),
        None => "not started".to_owned(),
    }
}

/// Returns the table of shards, with its heading.
fn shard_rows(shards: &BTreeMap<u64, Shard>) -> Vec<Vec<String>> {
    let mut rows = vec![heading(&["shard", "leader", "term", "commit", "replicas", "lag", "health"])];
    rows.extend(shards.iter().map(|(number, shard)| {
        let leader = shard.leader.map_or_else(|| "-".to_owned(), |node| node.to_string());
        let (term, commit) = (shard.term.to_string(), shard.commit.to_string());
        vec![
            number.to_string(),
            leader,
            term,
            commit,
            numbers(&shard.replicas),
            shard.lag_cell(),
            shard.health(),
        ]
    }));
    rows
}

/// Prints nodes and shards.
pub(crate) async fn status(cluster: &mut Cluster, hints: &Hints<'_>) -> Result<ExitCode, CliError> {
    let screen = hints.screen;
    let (mut view, contacts) = cluster.contacts().await?;
    let survey = Survey::take(contacts).await;
    let withheld_advice = spread::withhold_advice(&mut view, &survey);
    let Survey { reports, exposures, .. } = &survey;
    let shards = shards(&view.shards, &survey);
    // A node without a session may know only the lowest level of its own release.
    let known = reports.values().filter_map(|report| Some((report.own.is_some(), report.cluster?)));
    let level = known.max().map(|(_, level)| level);
    let differing_settings: BTreeSet<_> =
        reports.values().flat_map(|report| &report.differing_settings).collect();
    let or_dash = |level: Option<u64>| level.map_or_else(|| "-".to_owned(), |level| level.to_string());
    let health = |member: &Member| node_health(member, &survey, &shards);
    if screen.is_json() {
        let nodes = view.members.iter().map(|member| {
            let mut row = member_json(&view, member);
            row["health"] = json!(health(member));
            row["reported_level"] = json!(reported_level(member.node, reports));
            let exposure = exposures.get(&member.node);
            row["tls"] = json!(exposure.map(|exposure| exposure.has_tls));
            row["open_to"] = json!(exposure.map(|exposure| &exposure.open_to));
            add_node_notes(&mut row, member.node, &survey);
            row
        });
        let rows = shards.iter().map(|(number, shard)| {
            let lag: Vec<_> = shard.replicas.iter().map(|node| shard.lag.get(node)).collect();
            json!({ "shard": number, "leader": shard.leader, "term": shard.term, "commit": shard.commit,
                    "replicas": shard.replicas, "lag": lag, "health": shard.health(),
                    "chosen_leader": view.placement.chosen_leaders.get(number) })
        });
        let (nodes, rows) = (nodes.collect::<Vec<_>>(), rows.collect::<Vec<_>>());
        screen.value(&json!({ "nodes": nodes, "shards": rows, "level": level,
            "differing_settings": differing_settings, "spread_advice": view.placement.spread_advice,
            "leader_zone": view.placement.leader_zone, "survives_zone_loss": view.placement.survives_zone_loss }));
        return Ok(ExitCode::SUCCESS);
    }
    let mut rows = vec![[member_heading(&view), heading(&["health"])].concat()];
    rows.extend(view.members.iter().map(|member| {
        let mut row = member_row(&view, member);
        row.push(health(member));
        row
    }));
    screen.table(&rows);
    screen.line("");
    screen.table(&shard_rows(&shards));
    screen.line("");
    let reported =
        |member: &Member| format!("node {}: {}", member.node, or_dash(reported_level(member.node, reports)));
    let reported: Vec<String> = view.members.iter().map(reported).collect();
    screen.line(&format!("feature level {} ({})", or_dash(level), reported.join(", ")));
    view.placement.summary().iter().chain(&withheld_advice).for_each(|line| screen.line(line));
    differing_settings.iter().for_each(|text| screen.line(&format!("settings differ: {text}")));
    for warning in exposures.iter().filter_map(|(&node, exposure)| exposure.warning(node)) {
        screen.line(&warning);
    }
    print_node_notes(screen, &survey);
    note_failures(screen, &survey, cluster.uses_tls());
    if shards.values().any(|shard| shard.health() != "ok") || !view.members.iter().map(health).all(is_fine) {
        hints.suggest("to see causes and cures", "show problems", &[], &[]);
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the nodes.
pub(crate) async fn members(cluster: &mut Cluster, screen: &Screen) -> Result<ExitCode, CliError> {
    let view = cluster.view(None).await?;
    if screen.is_json() {
        let rows: Vec<_> = view.members.iter().map(|member| member_json(&view, member)).collect();
        screen.value(&json!(rows));
        return Ok(ExitCode::SUCCESS);
    }
    let mut rows = vec![member_heading(&view)];
    rows.extend(view.members.iter().map(|member| member_row(&view, member)));
    screen.table(&rows);
    Ok(ExitCode::SUCCESS)
}

/// Returns the number of shards with a replica on the node.
fn holds(view: &View, node: u64) -> usize {
    view.shards.iter().filter(|shard| shard.replicas.contains(&node)).count()
}

fn member_heading(view: &View) -> Vec<String> {
    let mut names = vec!["node", "client", "peer", "standing", "holds", "leads"];
    names.extend((!view.placement.zones.is_empty()).then_some("zone"));
    heading(&names)
}

fn member_row(view: &View, member: &Member) -> Vec<String> {
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let zones = &view.placement.zones;
    let mut row = vec![
        member.node.to_string(),
        or_dash(&member.client),
        or_dash(&member.peer),
        or_dash(&member.standing),
        holds(view, member.node).to_string(),
        member.leads.to_string(),
    ];
    row.extend((!zones.is_empty()).then(|| or_dash(zones.get(&member.node).map_or("", String::as_str))));
    row
}

fn member_json(view: &View, member: &Member) -> serde_json::Value {
    json!({ "node": member.node, "client": member.client, "peer": member.peer, "standing": member.standing,
            "holds": holds(view, member.node), "leads": member.leads, "zone": view.placement.zones.get(&member.node) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(leader: Option<u64>, answered: &[u64]) -> Shard {
        Shard {
            leader,
            term: 2,
            commit: 5000,
            answered: answered.iter().copied().collect(),
            replicas: vec![1, 2, 3],
            target: Some(vec![3, 2, 1]),
            ..Shard::default()
        }
    }

    #[test]
    fn the_health_of_a_shard_shows_its_worst_problem() {
        let all = [1, 2, 3];
        assert_eq!(shard(Some(1), &all).health(), "ok");
        assert_eq!(shard(None, &all).health(), "no leader");
        assert_eq!(shard(Some(1), &all[..2]).health(), "no answer from 3");
        let slow = Shard { behind: vec![2], ..shard(Some(1), &all) };
        assert_eq!(slow.health(), "node 2 is behind");
        assert_eq!(Shard { cut_off: vec![3], ..slow }.health(), "no contact with 3");
        let diverged = Shard { differing: [(1, 3), (2, 3)].into(), ..shard(None, &all) };
        assert_eq!(diverged.health(), "replicas differ: 1 from 3, 2 from 3");
        let moving = Shard { target: Some(vec![1, 2, 4]), ..shard(Some(1), &all) };
        assert_eq!(moving.health(), "moves to 1,2,4");
    }
}
