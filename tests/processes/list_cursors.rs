//! Tests that the command line follows the cursors of lists. The simulated cluster tests the lists.

use quorate_harness::{Cluster, quorate};

#[test]
fn show_completes_a_search_that_takes_several_pages() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let name = |n: usize| format!("{}{n}", "a".repeat(200));
    let lines: Vec<_> = (100..250).map(|n| format!("LOCK {0}\nPUB {0} m", name(n))).collect();
    assert!(!client.ask_all(&lines.join("\n")).contains('-'));
    let pattern = format!("*{}249", "a".repeat(100));
    for (command, shown) in [("LOCKS", "locks"), ("QLIST", "queues")] {
        assert!(client.ask(&format!("{command} MATCH {pattern}")).contains("use CURSOR"));
        let output = quorate(&cluster, 1, &["-o", "json", "show", shown, &pattern]);
        assert!(output.code == Some(0) && output.out.contains(&name(249)), "{output:?}");
    }
}
