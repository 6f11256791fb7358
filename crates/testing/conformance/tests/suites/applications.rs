//! The recipes of `docs/deploy/applications.md`, with the real programs on machines without a route out.

use conformance::need;

use crate::machine::{ADDRESSES, Machine};

const SUITE: &str = "applications";
const KILL: &str = "systemctl kill --signal KILL etcd; systemctl stop etcd";

fn recipe<const COUNT: usize>(heading: &str) -> [String; COUNT] {
    let mut sections = crate::manual::sections("deploy/applications.md").into_iter();
    let (_, blocks) = sections
        .find(|(name, _)| name.contains(heading))
        .expect(heading);
    blocks.try_into().expect("the test uses every block")
}

/// Starts a program, whose output a failing test shows.
fn start(machine: &Machine, line: &str) {
    machine.insist(&format!(
        "systemd-run -p StandardOutput=append:/var/log/etcd.log {line}"
    ));
}

/// Three members. The first machine has the application of a recipe.
fn cluster_with(heading: &str, peer: &str, file: &str) -> [Machine; 3] {
    let machines = need!(SUITE, Machine::installed::<3>(None));
    let [one, two, three] = &machines;
    one.quorate("init");
    two.join(one, "");
    three.join(one, "");
    let [commands, settings] = recipe(heading);
    one.insist(&format!("set -e\n{commands}"));
    one.write(file, settings.as_bytes());
    one.bring_peer(peer);
    machines
}

/// Kills each member in turn. `check` gets a machine whose member runs.
fn without_each_member(machines: &[Machine; 3], check: impl Fn(&Machine)) {
    for machine in machines {
        machine.insist(KILL);
        check(&machines[(machine.number + 1) % 3]);
        machine.insist("timeout 90 systemctl start etcd");
    }
}

#[test]
#[ignore = "runs Traefik"]
fn traefik_gets_new_routes_while_any_member_is_down() {
    let machines = cluster_with("Traefik", "consumers", "/etc/traefik/traefik.yml");
    let one = &machines[0];
    one.write("/srv/index.html", b"the shop");
    start(
        one,
        "python3 -m http.server --bind 127.0.0.1 --directory /srv 8080",
    );
    start(one, "/opt/consumers/traefik");
    let until_routed = |host: &str| {
        one.wait_for(&format!(
            "curl -m 5 -H 'Host: {host}' 127.0.0.1 | grep 'the shop'"
        ))
    };
    until_routed("shop.example");
    without_each_member(&machines, |alive| {
        let host = format!("shop{}.example", alive.number);
        alive.wait_for(&format!(
            "etcdctl put traefik/http/routers/shop/rule 'Host(`{host}`)'"
        ));
        until_routed(&host);
    });
}

#[test]
#[ignore = "runs SeaweedFS"]
fn seaweedfs_stores_files_while_any_member_is_down() {
    let machines = cluster_with("SeaweedFS", "seaweedfs", "/etc/seaweedfs/filer.toml");
    let one = &machines[0];
    start(
        one,
        "/opt/seaweedfs/weed server -filer -ip=127.0.0.1 -dir=/tmp -master.telemetry=false -master.volumeSizeLimitMB=8",
    );
    let upload = |name: &str| {
        one.wait_for(&format!(
            "printf {name} | curl -fm 20 -F file=@- 127.0.0.1:8888/files/{name}"
        ))
    };
    upload("first");
    without_each_member(&machines, |alive| {
        let name = format!("file{}", alive.number);
        upload(&name);
        for name in ["first", &name] {
            assert_eq!(
                one.insist(&format!("curl -fm 20 127.0.0.1:8888/files/{name}")),
                name
            );
            alive.insist(&format!(
                "etcdctl get --prefix seaweedfs./files --keys-only | grep -a {name}"
            ));
        }
    });
}

#[test]
#[ignore = "waits for Patroni's default timeouts"]
fn postgresql_survives_the_loss_of_one_of_two_machines() {
    let [one, two, store] = need!(SUITE, Machine::installed(None));
    let [witness, commands, settings] = recipe("Patroni");
    let url = format!("http://{}:2379", ADDRESSES[2]);
    start(
        &store,
        &format!(
            "etcd --data-dir /tmp/witness --listen-client-urls {url} --advertise-client-urls {url}"
        ),
    );
    store.wait_for(&format!("etcdctl --endpoints {url} endpoint health"));
    one.quorate("init");
    two.join(&one, "");
    one.insist(&witness);
    let sql = |text: &str| {
        format!("timeout 20 /opt/postgresql/bin/psql -h /tmp -U postgres -Atc \"{text}\"")
    };
    // Patroni's modules were built for this Python, which may be in root's home.
    let prefix = "import sys; print(sys.base_prefix, end='')";
    let python =
        conformance::process::ok(std::process::Command::new("python3").args(["-c", prefix]));
    for machine in [&one, &two] {
        machine.insist(&format!(
            "mkdir /opt/python3 && mount --bind '{python}' /opt/python3"
        ));
        let (name, address) = (format!("db{}", machine.number), ADDRESSES[machine.number]);
        machine.bring_peer("patroni");
        machine.bring_peer("postgresql");
        machine.insist(&format!(
            "set -e; id postgres || useradd postgres; NAME={name}\n{commands}"
        ));
        let file = format!(
            "{settings}scope: main\nname: {name}\nwatchdog: {{mode: 'off'}}\n\
             restapi: {{listen: '{address}:8008', connect_address: '{address}:8008'}}\n\
             postgresql: {{listen: '{address}:5432', connect_address: '{address}:5432', \
             data_dir: /tmp/data, bin_dir: /opt/postgresql/bin, pgpass: /tmp/pgpass, \
             parameters: {{unix_socket_directories: /tmp, dynamic_shared_memory_type: mmap}}, \
             pg_hba: [local all all trust, host all all all trust, host replication all all trust], \
             authentication: {{superuser: {{username: postgres}}, replication: {{username: copier}}}}}}\n"
        );
        machine.write("/etc/patroni/patroni.yml", file.as_bytes());
        start(
            machine,
            "--uid postgres -E PYTHONPATH=/opt/patroni -E LD_LIBRARY_PATH=/opt/python3/lib \
             /opt/python3/bin/python3 -m patroni /etc/patroni/patroni.yml",
        );
        machine.wait_for(&sql("select 1"));
    }
    two.wait_for("etcdctl get /service/main/sync | grep db1");
    one.insist(&sql(
        "create table words (word text); insert into words values ('first')",
    ));

    // The primary outlasts the leader key's TTL without the other member, and is never demoted.
    let started = sql("select pg_postmaster_start_time()");
    let before = one.insist(&started);
    two.insist(&format!("{KILL}; sleep 35"));
    one.insist(&sql("insert into words values ('second')"));
    assert_eq!(one.insist(&started), before);
    two.insist("timeout 90 systemctl start etcd");
    two.wait_for("quorate status && etcdctl get /service/main/sync | grep db1");

    drop(one);
    two.wait_for(&format!("{} | grep f", sql("select pg_is_in_recovery()")));
    two.insist(&sql("insert into words values ('third')"));
    assert_eq!(
        two.insist(&sql("select word from words")),
        "first\nsecond\nthird\n"
    );
}
