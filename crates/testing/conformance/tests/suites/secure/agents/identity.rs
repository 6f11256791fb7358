//! A host does not lose its identity by accident, and a copy of it does not keep it unnoticed.

use super::lockout::with_clock;
use super::*;

impl Host {
    /// Runs `join` on a machine with this ID and name.
    fn boot_as(&mut self, machine_id: char, name: &str, arguments: &str) {
        self.stop();
        (self.home).write("machine-id", machine_id.to_string().repeat(32) + "\n");
        let program = need!(SUITE, programs::quorate()).path;
        let script = format!(
            "mount --bind machine-id /etc/machine-id && hostname {name} && exec \"$0\" join --dir a {arguments}"
        );
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--uts", "sh", "-c", &script])
            .arg(program);
        self.process = Process::spawn(command.current_dir(self.home.path("")));
        self.process.until("To use the agent").expect("it starts");
    }

    /// A stopped copy of its disk, at another address.
    fn copy(&self, number: u8) -> Host {
        let home = Member::at(number);
        ok(Command::new("cp")
            .arg("-a")
            .args([self.home.path("a"), home.path("a")]));
        let dir = |home: &Member| home.path("a").canonicalize().expect("a directory");
        let conf = read(home.path("a/agent.conf"))
            .replace(
                dir(&self.home).to_str().expect("UTF-8"),
                dir(&home).to_str().expect("UTF-8"),
            )
            .replace(
                &self.home.socket().ip().to_string(),
                &home.socket().ip().to_string(),
            );
        home.write("a/agent.conf", conf);
        let process = Process::spawn(&mut Command::new("true"));
        Host { home, process }
    }
}

fn unjoined(number: u8) -> Host {
    Host {
        home: Member::at(number),
        process: Process::spawn(&mut Command::new("true")),
    }
}

#[test]
fn a_copy_with_another_machine_id_registers_nothing_until_it_joins() {
    let [one] = cluster("");
    let token = agent_token(&one, "apps");
    let mut original = unjoined(11);
    original.boot_as('a', "app3", &format!("{token} --address 127.0.0.11"));
    (original.home).write("a/services.d/web.yaml", "name: web\nport: 80\n");
    // Neither a new name nor a new machine ID alone makes a copy.
    for (machine_id, name) in [('a', "renamed"), ('b', "renamed"), ('a', "app3")] {
        original.boot_as(machine_id, name, "");
        original.until_status("is healthy");
    }

    let mut copy = original.copy(12);
    copy.boot_as('c', "app4", "");
    copy.until_health("it is a copy of the host app3");
    copy.until_resolved("web", "127.0.0.11");
    assert_eq!(
        one.ctl("get services/ --prefix --keys-only").trim(),
        "services/web/127.0.0.11:80"
    );

    copy.boot_as('c', "app4", &token);
    until_listed(&one, "app4", "instance_count", 1);
    until_listed(&one, "app3", "address", "127.0.0.11");

    original.boot_as('d', "rebuilt", "--name app3");
    original.until_status("is healthy");
}

#[test]
fn two_agents_with_one_identity_are_a_problem_of_both() {
    let [one] = cluster("");
    let token = agent_token(&one, "apps");
    let original = Host::join(11, &token);
    until_listed(&one, "app11", "state", "alive");
    let mut copy = original.copy(12);
    copy.restart("");
    copy.until_status("runs as apps/app11, at 127.0.0.11");
    original.until_status("runs as apps/app11, at 127.0.0.12");
    until_listed(&one, "app11", "problem_count", 1);

    copy.restart(&format!("{token} --name app12"));
    until_listed(&one, "app12", "state", "alive");
    copy.until_status("is healthy");
}

#[test]
fn a_certificate_from_a_member_with_a_wrong_clock_is_not_kept() {
    let [mut one] = cluster("");
    let mut host = Host::join(11, &agent_token(&one, "apps"));
    host.define("web", "10.0.0.1");
    host.until_resolved("web", "10.0.0.1");
    let certificate = read(host.home.path("a/agent.pem"));

    // By that clock the agent's certificate is due, and the member's own is not.
    one.kill();
    let mut wrong = Process::spawn(&mut with_clock(&one, "init --dir m", 11));
    host.restart("");
    host.until_health("kept the old certificate");
    assert_eq!(read(host.home.path("a/agent.pem")), certificate);

    wrong.terminate();
    wait::for_answer(LIMIT, "the exit", || wrong.status());
    one.restart();
    host.restart("");
    host.until_status("is healthy");
}

#[test]
fn a_rotation_names_a_host_that_is_away_and_waits_for_it() {
    let [one] = cluster("--cert-lifetime 2m");
    let token = agent_token(&one, "apps");
    let [mut away, mut gone] = [11, 12].map(|number| Host::join(number, &token));
    for (host, name) in [(&mut away, "app11"), (&mut gone, "app12")] {
        until_listed(&one, name, "state", "alive");
        host.terminate();
    }

    one.ok("cert rotate-ca --dir m");
    let finish = "cert rotate-ca --finish --dir m";
    one.fails(
        finish,
        "old CA: apps/app11 (stopped), apps/app12 (stopped).",
    );
    one.ok("host forget app12 --dir m");
    one.fails(finish, "old CA: apps/app11 (stopped).");
    away.restart("");
    finish_rotation(&one);
    assert!(!away.identity().is_locked_out(&one));
}

#[test]
fn join_removes_the_token_from_its_command_line() {
    let [one] = cluster("");
    let token = agent_token(&one, "apps");
    ok(Command::new("kill").args(["-STOP", &one.pid().to_string()]));
    let home = Member::at(11);
    let mut join = home.quorate(&format!("join {token} --dir a --address 127.0.0.11"));
    let mut child = join.spawn().expect("it starts");
    let line = format!("/proc/{}/cmdline", child.id());
    wait::until(LIMIT, "the erasure", || {
        read(&line).contains(&"x".repeat(token.len()))
    });
    assert!(!read(&line).contains("quorate1"));
    child.kill().and_then(|()| child.wait()).expect("it ends");
}

#[test]
fn a_token_gives_no_machine_the_name_of_a_live_host() {
    let [one] = cluster("");
    let token = agent_token(&one, "apps");
    let mut original = Host::join(11, &token);
    until_listed(&one, "app11", "state", "alive");
    access::enroll(&one, &token, "app11").expect("a host may enroll again");

    // All connections of this test come from one address.
    let key = "quorate/hosts/apps/app11/enrollment";
    let record = one.ctl(&format!("get {key} --print-value-only"));
    assert_has(&record, "127.0.0.1\"");
    one.ctl(&format!(
        "put {key} {}",
        record.trim().replace("127.0.0.1\"", "10.0.0.7\"")
    ));

    let other = Member::at(12);
    let line = format!("join {token} --dir a --name app11 --address 127.0.0.12");
    let mut join = Process::spawn(&mut other.quorate(&line));
    join.until("apps/app11 is alive at 127.0.0.11")
        .expect("it waits");
    assert!(!other.path("a/agent.pem").exists());

    original.stop();
    join.until("To use the agent")
        .expect("it replaces a dead host");
}
