//! `quorate status` shows an agent's problems for as long as their causes last.

use super::*;

/// A small file system, which ends with the test.
struct Tmpfs(PathBuf);

impl Drop for Tmpfs {
    fn drop(&mut self) {
        run(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

#[test]
fn a_full_disk_is_reported_until_it_has_room_also_without_a_catalog() {
    let [one] = cluster("--cert-lifetime 15s");
    let token = agent_token(&one, "apps");
    let home = Member::at(11);
    let disk = Tmpfs(home.path("a"));
    fs::create_dir(&disk.0).expect("a directory");
    let arguments = ["-t", "tmpfs", "-o", "size=256k,mode=700", "tmpfs"];
    ok(Command::new("mount").args(arguments).arg(&disk.0));
    let line = format!("join {token} --dir a --address 127.0.0.11 --set listen-catalog=");
    let process = Process::spawn(&mut home.quorate(&line));
    let mut host = Host { home, process };
    assert_has(&host.until_status("is healthy"), "renews itself");

    let ballast = disk.0.join("ballast");
    fs::write(&ballast, vec![1; 1 << 20]).expect_err("the disk is full");
    let said = host.until_status("agent.pem.new: No space left");
    let answer = run(&mut host.command("status -w json --command-timeout 10s"));
    fs::remove_file(ballast).expect("removed");
    assert!(!said.contains("renews itself"), "{said}");
    assert_eq!(answer.code, 1, "{answer:?}");
    assert_has(&answer.out, "free some space");
    assert_has(&host.until_status("is healthy"), "renews itself");

    host.stop();
    assert_eq!(run(&mut host.command("status")).code, 2);
    fs::remove_file(disk.0.join("status.sock")).expect("removed");
    assert_has(&host.until_status("state is unknown"), "is degraded");
}
