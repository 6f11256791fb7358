//! Application hosts that join with an agents' token, and keep themselves connected.

mod access;
mod fleet_calls;
mod identity;
mod lease_ids;
mod listing;
mod lockout;
mod ownership;
mod presence;
mod problems;
mod released;
mod revocation;

use std::net::{IpAddr, SocketAddr};

use conformance::dns::{Resolved, resolve};

use super::*;

/// An agent that `join` runs in the foreground, from the directory `a`.
struct Host {
    home: Member,
    process: Process,
}

/// The group may register all services, unless flags after its name limit that.
#[track_caller]
fn agent_token(node: &Member, group: &str) -> String {
    let is_limited = group.contains("--service") || group.contains("--lookup");
    let all = if is_limited { "" } else { " --service *" };
    let token = node.ok(&format!("token create --dir m --agent {group}{all}"));
    token.trim().to_owned()
}

impl Host {
    /// The host `appNUMBER` at 127.0.0.NUMBER, once it has read the services.
    fn join(number: u8, token: &str) -> Host {
        let home = Member::at(number);
        let line = format!(
            "join {token} --dir a --name App{number} --address {}",
            home.socket().ip()
        );
        let process = Process::spawn(&mut home.quorate(&line));
        let mut host = Host { home, process };
        host.process.until("To use the agent").expect("it joins");
        host.until_status("is healthy");
        host
    }

    fn restart(&mut self, arguments: &str) {
        self.stop();
        self.process = Process::spawn(&mut self.home.quorate(&format!("join --dir a {arguments}")));
        self.process.until("To use the agent").expect("it starts");
    }

    fn stop(&mut self) {
        self.process = Process::spawn(&mut Command::new("true"));
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.home.quorate(line);
        command.env("QUORATE_ETCDCTL_CONF", self.home.path("a/agent.conf"));
        command
    }

    #[track_caller]
    fn until_status(&self, part: &str) -> String {
        wait::for_answer(LIMIT, part, || {
            let said = run(&mut self.home.quorate("status --dir a --command-timeout 10s")).out;
            said.contains(part).then_some(said)
        })
    }

    /// Sends SIGTERM, and waits for the exit.
    fn terminate(&mut self) {
        self.process.terminate();
        let status = wait::for_answer(LIMIT, "the exit", || self.process.status());
        assert_eq!(status, 0, "{}", self.process.log());
    }

    fn define(&self, service: &str, address: &str) {
        let text = format!("name: {service}\naddress: {address}:80\n");
        self.home
            .write(&format!("a/services.d/{service}.yaml"), text);
    }

    #[track_caller]
    fn until_resolved(&self, service: &str, address: &str) {
        until_resolved(self.home.socket().ip(), service, address);
    }

    fn identity(&self) -> Identity {
        Identity::load(&self.home.path("a"), ["ca.crt", "agent.pem", "agent.pem"])
    }
}

#[track_caller]
fn until_resolved(server: IpAddr, service: &str, address: &str) {
    let expected = Ok(Resolved::Addresses(vec![address.to_owned()]));
    wait::until(LIMIT, service, || {
        resolve(SocketAddr::new(server, 8600), service) == expected
    });
}

/// Waits until `host list` has this value in a field of the host. Returns the host.
#[track_caller]
fn until_listed(node: &Member, name: &str, field: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    wait::for_answer(LIMIT, &format!("{name} has {field} {value}"), || {
        let said = run(&mut node.quorate(&format!("host list {name} -w json --dir m"))).out;
        let host = serde_json::from_str::<Value>(&said).ok()?["hosts"][0].take();
        (host[field] == value).then_some(host)
    })
}

