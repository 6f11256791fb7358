//! Runs `docs/two-machines.md` and the README's examples. The Chinese pages must have the same
//! commands and output, so one run covers both languages.

use super::SUITE;
use super::shell::{Step, in_both_languages};
use crate::machine::{ADDRESSES, LOG, Machine, packages};
use conformance::{need, programs};

/// The address of the cluster that stores the page's witness.
const WITNESS_STORE: &str = "192.168.126.200";

/// The optional sections that a reader follows before enabling TLS.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Growth {
    None,
    Witness,
    WitnessThenThirdMember,
}

#[test]
fn both_pages_work_as_printed() {
    follow_page(Growth::WitnessThenThirdMember);
}

#[test]
#[ignore = "CI enables TLS on three members"]
fn tls_can_be_enabled_on_two_members() {
    follow_page(Growth::None);
}

#[test]
#[ignore = "CI enables TLS on three members"]
fn tls_can_be_enabled_with_a_witness() {
    follow_page(Growth::Witness);
}

#[test]
fn the_examples_of_both_readmes_work_on_a_server_without_options() {
    let quorate = need!(SUITE, programs::quorate());
    let machine = need!(SUITE, Machine::one());
    let sections = in_both_languages("README");
    let mut steps = sections.iter().flatten();

    // The binary under test stands in for the one that Cargo would build and run.
    let build = steps.next().expect("a first block");
    assert!(build.commands.starts_with("cargo run --release  "));
    machine.insist("mkdir -p /target/release");
    machine.bring(&quorate.path, "/target/release/quorate");
    machine.insist("systemd-run -p Type=notify /target/release/quorate");

    for step in steps {
        match step.commands.ends_with("service list") {
            true => step.poll(&machine),
            false => step.run(&machine),
        }
    }
    machine.insist("target/release/quorate service list | grep '^api .*passing'");
}

fn follow_page(growth: Growth) {
    let sections = in_both_languages("docs/two-machines");
    let [
        install,
        configure,
        check,
        register,
        watch,
        proxy,
        health_check,
        look_up,
        failure,
        witness,
        third_member,
        tls,
    ] = all(&sections);
    let machines = need!(SUITE, Machine::connected(None));
    let [etcd1, etcd2, etcd3] = &machines;
    need!(SUITE, install_packages(install, &machines));

    let [name1, name2, write_file, check_file, start] = all(configure);
    std::thread::scope(|scope| {
        for (machine, name) in [(etcd1, name1), (etcd2, name2)] {
            name.run(machine);
            write_file.run(machine);
            check_file.run(machine);
            // The first start blocks until the second one.
            scope.spawn(|| start.run(machine));
        }
    });
    for step in check {
        step.poll(etcd1);
        step.poll(etcd2);
    }

    for step in register {
        step.run(etcd1);
    }
    for step in watch {
        step.run(etcd2);
    }
    run_proxies(proxy, &machines);
    discover_checked_instance(health_check, look_up, &machines);

    let [stop, status, resolve, restart] = all(failure);
    stop.run(etcd2);
    status.poll_for_status(etcd1, 2);
    resolve.run(etcd1);
    restart.run(etcd2);
    etcd1.wait_for("quorate status");

    let mut members = &machines[..2];
    if growth >= Growth::Witness {
        let [add] = all(witness);
        start_witness_store(etcd3, members);
        add.run(etcd1);
        assert_survives_crash(etcd2, etcd1);
    }
    if growth == Growth::WitnessThenThirdMember {
        add_third_member(third_member, write_file, &machines);
        members = &machines;
    }
    enable_tls(tls, members);
}

/// Panics if the page has a section or block that the caller does not name.
fn all<T, const COUNT: usize>(parts: &[T]) -> &[T; COUNT] {
    parts.try_into().expect("the test runs the whole page")
}

