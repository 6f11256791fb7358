//! Runs `docs/start/two-machines.md` and the README's examples. The Chinese pages must have the same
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
    assert!(build.commands.starts_with("cargo run --features dev\n"));
    machine.insist("mkdir -p /target/debug");
    machine.bring(&quorate.path, "/target/debug/quorate");
    machine.insist("systemd-run -p Type=notify /target/debug/quorate");

    for step in steps {
        match step.commands.ends_with("service list") {
            true => step.poll(&machine),
            false => step.run(&machine),
        }
    }
    machine.insist("target/debug/quorate service list | grep '^api .*passing'");
}

fn follow_page(growth: Growth) {
    let sections = in_both_languages("docs/start/two-machines");
    let [
        configure,
        check,
        agent,
        register,
        look_up,
        failure,
        v2,
        witness,
        third_member,
        tls,
    ] = all(&sections);
    let machines = need!(SUITE, Machine::connected(None));
    let [etcd1, etcd2, etcd3] = &machines;
    need!(SUITE, install_packages(&machines));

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

    // The third machine is an application host at this point.
    let [start_agent] = all(agent);
    for machine in &machines {
        start_agent.run(machine);
    }
    discover_instances(register, look_up, &machines);

    lose_and_replace(failure, write_file, etcd2, etcd1);
    start_agent.run(etcd2);
    use_v2_api(v2, &machines);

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

fn install_packages(machines: &[Machine; 3]) -> Result<(), String> {
    let [red_hat, debian @ ..] = machines;

    packages::install_dnf(red_hat)?;
    packages::rpms()?.put_on(red_hat);
    red_hat.insist("yum install -y ./quorate-*.rpm");
    for machine in debian {
        packages::debs()?.put_on(machine);
        machine.insist("apt install -y ./quorate_*.deb");
    }

    programs::peer("dns-tools", "bin/dig")?;
    for machine in machines {
        machine.edit_service("log", LOG);
        machine.bring_peer("dns-tools");
        machine.insist("ln -sf /opt/dns-tools/bin/dig /usr/bin/dig");
    }
    Ok(())
}

fn discover_instances(register: &[Step], look_up: &[Step], machines: &[Machine; 3]) {
    let [with_command, with_file, list] = all(register);
    let [etcd1, etcd2, _] = machines;

    with_command.run(etcd1);
    with_file.run(etcd2);
    list.poll(etcd1);
    list.poll(etcd2);

    // The page says that an instance which fails its checks is withdrawn.
    etcd2.insist("systemctl kill --signal=STOP web");
    for machine in machines {
        machine.wait_for(&format!(
            "test \"$(dig @127.0.0.1 -p 8600 +short web.service.quorate)\" = {}",
            ADDRESSES[0]
        ));
    }
    etcd2.insist("systemctl kill --signal=CONT web");

    for machine in machines {
        for step in look_up {
            step.poll(machine);
        }
    }
}

fn lose_and_replace(steps: &[Step], write_file: &Step, victim: &Machine, survivor: &Machine) {
    let [status, stale_list, recover, resolve, rejoin] = all(steps);
    let set_links = |state: &str| {
        victim.insist(&format!(
            "ip link set to0 {state} && ip link set to2 {state}"
        ));
    };

    // As in a power cut, no process can deregister, or close its connections.
    set_links("down");
    victim.insist(
        "systemctl kill --signal=KILL etcd quorate-agent web; systemctl stop etcd quorate-agent",
    );
    status.poll_for_status(survivor, 2);
    stale_list.poll(survivor);
    survivor.wait_for(&format!(
        "curl -is 127.0.0.1:8500/services/web >/response && grep -i 'X-Quorate-Stale: true' /response && grep {} /response",
        ADDRESSES[victim.number]
    ));

    recover.run(survivor);
    resolve.poll(survivor);

    victim.insist("systemctl disable etcd && rm -r /var/lib/etcd/* /etc/etcd/services.d/*");
    set_links("up");
    write_file.run(victim);
    rejoin.run(victim);
    assert_eq!(
        victim.insist("etcdctl member list | grep -c 'false$'"),
        "2\n"
    );
    // Earlier releases needed these two commands to finish, so scripts have them.
    victim.insist("systemctl start etcd && quorate rejoin");
    survivor.wait_for("quorate status");
}

fn use_v2_api(steps: &[Step], machines: &[Machine; 3]) {
    let [register, renew, watch, classic_proxy] = all(steps);
    let [etcd1, etcd2, application_host] = machines;

    for machine in machines {
        machine.wait_for("curl -f 127.0.0.1:23790/v2/keys");
    }
    register.run(etcd1);
    renew.run(etcd1);
    watch.run(etcd2);
    application_host
        .wait_for("dig @127.0.0.1 -p 8600 +short api.service.quorate | grep -x '[0-9.]*135'");

    classic_proxy.run(application_host);
    for (command, text) in [
        ("etcdctl member list --command-timeout 2s", "v2 proxy"),
        (
            "quorate status --command-timeout 30s",
            "127.0.0.1:2379 is a v2 proxy",
        ),
    ] {
        let refusal = application_host.refuse(command);
        assert!(refusal.contains(text), "{command}: {refusal}");
    }
    application_host.insist("systemctl disable --now etcd");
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
