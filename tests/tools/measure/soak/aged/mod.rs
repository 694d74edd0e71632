//! `soak --aged`: fills a cluster with all kinds of state, and then operates it under the checked
//! load of the soak test. The nodes have the limits of small machines in a cloud.
//!
//! `aging.rs` fills the cluster, `steps/` has the operations, `watch.rs` observes the nodes
//! meanwhile, and `rules.rs` judges what was seen.
//!
//! Invariant: each rule is checked by counts and bytes. Times are only printed, except that a wait
//! gives up at last. A run goes on after a violation, as long as the cluster serves.

mod aging;
mod backlog;
mod machines;
mod mix;
mod operator;
mod plan;
mod rules;
mod session;
mod steps;
mod watch;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use quorate_harness::external_programs::or_skip;
use quorate_harness::loop_disk::enter_mount_namespace;

use super::final_audit;
use super::load::FalseAck;
use super::running::{catch_panic, runtime};
use machines::Machines;
use operator::Operator;
pub(super) use plan::Flags;
use plan::Plan;
use rules::Rule;

pub(super) fn run(flags: &Flags, seed: u64, false_ack: Option<FalseAck>) -> ExitCode {
    let plan = Plan::new(flags, seed);
    let machines = enter_mount_namespace().and_then(|()| Machines::create(&plan));
    let machines = machines.map_err(|why| format!("--aged needs root on Linux: {why}"));
    let Some(machines) = or_skip(machines) else { return ExitCode::SUCCESS };
    println!("{plan}");
    let runtime = runtime();
    let mut operator = Operator::start(&plan, &machines, runtime.handle().clone(), false_ack);
    let mut serves = perform(&mut operator, "age", aging::age);
    operator.start_load();
    for step in &plan.steps {
        if serves {
            serves = perform(&mut operator, &plan::name(step), |operator| steps::perform(*step, operator));
        } else {
            println!("{}: left out, because the cluster has not recovered", plan::name(step));
        }
    }
    operator.watch.end();
    if serves {
        let Operator { soak, load, .. } = &mut operator;
        catch_panic(soak, |soak| final_audit::finish(soak, load));
    }
    operator.soak.ledger.end();
    summary(&mut operator)
}

/// Performs a step, and checks the rules. Returns true if the cluster can take another step.
fn perform<'a>(
    operator: &mut Operator<'a>,
    name: &str,
    step: impl FnOnce(&mut Operator<'a>) -> Result<(), String>,
) -> bool {
    operator.begin_step(name);
    let result = catch_unwind(AssertUnwindSafe(|| step(operator)));
    let result = result.unwrap_or_else(|_| Err("the step has panicked".to_owned()));
    let result = result.and_then(|()| operator.settle()).and_then(|()| aging::verify(operator));
    if let Err(why) = &result {
        operator.findings.add(Rule::Completion, why);
    }
    // The elections of a failed step must not count for the next one.
    let serves = result.is_ok() || (operator.is_healthy() && operator.check_terms(true).is_ok());
    operator.end_step();
    serves
}

fn summary(operator: &mut Operator<'_>) -> ExitCode {
    println!("\n{:<28} {:>8} {:>8} {:>9}", "", "time, s", "CPU, s", "peak, MiB");
    operator.costs.iter().for_each(|cost| println!("{cost}"));
    let ledger = &operator.soak.ledger;
    println!("\nthe checked load had {} acknowledgements", ledger.operations().values().sum::<u64>());
    let (count, of_load) = ledger.violations();
    let count = count + operator.findings.lines().len() as u64;
    if count == 0 {
        println!("no violation in {}", ledger.clock());
        return ExitCode::SUCCESS;
    }
    println!("{count} VIOLATIONS in {}, seed {}:", ledger.clock(), operator.plan.seed);
    operator.findings.lines().iter().for_each(|line| println!("  {line}"));
    of_load.iter().for_each(|line| println!("  {}: {line}", Rule::Data));
    println!("the nodes' logs are in {}", operator.soak.cluster.keep().display());
    ExitCode::FAILURE
}
