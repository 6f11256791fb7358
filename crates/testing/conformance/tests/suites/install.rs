//! `quorate install` and `quorate uninstall`, on machines that have only the binary.

mod hosts;
mod interrupted;
mod others;
mod retention;

use conformance::need;

use crate::machine::Machine;

const SUITE: &str = "install";
const CONF: &str = "/etc/etcd/etcd.conf";

/// Makes `./newer`, which differs from `./quorate` and works alike.
const MAKE_NEWER: &str = "cp quorate newer && echo >>newer";

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// The user, and each path that an installation may have, with its type, permissions and owner.
/// Text files also have a checksum.
fn snapshot(machine: &Machine) -> String {
    machine.insist(
        r"getent passwd etcd; getent group etcd
        top='/usr/bin /usr/lib/systemd/system /etc /var/lib /var/log'
        paths=$(find $top -maxdepth 1 \( -name '*etcd*' -o -name '*quorate*' \) ! -name etcd.log)
        [ -z $(echo $paths | tr -d ' ') ] || find $paths -printf '%p %M %u:%g %l\n' \
            -type f ! -path '/usr/bin/*' ! -path '/var/*' -exec cksum {} \; | sort
        find /etc/systemd/system -type l",
    )
}

fn process_of(machine: &Machine, unit: &str) -> String {
    let id = machine.insist(&format!("systemctl show -P MainPID {unit}"));
    assert_ne!(id, "0\n", "{unit} is not running");
    id
}

/// Checks that a dry run changes nothing, and lists the steps that the command then takes.
fn steps_of(machine: &Machine, command: &str) -> String {
    let steps = |output: String| {
        let (steps, _summary) = output.trim_end().rsplit_once('\n').expect("a step");
        steps.to_owned()
    };
    let before = snapshot(machine);
    let planned = steps(machine.insist(&format!("{command} --dry-run")));
    assert_eq!(snapshot(machine), before);
    assert_eq!(steps(machine.insist(command)), planned);
    planned
}

#[test]
fn one_file_becomes_a_member_that_survives_an_upgrade_and_a_reinstallation() {
    let [machine] = need!(SUITE, Machine::with_binary(None));
    assert_has(&machine.refuse("./quorate init"), "Run `quorate install`");
    let unprivileged = "runuser -u nobody -- ./quorate install";
    assert_has(&machine.refuse(unprivileged), "requires root");
    let planned = machine.insist(&format!("{unprivileged} --dry-run"));
    assert_has(&planned, "create /usr/bin/quorate\n");
    let locked = machine.refuse("flock /run/quorate-install.lock ./quorate install");
    assert_has(&locked, "is running");

    // As after a plain `su` on a hardened host.
    steps_of(&machine, "umask 077 && PATH=/usr/bin ./quorate install");
    assert_eq!(machine.insist("find /etc/systemd/system -type l"), "");
    machine.refuse("systemctl is-active etcd quorate-agent");

    // Red Hat's secure_path, which lacks /usr/local/bin.
    machine.insist("PATH=/sbin:/bin:/usr/sbin:/usr/bin quorate init --address 127.0.0.1");
    machine.insist("etcdctl put k v");
    let options = machine.insist(&format!("cat {CONF}"));
    let process = process_of(&machine, "etcd");
    assert_has(&machine.insist("quorate install"), "already installed");
    assert_eq!(process_of(&machine, "etcd"), process);

    machine.insist(MAKE_NEWER);
    assert_eq!(
        steps_of(&machine, "./newer install"),
        "replace /usr/bin/quorate\nreload systemd's units\nrestart etcd.service"
    );
    machine.insist(&format!(
        "cmp newer /proc/{}/exe",
        process_of(&machine, "etcd").trim()
    ));
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");

    assert_has(
        &steps_of(&machine, "quorate uninstall"),
        "stop etcd.service",
    );
    let left = snapshot(&machine);
    assert!(
        !left.contains("/usr/bin") && !left.contains(".service"),
        "{left}"
    );
    machine.refuse("systemctl is-active etcd");
    assert_has(&machine.insist("./quorate uninstall"), "not installed");

    assert_has(
        &machine.insist("./quorate install"),
        "systemctl enable --now etcd",
    );
    assert_eq!(machine.insist(&format!("cat {CONF}")), options);
    machine.insist("systemctl enable --now etcd");
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");
}

#[test]
fn an_upgrade_of_an_application_host_restarts_only_its_agent() {
    let [machine] = need!(SUITE, Machine::self_installed(None));
    machine.insist("systemctl enable --now quorate-agent");
    let process = process_of(&machine, "quorate-agent");

    machine.insist(&format!("{MAKE_NEWER} && rm {CONF}"));
    machine.insist("echo '# older' >>/usr/lib/systemd/system/quorate-agent.service");
    assert_eq!(
        steps_of(&machine, "./newer install"),
        "replace /usr/bin/quorate\nreplace /usr/lib/systemd/system/quorate-agent.service\n\
         reload systemd's units\nrestart quorate-agent.service"
    );
    assert_ne!(process_of(&machine, "quorate-agent"), process);
    assert_eq!(machine.insist("ls -A /var/lib/etcd"), "");

    machine.insist("echo AGENT_OPTIONS=--unknown >/etc/etcd/agent.conf");
    let failed = machine.refuse("./quorate install");
    assert_has(
        &failed,
        "installed, but quorate-agent.service did not start",
    );

    machine.insist("quorate uninstall && test -s /etc/etcd/agent.conf");
    machine.refuse("systemctl is-active quorate-agent");
    assert_eq!(machine.insist("find /etc/systemd/system -type l"), "");
}
