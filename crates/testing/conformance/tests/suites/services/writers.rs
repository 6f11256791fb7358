//! Writers of instances: registrars with the same id, frameworks, and Consul's service definitions.

use serde_json::Value;

use super::*;

/// Each instance as `NAME ID ADDRESS HEALTH`.
fn rows(json: &str) -> Vec<String> {
    let listing: Value = serde_json::from_str(json).unwrap_or_default();
    let mut rows = Vec::new();
    for service in listing["services"].as_array().into_iter().flatten() {
        for one in service["instances"].as_array().expect("a list") {
            let cells = [
                &service["name"],
                &one["id"],
                &one["address"],
                &one["health"],
            ];
            rows.push(cells.map(|cell| cell.as_str().expect("a string")).join(" "));
        }
    }
    rows
}

fn get(catalog: u16, path: &str) -> String {
    http_get(local(catalog), path).expect("a response").body
}

#[track_caller]
fn until_listed(catalog: u16, expected: &[&str]) {
    until(&format!("{expected:?} are listed"), || {
        rows(&get(catalog, "/services")) == expected
    });
}

#[test]
fn instances_with_the_same_id_are_all_kept() {
    let quorate = need!("services", programs::quorate());
    let (server, _, catalog) = member(&quorate, "");
    let at = server.address();
    let register = |rest: &str| {
        Process::start(
            &quorate,
            &format!("service register pg --id main --endpoints {at} {rest}"),
        )
    };
    let failing = format!("--check http://{at}/missing");
    let healthy = register("10.0.0.1:5432 --ttl 300");
    until_listed(catalog, &["pg main 10.0.0.1:5432 passing"]);
    let second = register(&format!("10.0.0.2:5432 --ttl 5 {failing}"));
    let moved = "pg main@10.0.0.2:5432 10.0.0.2:5432 failing";
    until_listed(catalog, &["pg main 10.0.0.1:5432 passing", moved]);
    until("the log names the other one", || {
        second.log().contains("10.0.0.1:5432")
    });

    // After a crash, an instance takes its key from its old lease.
    drop(healthy);
    let mut restarted = register(&format!("10.0.0.1:5432 --ttl 300 {failing}"));
    until_listed(catalog, &["pg main 10.0.0.1:5432 failing", moved]);
    restarted.stop();
    until_listed(catalog, &["pg main 10.0.0.2:5432 failing"]);

    // Hosts that share a virtual IP address also have the same address.
    let _twin = register("10.0.0.2:5432 --ttl 300");
    until_listed(catalog, &["pg main 10.0.0.2:5432 passing", moved]);
}

#[test]
fn narrow_permissions_suffice_to_register_and_a_visible_rival_is_not_replaced() {
    let quorate = need!("services", programs::quorate());
    let (server, _, catalog) = member(&quorate, "--bcrypt-cost 4 --services-user root:root");
    let at = server.address();
    for line in [
        "role add app",
        "role grant-permission app write services/web/1",
        "role grant-permission app readwrite services/web/2",
        "user add root:root",
        "user add app:app",
        "user grant-role app app",
        "auth enable",
    ] {
        ctl(&quorate, &at, line);
    }
    let line =
        |rest| format!("service register web --user app:app --ttl 300 --endpoints {at} {rest}");
    let _both = ["--id 1 10.0.0.1:80", "--id 2 10.0.0.2:80"]
        .map(|rest| Process::start(&quorate, &line(rest)));
    let both = ["web 1 10.0.0.1:80 passing", "web 2 10.0.0.2:80 passing"];
    until_listed(catalog, &both);
    let rival = Process::start(&quorate, &line("--id 2 10.0.0.3:80"));
    until("it is refused, and names the other one", || {
        rival.log().contains("permission denied") && rival.log().contains("10.0.0.2:80")
    });
    until_listed(catalog, &both);
}

