//! Measures whether a command that names one job takes longer in a long backlog.

use quorate_harness::{Cluster, micros};

use crate::lock_memory::send_all;

/// The number of measured jobs. They lie evenly in the backlog, and every second one is delayed.
const SAMPLES: usize = 1000;

fn backlog(thousands: usize) -> (Cluster, Vec<String>) {
    let cluster = Cluster::start(1);
    let (mut client, publish) = (cluster.client(1), format!("PUB jobs {}", "m".repeat(128)));
    let ids = (0..SAMPLES).map(|n| {
        send_all(&mut client, (1..thousands).map(|_| publish.clone()));
        client.ask(&format!("{publish} DELAY {}", n % 2 * 3_600_000))
    });
    let ids = ids.collect();
    assert_eq!(client.ask("SNAPSHOT"), "+OK");
    (cluster, ids)
}

pub(crate) fn measure(thousands: usize) {
    let backlogs = [1, thousands].map(backlog);
    for command in ["QGET jobs ID", "PEEK jobs CURSOR ID COUNT 1", "QRETRY jobs ID", "QREMOVE jobs ID"] {
        let mut runs = backlogs.each_ref().map(|(cluster, ids)| (cluster.resp_client(1), ids, Vec::new()));
        for n in 0..SAMPLES {
            for (client, ids, times_us) in &mut runs {
                let (line, start_us) = (command.replace("ID", &ids[n * 7919 % SAMPLES]), micros());
                let reply = client.ask(line.split(' '));
                times_us.push(micros() - start_us);
                assert!(!reply.to_string().starts_with('-'), "{line}: {reply}");
            }
        }
        let [short, long] = runs.map(|(_, _, mut times_us)| {
            times_us.sort_unstable();
            format!("median {} µs, p99 {} µs", times_us[SAMPLES / 2], times_us[SAMPLES * 99 / 100])
        });
        println!("{command}: 1 thousand: {short}; {thousands} thousand: {long}");
    }
}
