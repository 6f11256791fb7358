//! One service does not hold back a file.

use conformance::server::{free_ports, http_get};

use super::*;

const UPSTREAMS: &str = "{% for name in services() %}{{ name }}:\
    {% for i in service(name) %} {{ i.port }}/{{ i.weight }}{% endfor %};{% endfor %}";
const NO_ZERO: &str = "echo >>checks; ! grep /0 $STAGED_FILE";

pub(super) fn register(server: &Server, name: &str, port: u16, weight: u16) {
    let value = format!(r#"{{"Addr":"127.0.0.1:{port}","Weight":{weight}}}"#);
    put(server, &format!("services/{name}/{port}"), &value);
}

#[test]
fn a_rejected_service_keeps_its_instances_less_withdrawals_also_after_a_restart() {
    let server = quorate();
    let host = Host::new(&server, UPSTREAMS);
    for (name, port) in [("db", 1), ("db", 2), ("db", 3), ("web", 1)] {
        register(&server, name, port, 1);
    }
    let mut running = host.start(&["--check", NO_ZERO]);
    host.until("dest", "db: 1/1 2/1 3/1;web: 1/1;");

    register(&server, "db", 1, 0);
    register(&server, "db", 4, 1);
    register(&server, "new", 1, 0);
    register(&server, "web", 2, 1);
    host.ctl("del services/db/2");
    host.until("dest", "db: 1/1 3/1;web: 1/1 2/1;");
    running
        .until("holding back the additions and changes of service")
        .unwrap();

    drop(running);
    host.ctl("del services/db/3");
    host.ctl("del services/web/1");
    assert_fails(
        &host.once(&["--check", NO_ZERO, "--dry-run"]),
        "service \"db\"",
    );
    assert_eq!(host.read("dest"), "db: 1/1 3/1;web: 1/1 2/1;");
    assert_fails(&host.once(&["--check", NO_ZERO]), "service \"new\"");
    assert_eq!(host.read("dest"), "db: 1/1;web: 2/1;");

    let mut running = host.start(&["--check", NO_ZERO]);
    running.until("service \\\"db\\\"").unwrap();
    register(&server, "db", 1, 2);
    host.until("dest", "db: 1/2 4/1;web: 2/1;");
}

#[test]
fn several_bad_services_among_hundreds_cost_a_bounded_number_of_checks() {
    let server = quorate();
    let host = Host::new(&server, UPSTREAMS);
    let names = Vec::from_iter((100..300).map(|number| format!("s{number}")));
    let is_bad = |name: &str| ["s117", "s200", "s299"].contains(&name);
    for name in &names {
        register(&server, name, 1, (!is_bad(name)).into());
    }
    let output = host.once(&["--check", NO_ZERO]);
    assert_eq!(
        (output.code, output.err.matches("Error:").count()),
        (1, 3),
        "{output:?}"
    );
    assert_eq!(host.read("dest").matches("1/1").count(), 197);
    assert!(
        host.read("checks").len() <= 50,
        "{}",
        host.read("checks").len()
    );
}

#[test]
fn a_service_is_empty_only_if_the_template_or_the_check_accepts_that() {
    let server = quorate();
    let source = "{% for name in ['db', 'web'] %}{{ service(name) | map(attribute='port') | list }}{% endfor %}";
    for (check, expected) in [
        ("", "[1][2]"),
        (r"! grep -F '[]' $STAGED_FILE", "[1][2]"),
        ("test -s $STAGED_FILE", "[][2]"),
    ] {
        let host = Host::new(&server, source);
        host.ctl("del --prefix services/");
        register(&server, "db", 1, 1);
        register(&server, "web", 1, 1);
        assert_eq!(host.once(&["--check", check]).code, 0);

        host.ctl("del --prefix services/");
        register(&server, "web", 2, 1);
        let output = host.once(&["--check", check]);
        assert_eq!(host.read("dest"), expected, "{output:?}");
        assert_eq!(output.code == 0, expected == "[][2]");

        host.write("source", source.replace("web", "wbe"));
        assert_fails(&host.once(&["--check", check]), "");
        assert_eq!(host.read("dest"), expected);
    }
    let host = Host::new(&server, "{{ service('wbe') }}");
    assert_fails(&host.once(&[]), "did you mean service \"web\"?");
}

#[test]
fn the_manuals_files_are_valid_for_any_instance_and_for_none() {
    let nginx = need!(SUITE, programs::peer("nginx", "bin/nginx")).path;
    let nginx = format!("{} -e stderr -p \"$PWD\"", nginx.display());
    let haproxy = need!(SUITE, programs::peer("dns-tools", "bin/haproxy")).path;
    let haproxy = haproxy.display();
    // The machine's own directories and ports stay untouched.
    let private = "http { access_log off; client_body_temp_path tmp; proxy_temp_path tmp; \
        fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;";
    for (example, check, run, status) in [
        (
            "nginx.conf.j2",
            format!("{nginx} -t -c"),
            format!("{nginx} -g 'daemon off; master_process off;' -c"),
            502,
        ),
        (
            "haproxy.cfg.j2",
            format!("{haproxy} -c -f"),
            format!("{haproxy} -db -f"),
            503,
        ),
    ] {
        let (server, [web, admin]) = (quorate(), free_ports());
        let source = fs::read_to_string(programs::repository().join("examples").join(example));
        let source = (source.expect("the example").replace("http {", private))
            .replace("/run/nginx.pid", "nginx.pid")
            .replace("listen {{ port }}", "listen 127.0.0.1:{{ port }}")
            .replace("bind :", "bind 127.0.0.1:")
            .replace(
                "8080, \"admin\": 8081",
                &format!("{web}, \"admin\": {admin}"),
            );
        let host = Host::new(&server, &source);
        let render = || {
            let output = host.once(&["--check", &format!("{check} \"$STAGED_FILE\"")]);
            assert_eq!(output.code, 0, "{output:?}");
        };
        render();

        let odd = [
            "fd00::8",
            "[fd00::8]:80",
            "10.0.0.7",
            "10.0.0.7:80",
            "localhost:80",
            r#"{"Addr":"10.0.0.8:1","Weight":0}"#,
            r#"{"Addr":"10.0.0.8:65535","Weight":65535}"#,
        ];
        for (id, value) in odd.iter().enumerate() {
            put(&server, &format!("services/admin/{id}"), value);
        }
        render();
        assert_eq!(host.read("dest").matches(" weight").count(), odd.len());

        host.ctl("del --prefix services/");
        register(&server, "web", server.socket().port(), 0);
        render();
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {run} dest")]);
        let _balancer = Process::spawn(command.current_dir(&host.dir));
        let get = |port| http_get(([127, 0, 0, 1], port).into(), "/version").map(|it| it.status);
        wait::until(LIMIT, "it serves", || get(web) == Ok(200));
        assert_eq!(get(admin), Ok(status));
    }
}