#[test]
fn one_token_connects_many_hosts_and_their_commands_use_the_agent() {
    let [one, two] = cluster("--dns");
    let token = agent_token(&two, "apps --read /config/");
    let [mut first, second] = [11, 12].map(|number| Host::join(number, &token));
    first.define("web", "10.0.0.1");
    one.ctl("put /services/db/1 10.0.0.5:5432");
    one.ctl("put /config/a b");
    for server in [&second.home, &one, &two] {
        until_resolved(server.socket().ip(), "web", "10.0.0.1");
        until_resolved(server.socket().ip(), "db", "10.0.0.5");
    }
    assert_eq!(one.member_count(), 2);
    assert_eq!(one.list("cert").len(), 0);
    assert_has(&one.ok("token list --dir m"), "enrolls agents into apps");

    assert_has(&ok(&mut second.command("service list")), "10.0.0.1:80");
    let denied = run(&mut second.command("service drain web 10.0.0.1:80"));
    assert_has(&denied.err, "permission denied");
    ok(&mut first.command("service drain web 10.0.0.1:80"));
    ok(&mut second.command("keys export /config/ exported"));
    assert_eq!(read(second.home.path("exported/a")), "b");
    let said = ok(&mut first.command("status --command-timeout 30s"));
    assert_has(&said, "app11, in the group apps");
    assert_has(&said, "1 registered, 0 pending");

    // A repetition enrolls nothing, so it outlives its token.
    one.ok(&format!("token revoke {token} --dir m"));
    let certificate = read(first.home.path("a/agent.pem"));
    for arguments in [&*token, ""] {
        first.restart(arguments);
        first.until_resolved("db", "10.0.0.5");
    }
    assert_eq!(read(first.home.path("a/agent.pem")), certificate);
    one.fails(
        &format!("join {token} --dir late --address 127.0.0.13"),
        "it was revoked",
    );

    first.stop();
    let answer = run(&mut first.command("status"));
    assert_eq!(answer.code, 2, "{answer:?}");
    assert_has(&answer.out, "start it: quorate join --dir");
    assert!(!answer.out.contains("etcd"), "{}", answer.out);
}

#[test]
fn a_mistake_is_named_before_anything_changes() {
    let [one] = cluster("");
    let token = agent_token(&one, "apps");
    let _taken = std::net::UdpSocket::bind("127.0.0.14:8600").expect("a port");
    for (line, cause) in [
        ("token create --agent= --dir m", "--agent: invalid name"),
        ("token create --agent a --dir m", "needs --service"),
        ("token create --service web --dir m", "need --agent"),
        (
            "token create --agent a --service= --dir m",
            "invalid service name",
        ),
        ("token create --agent a --read= --dir m", "needs a prefix"),
        (
            "token create --agent apps --service web --dir m",
            "would not limit",
        ),
        ("join TOKEN --dir a --read-replica", "is for members"),
        (
            "join TOKEN --dir a --set dns-port=53",
            "not an option of an agent",
        ),
        ("join TOKEN --dir a --set listen-dns=nowhere", "listen-dns"),
        ("join TOKEN --dir a --name a/b", "--name: invalid name"),
        (
            "join TOKEN --dir a --address 127.0.0.14",
            "--set listen-dns=",
        ),
        ("join TOKEN --dir m", "belongs to a member"),
        ("cert revoke app11 --dir m", "--host NAME"),
    ] {
        one.fails(&line.replace("TOKEN", &token), cause);
    }
    assert_eq!(files(&one.path("a")).len(), 0);
    assert_eq!(one.ctl("user list"), "agent/apps\nroot\n");
}

#[test]
fn members_publish_no_service_unless_they_were_told_to() {
    let [one] = cluster("--set ETCD_LISTEN_DNS=127.0.0.1:8600");
    let host = Host::join(11, &agent_token(&one, "apps"));
    host.define("web", "10.0.0.1");
    host.until_resolved("web", "10.0.0.1");
    wait::until(LIMIT, "the refusal", || {
        one.log().contains("--services-publish")
    });
    let resolved = resolve((one.socket().ip(), 8600).into(), "web");
    assert_eq!(resolved, Ok(Resolved::ServFail));
}

#[test]
fn a_limited_group_registers_and_reads_only_its_services_and_the_agent_says_so() {
    let [one] = cluster("--set ETCD_SERVICES_PREFIX=/registry");
    for name in ["db", "secret"] {
        one.ctl(&format!("put registry/{name}/1 10.0.0.5:1"));
    }
    agent_token(&one, "web --service web --lookup db --read /config/web");
    let role = one.ctl("role get agent/web");
    let (read, written) = role.split_once("KV Write:").expect(&role);
    assert_has(read, "(prefix /config/web/)");
    assert_has(written, "(prefix /registry/web/)");
    assert!(!written.contains("(prefix registry/"), "{role}");
    // A later token does not widen the role.
    let mut host = Host::join(11, one.ok("token create --dir m --agent web").trim());
    host.define("web", "10.0.0.1");
    host.define("db", "10.0.0.6");
    host.until_resolved("web", "10.0.0.1");
    let said = host.until_status("1 registered, 1 pending");
    assert_has(&said, "may not read all of /registry/, registry/");
    host.process.until("cannot read all keys").expect("it runs");

    let listed = ok(&mut host.command("service list"));
    assert_has(&listed, "10.0.0.5:1");
    assert!(
        !listed.contains("secret") && !listed.contains("10.0.0.6"),
        "{listed}"
    );
}

