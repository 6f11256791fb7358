//! `service drain` and `undrain`, seen through DNS, the catalog and etcd's gRPC resolver.

use super::*;

/// Runs commands against one server.
struct Operator {
    quorate: Program,
    endpoint: String,
    /// Flags for `etcdctl`.
    login: &'static str,
}

impl Operator {
    fn of(server: &Server) -> Operator {
        Operator {
            quorate: need!("services", programs::quorate()),
            endpoint: server.address(),
            login: "",
        }
    }

    fn start(&self, line: &str) -> Process {
        Process::start(
            &self.quorate,
            &format!("{line} --endpoints {}", self.endpoint),
        )
    }

    #[track_caller]
    fn run(&self, line: &str, status: i32, part: &str) -> String {
        let mut process = self.start(line);
        let code = process.0.wait().expect("it ends").code();
        let text = process.log();
        assert!(
            code == Some(status) && text.contains(part),
            "{line}: {code:?}: {text}"
        );
        text
    }

    fn etcdctl(&self, line: &str) -> String {
        self.run(&format!("etcdctl {line} {}", self.login), 0, "")
    }

    /// The stored value, or `null`.
    fn value(&self, id: &str) -> serde_json::Value {
        let text = self.etcdctl(&format!("get services/web/{id} --print-value-only"));
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// Waits until the registrar has stored its first passing check.
    fn register(&self, flags: &str) -> Process {
        let process = self.start(&format!("service register {flags}"));
        until("it is registered", || {
            process.log().contains("the instance is registered")
        });
        process
    }
}

#[track_caller]
fn until_dns(port: u16, addresses: &str) {
    let client = need!("services", tool("dig"));
    until(&format!("DNS has {addresses:?}"), || {
        dig(&client, port, "web.service.quorate") == addresses
    });
}

#[test]
fn a_drain_outlasts_restarts_of_the_instance_and_of_an_agent_in_front_of_etcd() {
    let mut server = Server::start(&need!("services", programs::etcd("etcd-3.4")));
    let operator = Operator::of(&server);
    let folder = tempfile::tempdir().expect("a folder");
    let [dns, catalog] = free_ports();
    let line = format!(
        "agent --data-dir {} --listen-gateway= --listen-dns {} --listen-catalog {} --enable-consul-catalog",
        folder.path().display(),
        local(dns),
        local(catalog)
    );
    let mut agent = operator.start(&line);
    let mut first = operator.register("web 10.0.0.1:80 --id a");
    let _second = operator.register("web 10.0.0.2:80 --id b");
    until_dns(dns, "10.0.0.1,10.0.0.2");

    let text = operator.run("service drain WEB a --reason upgrade", 0, "is drained");
    assert!(!text.contains("Warning"), "{text}");
    operator.run("service drain web a", 0, "already drained");
    operator.run("service list", 0, "drained: upgrade");
    until_dns(dns, "10.0.0.2");
    for path in ["/prometheus", "/v1/health/service/web?passing"] {
        let body = http_get(local(catalog), path).expect("a response").body;
        assert!(
            body.contains("10.0.0.2") && !body.contains("10.0.0.1"),
            "{body}"
        );
    }

    first.stop();
    operator.run("service list web", 0, "drained, not registered: upgrade");
    let mut first = operator.register("web 10.0.0.3:80 --id a");
    assert_eq!(operator.value("a")["Failing"]["Addr"], "10.0.0.3:80");
    operator.run("service undrain web a", 0, "no longer drained");
    operator.run("service undrain web a", 0, "was not drained");
    until_dns(dns, "10.0.0.2,10.0.0.3");

    operator.run("service drain web a", 0, "");
    first.stop();
    operator.run("service undrain web a", 0, "no longer drained");
    operator.run("service undrain web a", 1, "has no instance");

    // Only the marker drains this one, so the agent must have saved the marker.
    operator.etcdctl("put services/web/c 10.0.0.4:80");
    until_dns(dns, "10.0.0.2,10.0.0.4");
    operator.run("service drain web c", 1, "another program registered");
    assert!(operator.value("c@drained").is_null());
    operator.run("service drain web c --force", 0, "only DNS and the catalog");
    assert!(
        operator
            .etcdctl("get services/web/c")
            .ends_with("\n10.0.0.4:80\n")
    );
    until_dns(dns, "10.0.0.2");
    agent.stop();
    server.kill();
    let _agent = operator.start(&line);
    until_dns(dns, "10.0.0.2");
}

#[test]
fn a_connected_grpc_client_leaves_a_drained_instance() {
    let quorate = need!("services", programs::quorate());
    let go = need!("services", programs::peer("go-client", "client"));
    let servers = [Server::start(&quorate), Server::start(&quorate)];
    let [first, second] = [servers[0].address(), servers[1].address()];
    let operator = Operator::of(&servers[0]);

    let _first = operator.register(&format!("rpc {first}"));
    let _second = operator.register(&format!("rpc {second}"));
    operator.run(&format!("service drain rpc {second}"), 0, "");
    let client = Process::start(&go, &format!("balance {first}"));
    let reaches = |address: &str| {
        until("both policies reach it", || {
            let has = |policy| client.log().contains(&format!("{policy} {address}\n"));
            has("pick_first") && has("round_robin")
        });
    };
    reaches(&first);
    assert!(!client.log().contains(&second));

    operator.run(
        &format!("service drain rpc {first}"),
        0,
        "no other passing instance",
    );
    operator.run(&format!("service undrain rpc {second}"), 0, "");
    reaches(&second);
}

#[test]
fn a_drain_follows_the_address_when_instances_share_an_id() {
    let (server, dns, _) = member(&need!("services", programs::quorate()), "");
    let operator = Operator::of(&server);
    let mut first = operator.register("web 10.0.0.1:80 --id web");
    let _second = operator.register("web 10.0.0.2:80 --id web --ttl 3");

    operator.run("service drain web web", 0, "");
    first.stop();
    until("the other takes the ID", || {
        operator.value("web")["Addr"] == "10.0.0.2:80"
    });
    let _first = operator.register("web 10.0.0.1:80 --id web --ttl 3");
    operator.run("service drain web web@10.0.0.1:80", 0, "already drained");
    until_dns(dns, "10.0.0.2");

    // The registrar also notices a marker that is deleted by hand.
    operator.etcdctl("del services/web/web@10.0.0.1:80@drained");
    until_dns(dns, "10.0.0.1,10.0.0.2");
}

#[test]
fn a_drain_follows_a_crashed_instance_but_spares_its_replacement() {
    let (server, dns, _) = member(&need!("services", programs::quorate()), "");
    let operator = Operator::of(&server);
    let crashed = operator.register("web 10.0.0.1:80 --id web --ttl 3");
    operator.run("service drain web web", 0, "");
    drop(crashed);
    let mut moved = operator.register("web 10.0.0.2:80 --id web --ttl 3");
    until("it has the ID, and is drained", || {
        operator.value("web")["Failing"]["Addr"] == "10.0.0.2:80"
    });

    let _replacement = operator.register("web 10.0.0.3:80 --id web --ttl 3");
    until_dns(dns, "10.0.0.3");
    moved.stop();
    until("the replacement has the ID", || {
        operator.value("web")["Addr"] == "10.0.0.3:80"
    });
    operator.run(
        "service undrain web web@10.0.0.2:80",
        0,
        "no longer drained",
    );
}

#[test]
fn a_name_with_a_capital_is_found_once_by_all_who_may_read_it_in_lowercase() {
    let flags = "--bcrypt-cost 4 --services-user dns:p";
    let (server, dns, _) = member(&need!("services", programs::quorate()), flags);
    let mut operator = Operator::of(&server);
    for (name, permission) in [
        ("dns", "read services/web/"),
        ("team", "readwrite services/Web/"),
    ] {
        operator.etcdctl(&format!("role add {name}"));
        operator.etcdctl(&format!(
            "role grant-permission {name} {permission} --prefix"
        ));
        operator.etcdctl(&format!("user add {name}:p"));
        operator.etcdctl(&format!("user grant-role {name} {name}"));
    }
    operator.etcdctl("user add root:p");
    operator.etcdctl("auth enable");
    operator.login = "--user root:p";

    let _both = operator.register("Web 10.0.0.1:80 --id a --user root:p");
    let _one = operator.register("Web 10.0.0.2:80 --id b --user team:p");
    until_dns(dns, "10.0.0.1");
    let list = operator.run("service list --user root:p", 0, "10.0.0.2:80");
    assert_eq!(list.matches("10.0.0.1:80").count(), 1, "{list}");
    assert!(operator.etcdctl("get services/Web/a").contains("10.0.0.1"));

    operator.run("service drain web a --user root:p", 0, "is drained");
    until_dns(dns, "");
    operator.run(
        "service undrain web a --user root:p",
        0,
        "no longer drained",
    );
    until_dns(dns, "10.0.0.1");
}

#[test]
fn permission_on_one_service_suffices_and_narrower_registrars_get_a_warning() {
    let flags = "--bcrypt-cost 4 --services-user dns:p";
    let (server, dns, _) = member(&need!("services", programs::quorate()), flags);
    let mut operator = Operator::of(&server);
    for (name, permission) in [
        ("dns", "read services/web/ --prefix"),
        ("team", "readwrite services/web/ --prefix"),
        ("one", "readwrite services/web/b"),
        ("blind", "write services/web/ --prefix"),
    ] {
        operator.etcdctl(&format!("role add {name}"));
        operator.etcdctl(&format!("role grant-permission {name} {permission}"));
        operator.etcdctl(&format!("user add {name}:p"));
        operator.etcdctl(&format!("user grant-role {name} {name}"));
    }
    operator.etcdctl("user add root:p");
    operator.etcdctl("auth enable");
    operator.login = "--user root:p";

    let mut registrars = Vec::new();
    for (id, user) in [("a", "team"), ("b", "one"), ("c", "blind")] {
        let flags = format!("web 10.0.0.1:80 --id {id} --user {user}:p");
        let mut registrar = operator.register(&flags);
        let drain = format!("service drain web {id} --user");
        operator.run(&format!("{drain} dns:p"), 1, "needs readwrite permission");
        let text = operator.run(&format!("{drain} team:p"), 0, "is drained");
        assert_eq!(text.contains("can reappear"), user != "team", "{text}");
        assert!(operator.value(id)["Drained"].is_object());

        registrar.stop();
        registrars.push(operator.register(&flags));
        assert_eq!(operator.value(id)["Drained"].is_object(), user == "team");
    }
    operator.etcdctl("put services/web/d 10.0.0.2:80");
    until_dns(dns, "10.0.0.2");

    let body = r#"{"name":"web","id":"a","drained":false}"#;
    assert!(post(&server, body).1.contains("user name is empty"));
}

fn post(server: &Server, body: &str) -> (bool, String) {
    let header = "X-Quorate-Console: 1\r\n";
    let reply = http_with(
        server.socket(),
        "POST",
        "/console/api/services",
        header,
        body,
    );
    let reply = reply.expect("a response");
    (reply.status == 200, reply.body)
}

#[test]
fn the_console_drains_an_earlier_registration_and_bad_input_is_refused() {
    let server = Server::start(&need!("services", programs::quorate()));
    let operator = Operator::of(&server);
    let granted = operator.etcdctl("lease grant 600");
    let lease = granted.split(' ').nth(1).expect("an ID");
    let value = r#"{"Failing":{"Addr":"10.0.0.1:80","Reason":"down"},"Checked":true,"Weight":2}"#;
    operator.etcdctl(&format!("put services/web/a {value} --lease {lease}"));
    let before = operator.value("a");

    let (is_ok, body) = post(
        &server,
        r#"{"name":"web","id":"a","drained":true,"reason":"disk"}"#,
    );
    assert!(
        is_ok && body.contains("may not read the service's prefix"),
        "{body}"
    );
    operator.run("service list", 0, "drained: disk; failing: down");
    assert!(post(&server, r#"{"name":"web","id":"a","drained":false}"#).0);
    assert_eq!(operator.value("a"), before);

    put_v2(server.socket(), "services/web/old", "value=10.0.0.2:80");
    operator.run(
        "service drain web old --force",
        1,
        "v2 API cannot be drained, and \"old\" of \"web\" is one",
    );
    operator.run("service drain web none", 1, "has no instance \"none\"");
    operator.run("service drain web", 128, "an instance ID");
    let long = format!("service drain web a --reason {}", "x".repeat(513));
    operator.run(&long, 128, "at most 512 bytes");
    for body in [
        "",
        "{}",
        r#"{"name":"web","id":"a","drained":true,"reason":"a\nb"}"#,
    ] {
        assert!(post(&server, body).1.contains(r#""code":3"#), "{body}");
    }

    operator.etcdctl(&format!("lease revoke {lease}"));
    assert_eq!(operator.etcdctl("get services/ --prefix"), "");
}
