//! Runs `docs/start/quickstart.md` on machines that have only the binary. The Chinese page must have the
//! same commands and output.

use super::SUITE;
use super::shell::{Step, in_both_languages};
use crate::machine::{ADDRESSES, Machine};
use conformance::{need, programs};

/// The token that the machine's last step has printed.
fn printed_token(machine: &Machine) -> String {
    let output = machine.insist("cat /output");
    let mut words = output.split_whitespace();
    let token = words.find(|word| word.starts_with("quorate1"));
    token.expect(&output).to_owned()
}

#[test]
fn both_pages_lead_from_the_binary_to_a_lookup_on_an_application_host() {
    let steps = in_both_languages("docs/start/quickstart")
        .into_iter()
        .flatten();
    let steps: [Step; 11] = Vec::from_iter(steps).try_into().expect("the whole page");
    let [
        init,
        join,
        create,
        enroll,
        register,
        look_up,
        status,
        list,
        reboot,
        list_again,
        revoke,
    ] = steps;
    need!(SUITE, programs::peer("dns-tools", "bin/dig"));
    let [one, two, app] = need!(SUITE, Machine::with_binary(None));
    app.bring_peer("dns-tools");
    app.insist("ln -sf /opt/dns-tools/bin/dig /usr/bin/dig");
    for address in &ADDRESSES[..2] {
        app.insist(&format!(
            "ip rule add to {address} ipproto tcp dport 2380 prohibit"
        ));
    }

    init.run(&one);
    join.with("TOKEN", &printed_token(&one)).run(&two);
    create.run(&two);
    let token = printed_token(&two);
    let enroll = enroll.with("TOKEN", &token);
    app.start_enabled();
    enroll.run(&app);
    register.run(&app);
    look_up.poll(&app);
    status.poll(&app);
    list.poll(&two);
    reboot.run(&app);
    app.until_down();
    list_again.run(&two);
    app.start_enabled();
    look_up.poll(&app);

    // A configuration tool repeats the command, which must not restart the agent.
    let process = || app.insist("systemctl show -p MainPID quorate-agent");
    let before = process();
    enroll.run(&app);
    assert_eq!(process(), before);
    app.insist("systemctl is-enabled quorate-agent");
    assert!(app.refuse("quorate init").contains("application host"));
    app.refuse("systemctl is-enabled etcd || systemctl is-active etcd");
    assert_eq!(app.insist("find /var/lib/quorate-agent/ ! -user etcd"), "");
    let stranger = "setpriv --reuid 65534 --regid 65534 --clear-groups";
    let refusal = app.refuse(&format!("{stranger} quorate service list"));
    assert!(refusal.contains("use sudo"), "{refusal}");

    // Templates share the agent's connection, and a later token extends its permissions.
    one.insist("etcdctl put /config/a b && quorate token create --agent apps --read /config/");
    let source = br#"{{ key("/config/a") }} {{ service("web")[0].port }}"#;
    app.write("/etc/etcd/templates.d/a.j2", source);
    app.write(
        "/etc/etcd/templates.d/a.yaml",
        b"source: a.j2\ndest: /srv/a\n",
    );
    app.insist(
        "systemctl start quorate-template && echo TEMPLATE_OPTIONS=--debug >>/etc/etcd/agent.conf",
    );
    app.wait_for("grep -x 'b 8080' /srv/a");

    // A member can run an agent, and its commands still reach the member as root.
    one.quorate(&format!("join {token} --name first"));
    one.wait_for("curl -fs 127.0.0.1:8500/services/web | grep 8080");
    assert!(one.quorate("token list").contains("enrolls agents"));

    app.insist("systemctl stop quorate-agent");
    let said = app.insist("quorate status --command-timeout 30s; test $? = 2");
    assert!(
        said.contains("systemctl enable --now quorate-agent"),
        "{said}"
    );
    assert!(!said.contains("etcd"), "{said}");
    app.quorate("join");

    let name = app.insist("quorate status -w json | grep -o '\"name\":\"[^\"]*' | cut -c9-");
    let refusal = one.refuse(
        &revoke
            .with("NAME", name.trim())
            .commands
            .replace("--revoke-token", ""),
    );
    assert!(refusal.contains("also serves 1 other host"), "{refusal}");
    revoke.with("NAME", name.trim()).run(&one);
    app.wait_for("{ quorate status || true; } | grep 'was revoked'");
    assert!(
        app.refuse(&format!("quorate join {token}"))
            .contains("was revoked")
    );
    let token = two.insist("quorate token create --agent apps");
    app.quorate(&format!("join {}", token.trim()));
    app.insist("grep TEMPLATE_OPTIONS /etc/etcd/agent.conf");
    look_up.poll(&app);
}
