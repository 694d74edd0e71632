//! The names of ended jobs, and IDs. They stay known when an upgrade replaces their texts by
//! hashes, and QFORGET frees exactly the old ones. Both need several log entries, between which a
//! node may crash. In half of the runs, a node is full.

use quorate_engine::state::table_id::TableId;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{CAPACITY_BYTES, Cluster, RECOVERY_US, REPORT_US};
use super::old_logs::{OldLog, wait_for_floor};
use crate::check::violation::CheckResult;
use crate::replies::number;

pub(crate) const UPGRADE: &str = "names survive their migration to hashes";
pub(crate) const FORGET: &str = "QFORGET frees exactly the old names";

const LAST_LEVEL_WITH_TEXTS: FeatureLevel = FeatureLevel(5);
/// This is longer than a failover, so that a repeated QFORGET finds no further names.
const OLD_MS: u64 = 12_000;

struct Name {
    text: String,
    job: Reply,
}

pub(super) fn migrate(cluster: &mut Cluster) -> CheckResult {
    let mut log = OldLog::begin(cluster, LAST_LEVEL_WITH_TEXTS);
    log.ask("QSET t DEDUP 3600000");
    let mut publish_old = |option: &str, count: usize| {
        let texts = (0..count).map(|_| cluster.random_text());
        Vec::from_iter(texts.map(|text| Name { job: log.ask(&format!("PUB t m {option} {text}")), text }))
    };
    let (mut ended, ids, live) = (publish_old("NAME", 800), publish_old("ID", 800), publish_old("NAME", 10));
    ended.extend(ids);
    removals(&ended).iter().for_each(|line| drop(log.ask(line)));
    log.store(cluster);
    if cluster.rng.chance(500) {
        cluster.small_node = Some((cluster.any_node(), CAPACITY_BYTES));
    }
    wait_for_floor(cluster)?;
    if cluster.rng.chance(500) {
        let at = cluster.any_node();
        cluster.write_snapshots(at)?;
        cluster.restart(at, REPORT_US);
    } else if let Some(leader) = cluster.leader(ShardId::FIRST) {
        cluster.restart(leader, REPORT_US);
    }
    cluster.run_for(RECOVERY_US)?;
    expect_replies(cluster, "QFIND t", &ended, |name| &name.job)?;
    expect_rows(cluster, live.len(), ended.len())?;
    end(cluster, &live)?;
    expect_rows(cluster, 0, ended.len() + live.len())?;
    cluster.small_node = cluster.small_node.map(|(at, _)| (at, 0));
    cluster.run_for(REPORT_US)?;
    expect_replies(cluster, "PUB t again NAME", &live, |name| &name.job)?;
    expect_replies(cluster, "PUB t again ID", &ended[..10], |name| &name.job)
}

pub(super) fn forget(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.wait_for_preferred_leaders()?;
    cluster.ask("QSET t DEDUP 3600000")?;
    let of_other_topic = cluster.ask("PUB other m ID old")?;
    let mut old = publish_and_end(cluster, 400)?;
    let mut kept = publish(cluster, "NAME", 10)?;
    cluster.run_for(1000 * OLD_MS + REPORT_US)?;
    perhaps_change_window(cluster)?;
    // The age of a name counts from the end of its job, and that of an ID from its last use.
    end(cluster, &kept[..5])?;
    let renewed = old.split_off(old.len() - 5);
    expect_replies(cluster, "PUB t again ID", &renewed, |name| &name.job)?;
    kept.extend(renewed);
    kept.extend(publish_and_end(cluster, 20)?);
    perhaps_change_window(cluster)?;
    perhaps_fill_node(cluster)?;
    let line = format!("QFORGET t OLDER {OLD_MS}");
    if cluster.rng.chance(500) {
        cluster.lose_reply("t", &line)?;
        cluster.ask(&line)?;
    } else {
        cluster.expect(&line, &Reply::int(old.len() as u64))?;
    }
    expect_replies(cluster, "QFIND t", &kept, |name| &name.job)?;
    expect_replies(cluster, "QFIND t", &old, |_| &Reply::Nil)?;
    cluster.expect("QFIND other old", &of_other_topic)
}

fn perhaps_change_window(cluster: &mut Cluster) -> CheckResult {
    let window_ms = cluster.rng.pick(&[600_000, 3_600_000, 86_400_000]);
    cluster.ask(&format!("QSET t DEDUP {window_ms}")).map(drop)
}

fn perhaps_fill_node(cluster: &mut Cluster) -> CheckResult {
    if cluster.rng.chance(500) {
        cluster.small_node = Some((cluster.any_node(), CAPACITY_BYTES));
        cluster.run_for(REPORT_US)?;
        cluster.ask_once("PUB t refused")?.failure().ok_or("the node is not full")?;
    }
    Ok(())
}

fn publish(cluster: &mut Cluster, option: &str, count: usize) -> Result<Vec<Name>, String> {
    let texts = Vec::from_iter((0..count).map(|_| cluster.random_text()));
    let jobs = cluster.pipeline(texts.iter().map(|text| format!("PUB t m {option} {text}")).collect())?;
    Ok(texts.into_iter().zip(jobs).map(|(text, job)| Name { text, job }).collect())
}

/// The first half are names, and the others IDs.
fn publish_and_end(cluster: &mut Cluster, count: usize) -> Result<Vec<Name>, String> {
    let mut names = publish(cluster, "NAME", count / 2)?;
    names.extend(publish(cluster, "ID", count / 2)?);
    end(cluster, &names)?;
    Ok(names)
}

fn removals(names: &[Name]) -> Vec<String> {
    let ids = Vec::from_iter(names.iter().map(|name| number(&name.job).to_string()));
    ids.chunks(200).map(|ids| format!("QREMOVE t {}", ids.join(" "))).collect()
}

fn end(cluster: &mut Cluster, names: &[Name]) -> CheckResult {
    cluster.pipeline(removals(names)).map(drop)
}

fn expect_replies(
    cluster: &mut Cluster,
    command: &str,
    names: &[Name],
    expected: fn(&Name) -> &Reply,
) -> CheckResult {
    let replies = cluster.pipeline(names.iter().map(|name| format!("{command} {}", name.text)).collect())?;
    match names.iter().zip(replies).find(|(name, reply)| expected(name) != reply) {
        Some((name, reply)) => {
            Err(format!("{command} {} gets {reply:?}, not {:?}", name.text, expected(name)))
        }
        None => Ok(()),
    }
}

fn expect_rows(cluster: &mut Cluster, texts: usize, hashes: usize) -> CheckResult {
    let found =
        [TableId::PublisherIds, TableId::HashedIds].map(|table| cluster.world.checks.row_count(table));
    if found != [texts, hashes] {
        return Err(format!("there must be {texts} texts and {hashes} hashes, not {found:?}"));
    }
    Ok(())
}
