//! Restarts hosts and services as `docs/operate/reboots.md` says, behind the manual's load balancers.

use super::{SUITE, blocks, sections};
use crate::machine::{ADDRESSES, Machine};
use conformance::{need, programs};

/// Appends the port and the result of each request to a file.
const LOAD: &str = r#"while :; do for port in 8080 8081; do
    echo "$port $(curl -s -m 30 -w ' %{http_code}' 127.0.0.1:$port/name)"
done; done >>/results"#;
const NGINX: &str = "daemon off; pid /run/nginx.pid; error_log /nginx.log; events {}
http {
    access_log off;
    client_body_temp_path /run; proxy_temp_path /run; fastcgi_temp_path /run;
    uwsgi_temp_path /run; scgi_temp_path /run;
    include /web.conf;
    server { listen 8081; location / { proxy_pass http://web; } }
}";

/// Runs HAProxy and nginx with the configurations of the manual.
fn start_balancers(machine: &Machine) {
    machine.bring_peer("dns-tools");
    machine.bring_peer("nginx");
    let haproxy = include_bytes!("../../../../../../examples/haproxy.cfg");
    machine.write("/haproxy.cfg", haproxy);
    machine.insist("systemd-run --unit haproxy /opt/dns-tools/bin/haproxy -db -f /haproxy.cfg");

    let blocks = sections("develop/templates.md").into_iter();
    let mut blocks = blocks.flat_map(|(_, blocks)| blocks);
    let source = blocks.find_map(|block| {
        let (_, rest) = block.split_once("web.conf.j2 <<'END'\n")?;
        Some(rest.split_once("client_max_body_size")?.0.to_owned())
    });
    let source = source.expect("the template of the manual");
    machine.write("/etc/etcd/templates.d/web.j2", source.as_bytes());
    let definition = b"{source: web.j2, dest: /web.conf, reload: systemctl kill --kill-who=main -s HUP nginx || true}";
    machine.write("/etc/etcd/templates.d/web.yaml", definition);
    machine.write("/nginx.conf", NGINX.as_bytes());
    machine.insist("systemctl start quorate-template");
    machine.wait_for("test $(grep -c server /web.conf) = 2");
    machine.insist("systemd-run --unit nginx /opt/nginx/bin/nginx -e stderr -c /nginx.conf");
}

#[test]
fn a_reboot_and_the_restart_of_a_service_fail_no_request() {
    need!(SUITE, programs::peer("dns-tools", "bin/haproxy"));
    need!(SUITE, programs::peer("nginx", "bin/nginx"));
    let machines: [Machine; 3] = need!(SUITE, Machine::self_installed(None));
    let [front, with_file, with_command] = &machines;
    front.quorate("init");
    let token = front.insist("quorate token create --agent apps --service web");
    for (number, machine) in machines.iter().enumerate() {
        machine.quorate(&format!("join {} --name host{number}", token.trim()));
        machine.write("/srv/web/name", format!("host{number}").as_bytes());
    }

    let [registering] = blocks("operate/reboots.md");
    let (before, rest) = registering
        .split_once("/usr/bin/quorate")
        .expect("a command");
    let plain = before.to_owned() + rest.split_once("  -- ").expect("a command").1;
    let registering = registering.replace("10.0.0.7", ADDRESSES[2]);
    with_file.write(
        "/etc/etcd/services.d/web.yaml",
        b"{name: web, port: 8080, check: /}",
    );
    for (machine, unit) in [(with_file, plain), (with_command, registering)] {
        machine.write("/etc/systemd/system/web.service", unit.as_bytes());
        machine.insist("systemctl enable web");
        machine.start_enabled();
    }

    start_balancers(front);
    for port in [8080, 8081] {
        front.wait_for(&format!("curl -fs 127.0.0.1:{port}/name"));
    }
    front.write("/load.sh", LOAD.as_bytes());
    front.insist("systemd-run --unit load sh /load.sh");
    let until_served_by = |name: &str| {
        let start = front.insist("touch /results; wc -l </results");
        for port in [8080, 8081] {
            let new = format!("tail -n +$(({} + 2)) /results", start.trim());
            front.wait_for(&format!("{new} | grep '{port} {name} 200'"));
        }
    };

    for (machine, name) in [(with_file, "host1"), (with_command, "host2")] {
        until_served_by("host1");
        until_served_by("host2");
        machine.insist("systemctl reboot");
        machine.until_down();
        let state = front.quorate(&format!("host list {name}"));
        assert!(state.contains(" left "), "{state}");
        machine.start_enabled();
    }
    until_served_by("host2");
    with_file.insist("systemctl restart quorate-agent");
    with_command.insist("systemctl restart web");
    until_served_by("host2");

    let instance = format!("web {}:8080", ADDRESSES[2]);
    front.quorate(&format!("service drain {instance} --reason kept"));
    with_command.insist("systemctl restart web");
    front.wait_for("quorate service list | grep ':8080 .* drained: kept  .*host2'");

    front.insist("systemctl stop load");
    assert_eq!(front.insist("grep -v ' 200$' /results || true"), "");
    // nginx hides a refused connection by trying the next instance.
    assert_eq!(front.insist("grep upstream /nginx.log || true"), "");
}