#[test]
fn an_agent_follows_renewals_a_rotation_and_the_replacement_of_every_member() {
    let [mut one] = cluster("--cert-lifetime 20s");
    let token = agent_token(&one, "apps");
    let [host, stuck] = [11, 12].map(|number| Host::join(number, &token));
    host.define("web", "10.0.0.1");
    let mut watcher = Process::spawn(&mut host.command("service list --watch"));
    watcher.until("10.0.0.1:80").expect("it watches");
    let (began, first) = (now(), host.identity());

    let mut two = Member::at(2);
    two.join(&one);
    host.until_status(&two.client_url());
    stuck.until_status(&two.client_url());
    one.ok("leave --dir m");
    assert_eq!(one.until_exit(), 0);
    two.ctl("put services/db/1 10.0.0.5:1");
    host.until_resolved("db", "10.0.0.5");
    watcher.until("10.0.0.5:1").expect("it follows");
    let gateway = (host.home.socket().ip(), 23790).into();
    wait::until(LIMIT, "the gateway", || {
        // The member's certificate does not cover this address, which only the member can reveal.
        let outcome = host.identity().http(gateway, "GET /version", "", "");
        outcome.is_err_and(|why| why.to_string().contains("not valid for name"))
    });

    // This agent can read its CAs, but not replace them.
    let ca = stuck.home.path("a/ca.crt");
    ok(Command::new("mount").arg("--bind").args([&ca, &ca]));
    two.ok("cert rotate-ca --dir m");
    wait::until(LIMIT, "the agent that holds the rotation up", || {
        let answer = run(&mut two.quorate("cert rotate-ca --finish --dir m"));
        assert_ne!(answer.code, 0);
        answer.err.contains("old CA: apps/app12 (alive).")
    });
    ok(Command::new("umount").arg(&ca));
    finish_rotation(&two);

    wait::until(LIMIT, "the first expiry", || now() > began + 20);
    assert!(first.is_locked_out(&two));
    host.define("cache", "10.0.0.2");
    stuck.until_resolved("cache", "10.0.0.2");
    stuck.until_resolved("web", "10.0.0.1");
    watcher.until("10.0.0.2:80").expect("it follows");
    wait::until(LIMIT, "the end of the trust in the old CA", || {
        read(host.home.path("a/ca.crt")).matches("BEGIN").count() == 1
    });
}

#[test]
fn a_revoked_host_loses_its_connections_and_returns_only_with_a_later_token() {
    let [one, two] = cluster("");
    let token = agent_token(&one, "apps");
    let [mut lost, other] = [11, 12].map(|number| Host::join(number, &token));
    lost.define("web", "10.0.0.1");
    other.until_resolved("web", "10.0.0.1");
    let stolen = lost.identity();

    one.ok("cert revoke --host APP11 --keep-token --dir m");
    assert_has(&lost.until_status("was revoked"), "is unavailable");
    wait::until(LIMIT, "the withdrawal", || {
        resolve((other.home.socket().ip(), 8600).into(), "web")
            == Ok(Resolved::Addresses(Vec::new()))
    });
    other.until_status("is healthy");
    let again = format!("join {token} --dir b --name app11 --address 127.0.0.13");
    lost.home.fails(&again, "was revoked");

    lost.restart(&agent_token(&two, "apps"));
    other.until_resolved("web", "10.0.0.1");
    assert!(stolen.is_locked_out(&one) && stolen.is_locked_out(&two));

    two.ok("cert revoke --group apps --dir m");
    for host in [&lost, &other] {
        host.until_status("was revoked");
    }
    let another = format!("join {token} --dir b --name new --address 127.0.0.13");
    lost.home.fails(&another, "was revoked");
}
