//! Sends random commands on tenants, and checks each reply and delivery with a model of their
//! limits. After each command, `Script` also compares the indexes with those of a snapshot, and
//! checks that no consumer waits in vain.
//!
//! The body of a job is the name of its tenant, or `m` if it has none.

use super::*;
use crate::deliberate_bugs::{ActiveBug, Bug};

/// Consumers of the group `audit` have this connection, so that a late delivery shows its group.
const AUDITOR: u64 = 3;

fn random_command(random: &mut Random, last_id: u64) -> String {
    let mut pick = |words: &[&'static str]| words[usize::try_from(random.below(words.len() as u64)).unwrap()];
    let (tenant, group) = (pick(&["a", "b", "c"]), pick(&["default", "default", "audit"]));
    let id = last_id.saturating_sub(pick(&["0", "1", "2", "3", "5", "8", "13", "21"]).parse().unwrap());
    let option = pick(&["", "", "KEY k", "KEY l", "DELAY 30", "PRIORITY 9", "UNIQUE u", "TTL 90"]);
    let limit = pick(&["RATE 2 50", "RATE OFF", "MAXLEASED 1", "MAXLEASED OFF", "MAXLEN 5", "RESET"]);
    let command = pick(&[
        "PUB t $t TENANT $t $o",
        "PUB t $t TENANT $t $o",
        "PUB t $t TENANT $t $o",
        "PUB t $t TENANT $t $o",
        "PUB t m $o",
        "FETCH t GROUP $g COUNT 3 LEASE 60",
        "FETCH t GROUP $g BLOCK 80 LEASE 60",
        "FETCH t GROUP $g LEASE 20",
        "ACK t $i GROUP $g",
        "NACK t $i@1 GROUP $g DELAY 20",
        "NACK t $i@1 GROUP $g DEAD",
        "QSET t TENANT $t $l",
        "QSET t TENANT * $l",
        "$rare",
        "$rare",
    ]);
    let rare = pick(&[
        "QPAUSE t TENANT $t",
        "QRESUME t TENANT $t",
        "QRESUME t TENANT $t",
        "QSET t KEYLIMIT 2",
        "QSET t KEYLIMIT 1",
        "QREMOVE t $i",
        "GROUPADD t audit FROM START",
        "GROUPDEL t audit",
        "REDRIVE t.dlq",
        "SUB t PREFETCH 2 LEASE 50",
        "PURGE t",
        "QDEL t",
    ]);
    let words = [("$t", tenant), ("$g", group), ("$o", option), ("$l", limit), ("$i", &id.to_string())];
    let command =
        words.iter().fold(command.replace("$rare", rare), |text, (name, word)| text.replace(name, word));
    command.trim_end().to_string()
}

/// Returns an error with this text unless the condition holds.
macro_rules! require {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}

/// What the commands so far have asked for.
#[derive(Default)]
struct Model {
    has_audit: bool,
    paused: BTreeSet<String>,
    /// By tenant or `*`, and by the name of the limit: false for OFF. Each limit has only one
    /// value.
    limits: BTreeMap<(String, String), bool>,
    /// By tenant and group: the times of the deliveries under the present RATE.
    deliveries: BTreeMap<(String, &'static str), Vec<u64>>,
    /// By id and group: the last attempt, or `u64::MAX` after an ACK.
    attempts: BTreeMap<(u64, &'static str), u64>,
}

impl Model {
    fn has_limit(&self, tenant: &str, limit: &str) -> bool {
        let setting = |name: &str| self.limits.get(&(name.into(), limit.into())).copied();
        tenant != "m" && setting(tenant).or(setting("*")).unwrap_or(false)
    }

    /// Sends a command, checks its reply, and returns it.
    fn send(&mut self, q: &mut Script<Queues>, client: u64, command: &str) -> Result<String, String> {
        let words: Vec<&str> = command.split(' ').collect();
        let group = if command.contains("GROUP audit") { "audit" } else { "default" };
        let is_full = matches!(words[..], ["PUB", _, tenant, ..] if self.is_full(q, tenant));
        let client = if group == "audit" { AUDITOR } else { client };
        let reply = q.send(client, command);
        let is_number = reply.parse::<u64>().is_ok();
        let is_right = match words[0] {
            _ if group == "audit" && !self.has_audit => reply.starts_with("-NOGROUP"),
            "PUB" if reply.contains("another tenant") => command.contains("UNIQUE"),
            // A duplicate needs no room.
            "PUB" if is_full => reply.starts_with("-QFULL") || (is_number && command.contains("UNIQUE")),
            "PUB" | "PURGE" | "QDEL" | "REDRIVE" | "QREMOVE" => is_number,
            "FETCH" if command.contains("BLOCK") => reply.is_empty() || reply.starts_with("1) "),
            "FETCH" => reply == "(nil)" || reply.starts_with("1) "),
            "ACK" | "NACK" => reply == "0" || reply == "1",
            "GROUPDEL" => reply == u8::from(self.has_audit).to_string(),
            _ => reply == "+OK",
        };
        require!(is_right, "{command} returns {reply:?}");
        match words[..] {
            ["QPAUSE", .., tenant] => _ = self.paused.insert(tenant.into()),
            ["QRESUME", .., tenant] => _ = self.paused.remove(tenant),
            ["QSET", _, "TENANT", tenant, limit, ..] => {
                self.set_limit(tenant, limit, !command.ends_with("OFF"))
            }
            ["ACK", _, id, ..] if reply == "1" => {
                _ = self.attempts.insert((id.parse().unwrap(), group), u64::MAX)
            }
            ["GROUPADD", ..] => self.has_audit = true,
            ["GROUPDEL", ..] => {
                self.has_audit = false;
                self.deliveries.retain(|(_, group), _| *group != "audit");
                self.attempts.retain(|(_, group), _| *group != "audit");
            }
            ["QDEL", ..] => *self = Self::default(),
            ["FETCH", ..] => self.check_deliveries(q, client, &reply)?,
            _ => {}
        }
        Ok(reply)
    }

    fn set_limit(&mut self, tenant: &str, limit: &str, is_on: bool) {
        if limit == "RESET" {
            self.limits.retain(|(name, _), _| name != tenant);
        } else {
            self.limits.insert((tenant.into(), limit.into()), is_on);
        }
        if limit == "RESET" || limit == "RATE" {
            self.deliveries.retain(|(name, _), _| name != tenant && tenant != "*");
        }
    }

    fn is_full(&self, q: &mut Script<Queues>, tenant: &str) -> bool {
        let mut jobs = |group| count(q, tenant, group, &["ready", "delayed", "leased"]);
        self.has_limit(tenant, "MAXLEN") && jobs("default").max(jobs("audit")) >= 5
    }

    /// Checks the pushes and the late replies.
    fn check_output(&mut self, q: &mut Script<Queues>) -> Result<(), String> {
        for line in q.take_output() {
            let (client, text) = line.trim_start_matches("push ").split_once(": ").unwrap();
            require!(!text.starts_with('-') || text.starts_with("-NOGROUP"), "a waiting request gets {text}");
            self.check_deliveries(q, client.parse().unwrap(), text)?;
        }
        Ok(())
    }

    fn check_deliveries(&mut self, q: &mut Script<Queues>, client: u64, text: &str) -> Result<(), String> {
        let (group, now) = (if client == AUDITOR { "audit" } else { "default" }, q.ctx.time);
        for line in text.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_digit())) {
            let words: Vec<&str> = line.split(' ').collect();
            let [.., id, attempt, tenant] = words[..] else { return Err(format!("{line} is no delivery")) };
            let attempt = attempt.parse().unwrap();
            let last = self.attempts.insert((id.parse().unwrap(), group), attempt);
            require!(last.is_none_or(|last| last < attempt), "{line} is repeated, or was acknowledged");
            require!(!self.paused.contains(tenant), "{line} is delivered despite its pause");
            let exceeds_leases =
                self.has_limit(tenant, "MAXLEASED") && count(q, tenant, group, &["leased"]) > 1;
            require!(!exceeds_leases, "{line} exceeds MAXLEASED");
            if self.has_limit(tenant, "RATE") {
                let times = self.deliveries.entry((tenant.into(), group)).or_default();
                times.push(now);
                require!(times.iter().filter(|time| now - **time < 50).count() <= 2, "{line} exceeds RATE");
            }
        }
        Ok(())
    }
}

/// Returns the number of a tenant's jobs in these states.
fn count(q: &mut Script<Queues>, tenant: &str, group: &str, states: &[&str]) -> u64 {
    let reply = q.send_unchecked(99, &format!("QTENANTS t GROUP {group} MATCH {tenant}"));
    let fields = reply.lines().filter_map(|line| line.trim().split_once(": "));
    fields.filter(|(name, _)| states.contains(name)).map(|(_, jobs)| jobs.parse::<u64>().unwrap()).sum()
}

/// Returns the replies to the commands of one seed, or else the first broken rule.
fn run(seed: u64, bug: Option<Bug>) -> Result<Vec<String>, String> {
    let (mut random, mut q, mut last_id) = (Random::new(seed), queues(), 0);
    let (mut model, mut replies) = (Model::default(), Vec::new());
    q.state.set_bug(ActiveBug(bug));
    for _ in 0..400 {
        let client = random.below(3);
        match random.below(20) {
            0 => {
                for closed in [client, AUDITOR].into_iter().take(if client == 0 { 2 } else { 1 }) {
                    q.event(|queues, ctx, out| queues.close(ctx, conn(closed), EndedBy::Client, out));
                }
            }
            1..=3 => q.advance(random.below(40)),
            _ => {
                let command = random_command(&mut random, last_id);
                let reply = model.send(&mut q, client, &command)?;
                last_id = reply.parse().ok().filter(|_| command.starts_with("PUB")).unwrap_or(last_id);
                replies.push(reply);
            }
        }
        model.check_output(&mut q)?;
    }
    model.send(&mut q, 9, "PURGE t")?;
    for tenant in ["a", "b", "c", "*"] {
        model.send(&mut q, 9, &format!("QSET t TENANT {tenant} RESET"))?;
        model.send(&mut q, 9, &format!("QRESUME t TENANT {}", tenant.replace('*', "d")))?;
    }
    q.advance(1);
    let rows =
        [TableId::Tenants, TableId::TenantsServed, TableId::TenantScans].map(|table| q.state.rows(table));
    require!(rows == [0; 3], "these rows are left: {rows:?}");
    Ok(replies)
}

#[test]
fn random_commands_on_tenants_keep_their_limits_and_leave_no_row_behind() {
    let replies: Vec<String> =
        (0..20).flat_map(|seed| run(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).collect();
    let count = |start: &str| replies.iter().filter(|reply| reply.starts_with(start)).count();
    let (deliveries, refusals) = (count("1) "), count("-QFULL"));
    assert!(deliveries > 200 && refusals > 20, "only {deliveries} deliveries and {refusals} refusals");
}

#[test]
fn a_wrong_refusal_is_found() {
    let is_found = |seed| run(seed, Some(Bug::TenantsShareMaxLen)).is_err_and(|why| why.contains("QFULL"));
    assert!((0..20).any(is_found));
}