fn install_packages(steps: &[Step], machines: &[Machine; 3]) -> Result<(), String> {
    let [yum, apt] = all(steps);
    let [red_hat, debian @ ..] = machines;

    packages::install_dnf(red_hat)?;
    packages::rpms()?.put_on(red_hat);
    yum.run(red_hat);
    for machine in debian {
        packages::debs()?.put_on(machine);
        apt.run(machine);
    }

    programs::peer("dns-tools", "bin/dig")?;
    for machine in machines {
        machine.edit_service("log", LOG);
        machine.bring_peer("dns-tools");
        machine.insist("ln -sf /opt/dns-tools/bin/dig /usr/bin/dig");
    }
    Ok(())
}

/// The third machine is an application host at this point.
fn run_proxies(steps: &[Step], machines: &[Machine; 3]) {
    let [start_agent, read, classic_proxy] = all(steps);
    for machine in machines {
        start_agent.run(machine);
        read.run(machine);
    }

    let [.., application_host] = machines;
    classic_proxy.run(application_host);
    application_host.insist("systemctl disable --now etcd");
}

fn discover_checked_instance(register: &[Step], look_up: &[Step], machines: &[Machine; 3]) {
    let [start_web, list] = all(register);
    let [http, dns, stop_web, dns_without_web] = all(look_up);
    let [etcd1, etcd2, _] = machines;

    start_web.run(etcd2);
    list.poll(etcd1);
    list.poll(etcd2);
    for machine in machines {
        http.poll(machine);
        dns.poll(machine);
    }

    stop_web.run(etcd2);
    for machine in machines {
        dns_without_web.poll(machine);
    }
}

/// Starts an unrelated cluster at a second address of `host`.
fn start_witness_store(host: &Machine, members: &[Machine]) {
    let url = format!("http://{WITNESS_STORE}:2379");
    host.insist(&format!(
        "ip address add {WITNESS_STORE}/32 dev lo && systemd-run -p Type=notify quorate \
         --data-dir /store --listen-client-urls {url} --advertise-client-urls {url}"
    ));
    let gateway = ADDRESSES[host.number];
    for member in members {
        member.insist(&format!("ip route add {WITNESS_STORE} via {gateway}"));
    }
}

fn assert_survives_crash(victim: &Machine, survivor: &Machine) {
    victim.insist("kill -9 $(systemctl show -P MainPID etcd) && systemctl stop etcd");
    survivor.wait_for("curl -f -m 2 -X PUT 127.0.0.1:23790/v2/keys/alone -d value=1");
    victim.insist("timeout 90 systemctl start etcd");
    survivor.wait_for("quorate status");
}

fn add_third_member(steps: &[Step], write_file: &Step, machines: &[Machine; 3]) {
    let [remove_witness, add, name, join, add_endpoint, status] = all(steps);
    let [etcd1, _, etcd3] = machines;

    remove_witness.run(etcd1);
    // As in etcd, this is rejected until the members have been connected for five seconds.
    add.poll(etcd1);

    name.run(etcd3);
    write_file.run(etcd3);
    join.run(etcd3);

    for machine in machines {
        add_endpoint.run(machine);
        status.poll(machine);
    }
}

fn enable_tls(steps: &[Step], members: &[Machine]) {
    let [create, load, switch, register] = all(steps);
    let etcd1 = &members[0];

    create.run(etcd1);
    let archive = etcd1.run("tar -c tls").stdout;
    for member in members {
        member.write("/tls.tar", &archive);
        member.insist("tar -xf /tls.tar -C /etc/etcd");
        load.run(member);
    }
    for member in members {
        switch.run(member);
    }
    register.run(etcd1);

    for member in members {
        member.wait_for("quorate status");
        // Only an agent that has connected with TLS can know this instance.
        member.wait_for("dig @127.0.0.1 -p 8600 +short db.service.quorate | grep -x '[0-9.]*135'");

        let address = ADDRESSES[member.number];
        let client = "--cert /etc/etcd/tls/client.crt --key /etc/etcd/tls/client.key";
        member.insist(&format!("curl -fk {client} https://{address}:2379/version"));
        member.refuse(&format!("curl -fk {client} https://{address}:2380/version"));
        member.refuse(&format!("curl -fk https://{address}:2379/version"));
        member.refuse(&format!("curl -f http://{address}:2379/version"));
    }
}
