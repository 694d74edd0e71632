//! The client that creates the topics and publishes the jobs. It may pause a topic or a tenant for
//! a while.

use std::rc::Rc;

use super::application::{Application, DISTANT_JOB, TENANT_SETTINGS, Topic};
use super::client::{Client, ENDLESS_MS, FAULTS_END_US, until};
use crate::parts::programs::Stop;

pub(super) async fn run(application: Rc<Application>) -> Result<(), Stop> {
    let (client, host) = (&application.client, &application.client.host);
    let mut paused = Vec::new();
    for Topic { name, settings, groups, .. } in &application.topics {
        insist(client, &format!("QSET {name} {settings}")).await;
        for group in &groups[1..] {
            insist(client, &format!("GROUPADD {name} {group}")).await;
        }
        if client.chance(30) {
            insist(client, &format!("PUB {name} {DISTANT_JOB} PRIORITY 9 DELAY {ENDLESS_MS}")).await;
        }
        if client.chance(15) {
            let group = format!("{name} GROUP {}", host.pick(groups));
            insist(client, &format!("QPAUSE {group}")).await;
            paused.push(group);
        }
        for settings in TENANT_SETTINGS.iter().filter(|_| client.chance(25)) {
            insist(client, &format!("QSET {name} TENANT {settings}")).await;
        }
        if client.chance(15) {
            insist(client, &format!("QPAUSE {name} TENANT 2")).await;
            paused.push(format!("{name} TENANT 2"));
        }
    }
    application.has_topics.set(true);
    let pause_max_us = host.pick(&[1, 2, 2]) * FAULTS_END_US / application.jobs.len() as u64;
    for (index, job) in application.jobs.iter().enumerate().filter(|(_, job)| !job.is_child) {
        job.is_stored.set(client.ask(&application.publication(index)).await.is_some());
        if !application.awaits_backlog.get() && host.time_us() < FAULTS_END_US {
            host.sleep(host.random_below(pause_max_us)).await;
        }
    }
    until(|| host.time_us() > FAULTS_END_US).await;
    for target in paused {
        insist(client, &format!("QRESUME {target}")).await;
    }
    application.is_published.set(true);
    Ok(())
}

/// Repeats a command until it succeeds, also after `-OOM`.
async fn insist(client: &Client, line: &str) {
    client.repeat(async || client.ask_once(line).await?.ok_or(Stop::Fault)).await;
}
