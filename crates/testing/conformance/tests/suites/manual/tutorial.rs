//! Runs `docs/tutorial.md` in one Bash process.

use super::{SUITE, blocks, is_backed_up};
use crate::machine::Machine;
use conformance::{need, programs};

/// `await` replaces the reader's pauses between blocks. It prints nothing unless it times out.
const PRELUDE: &str = r#"set -e
await() {
  SECONDS=0
  until eval "$1" >/await.log 2>&1; do
    ((SECONDS < 120)) || { echo "timed out: $1"; tail /await.log m?.log; exit 1; }
    sleep 0.1
  done
}"#;

#[test]
fn the_tutorial_survives_a_failover_and_undoes_a_deletion() {
    let quorate = need!(SUITE, programs::quorate());
    let machine = need!(SUITE, Machine::one());
    machine.bring(&quorate.path, "/usr/bin/quorate");

    let [
        init,
        join,
        status,
        write,
        kill,
        degraded,
        restart,
        backup,
        delete,
        undo,
        clean,
    ] = blocks("tutorial.md");
    let uploaded = |revision| is_backed_up("file://$PWD/backup", revision);
    // The condition to wait for, the block, and a part of its output.
    let steps = [
        ("true", init, ""),
        ("grep done m1/setup.json", join, ""),
        (
            "grep done m2/setup.json && grep done m3/setup.json && quorate status",
            status,
            "leader",
        ),
        ("true", write, "OK\n/app/color\nblue\n"),
        (&uploaded(2), kill, ""),
        (
            "quorate etcdctl get a --command-timeout 1s",
            degraded,
            "exit status 1\n",
        ),
        ("true", restart, ""),
        (
            &format!("quorate status && {}", uploaded(3)),
            backup,
            "revision 3",
        ),
        ("true", delete, "2\n"),
        (&uploaded(4), undo, "/app/color\nblue\n/app/size\nlarge\n"),
        ("true", clean, ""),
    ];
    let script = steps
        .iter()
        .fold(PRELUDE.to_owned(), |script, (condition, block, _)| {
            format!("{script}\nawait '{condition}'\n{block}echo END-OF-BLOCK")
        });
    machine.write("/tutorial.sh", script.as_bytes());
    let output = machine.insist("bash /tutorial.sh");
    let outputs: Vec<_> = output.split_terminator("END-OF-BLOCK\n").collect();
    assert_eq!(outputs.len(), steps.len(), "{output}");
    for ((_, block, expected), output) in steps.iter().zip(outputs) {
        assert!(output.contains(expected), "{block}\n{output}");
    }
    assert!(output.contains("tolerates 1 failure"), "{output}");
    machine.insist("! grep -sx quorate /proc/*/comm && test ! -e /quorate-tutorial");
}
