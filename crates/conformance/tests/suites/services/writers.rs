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