#[test]
fn the_keys_of_all_frameworks_are_listed_from_several_prefixes() {
    let quorate = need!("services", programs::quorate());
    let flag = "--services-prefix services,kitex/registry-etcd,/micro/registry/,user.rpc";
    let (server, _, catalog) = member(&quorate, flag);
    let at = server.address();
    let schemas = [r#"{"name":"Greeter.Hello","request":null}"#; 1_000].join(",");
    let micro = format!(r#"{{"endpoints":[{schemas}],"nodes":[{{"address":"10.0.0.2:80"}}]}}"#);
    for (key, value) in [
        ("services/Billing/1", r#"{"ip":"10.0.0.1","port":80}"#),
        ("/micro/registry/go.micro.greeter/a", &micro),
        (
            "kitex/registry-etcd/my.shop.cart/1",
            r#"{"network":"tcp","address":"10.0.0.3:80","weight":10,"tags":null}"#,
        ),
        ("user.rpc/7587", "10.0.0.4:80"),
        ("other.rpc/7587", "10.0.0.9:80"),
    ] {
        ctl(&quorate, &at, &format!("put {key} {value}"));
    }
    put_v2(
        server.socket(),
        "micro/registry/v2:a/1",
        "value=10.0.0.5:80",
    );
    put_v2(server.socket(), "services/v2:b/1", "value=10.0.0.6:80");
    let all = [
        "billing 1 10.0.0.1:80 passing",
        "go.micro.greeter a 10.0.0.2:80 passing",
        "my.shop.cart 1 10.0.0.3:80 passing",
        "user.rpc 7587 10.0.0.4:80 passing",
        "v2:a 1 10.0.0.5:80 passing",
        "v2:b 1 10.0.0.6:80 passing",
    ];
    until_listed(catalog, &all);
    let repeated = flag.replace(',', " --services-prefix ");
    let line = format!("service list -w json --endpoints {at} {repeated}");
    assert_eq!(rows(&output(&quorate, &line)), all);
    let header = "X-Quorate-Console: 1\r\n";
    let console = http_with(server.socket(), "GET", "/console/api/services", header, "");
    assert_eq!(rows(&console.expect("a response").body), all);
    assert!(get(catalog, "/v1/catalog/services").contains(r#""Billing":[]"#));
    assert!(get(catalog, "/v1/health/service/billing").contains(r#""Service":"Billing""#));
    assert!(get(catalog, "/v1/health/service/v2%3Aa").contains("10.0.0.5"));

    // Reading one v2 directory again leaves the keys of the others alone.
    http_with(
        server.socket(),
        "DELETE",
        "/v2/keys/services?recursive=true",
        "",
        "",
    )
    .expect("a response");
    until_listed(catalog, &all[..5]);
}

#[test]
fn an_agent_registers_consul_definitions_and_names_unsupported_fields() {
    let quorate = need!("services", programs::quorate());
    let (server, _, catalog) = member(&quorate, "");
    let (at, folder) = (server.address(), tempfile::tempdir().expect("a directory"));
    let write =
        |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("written");
    let web = r#"{"service": {"name": "web", "id": "1", "port": 80, "token": "secret",
        "meta": {"a": "\ud83d\ude80"}, "check": {"tcp": "MEMBER", "interval": "1s"}}}"#;
    write("web.json", &web.replace("MEMBER", &at));
    write(
        "script.json",
        r#"{"service": {"name": "db", "port": 1, "check": {"args": ["true"]}}}"#,
    );
    write(
        "own.yaml",
        "{name: own, id: 1, ttl: 300, address: '10.0.0.1:80'}",
    );
    let path = folder.path().display();
    let ports = "--listen-dns= --listen-catalog= --listen-gateway=";
    let line = format!(
        "agent --endpoints {at} --services-dir {path} --data-dir {path}/data --advertise-address 10.0.0.7 {ports}"
    );
    let agent = Process::start(&quorate, &line);
    until_listed(
        catalog,
        &["own 1 10.0.0.1:80 passing", "web 1 10.0.0.7:80 passing"],
    );
    let (listing, log) = (get(catalog, "/services"), agent.log());
    assert!(listing.contains('\u{1f680}'), "{listing}");
    assert_eq!(listing.matches(r#""checked":true"#).count(), 1);
    assert!(log.contains("service.token") && log.contains("service.check.args"));
    assert!(!log.contains("secret"));

    // An edited address is not a second instance with the same id.
    write(
        "own.yaml",
        "{name: own, id: 1, ttl: 300, address: '10.0.0.2:80'}",
    );
    until_listed(
        catalog,
        &["own 1 10.0.0.2:80 passing", "web 1 10.0.0.7:80 passing"],
    );
}
