//! Runs `docs/start/tutorial.md` in one Bash process, without pauses, and `docs/develop/connect.md` on its cluster.

use super::{SUITE, blocks};
use crate::machine::Machine;
use conformance::{need, programs};

#[test]
fn the_tutorial_survives_a_failover_and_undoes_a_deletion() {
    let quorate = need!(SUITE, programs::quorate());
    let machine = need!(SUITE, Machine::one());
    machine.bring(&quorate.path, "/usr/bin/quorate");

    let [
        init,
        join,
        status,
        healthy_report,
        write,
        written,
        kill,
        degraded,
        degraded_report,
        restart,
        backup,
        delete,
        undo,
        undone,
        clean,
    ] = blocks("start/tutorial.md");
    let [issue, connect] = blocks("develop/connect.md");
    // Each block, and a part of its output.
    let steps = [
        (init, "m1 is ready"),
        (join, "m3 is ready"),
        (status, "Tolerates 1 member failure"),
        (write, written.as_str()),
        (kill, ""),
        (degraded, "exit status 1\n"),
        (restart, ""),
        (backup, "intact"),
        (delete, "2\n"),
        (undo, undone.as_str()),
        (issue, ""),
        (connect, "OK\n"),
        (clean, ""),
    ];
    let mut script = String::new();
    for (block, _) in &steps {
        script += &format!("{block}echo END-OF-BLOCK\n");
    }
    machine.write("/tutorial.sh", script.as_bytes());
    let output = machine.insist("timeout 240 bash -e /tutorial.sh");
    let outputs: Vec<_> = output.split_terminator("END-OF-BLOCK\n").collect();
    assert_eq!(outputs.len(), steps.len(), "{output}");
    for ((block, expected), output) in steps.iter().zip(outputs) {
        assert!(output.contains(expected), "{block}\n{output}");
    }
    // The other lines of a report differ between runs.
    for report in [healthy_report, degraded_report] {
        let summary = report.lines().find(|line| line.starts_with("The cluster"));
        assert!(
            output.contains(summary.expect("a summary")),
            "{report}\n{output}"
        );
    }
    machine.insist("! grep -sx quorate /proc/*/comm && test ! -e /quorate-tutorial");
}
