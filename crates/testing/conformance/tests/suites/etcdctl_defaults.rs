//! `etcdctl` takes its defaults from a file. The suite `switch` has the file of the machine.

use conformance::certs::{CertSpec, Folder};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server};
use conformance::tls::World;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

const SUITE: &str = "defaults of etcdctl";
const FILE: &str = ".config/etcd/etcdctl.conf";

#[test]
fn nobody_types_the_flags_for_certificates_again() {
    let program = need!(SUITE, programs::quorate());
    let world = World::default();
    let server = Launch::new(&program).https().flags(world.closed()).start();
    let user = User::new(&program);
    // As an editor on Windows saves it.
    let mut file = format!(
        "\u{feff}ETCDCTL_ENDPOINTS='https://{}'\r\n",
        server.address()
    );
    let issued = world.authority.issue(&CertSpec::default());
    world.folder.put_pair("client", &issued);
    for flag in world.ctl_flags(Some("client")).chunks(2) {
        let (name, path) = (&flag[0][2..], &flag[1]);
        std::fs::copy(path, user.home.path(name)).expect("a copy");
        let place = if name == "key" { "../.." } else { "$HOME" };
        file += &format!(
            "export ETCDCTL_{}=\"{place}/{name}\" # remark\r\n",
            name.to_uppercase()
        );
    }
    user.save(&file);
    assert_eq!(user.run("put a 1"), Ok("OK\n".to_owned()));
    assert_eq!(user.run("set /a 2"), Ok("2\n".to_owned()));
    user.save(&format!("{file}ETCDCTL_API=2\r\n"));
    assert_eq!(user.run("get a"), Ok("2\n".to_owned()));
    assert_eq!(user.run("ETCDCTL_API=3 get a"), Ok("a\n1\n".to_owned()));
    assert!(
        user.run("ETCDCTL_CERT_FILE= ETCDCTL_KEY_FILE= get a")
            .is_err()
    );
}

#[test]
fn flags_and_variables_win() {
    let program = need!(SUITE, programs::quorate());
    let servers = [(); 2].map(|()| Server::start(&program));
    let [first, second] = servers
        .each_ref()
        .map(|server| format!("http://{}", server.address()));
    let user = User::new(&program);
    user.save(&format!("ETCDCTL_ENDPOINTS={first}\nETCDCTL_HEX=true\n"));
    user.run("put a 1").expect("a put");
    user.run(&format!("--endpoints {second} put a 2"))
        .expect("a put");
    user.run(&format!("--peers {second} set b 3"))
        .expect("a set");
    for (line, output) in [
        ("get a".to_owned(), "\\x61\n\\x31\n"),
        ("get a --hex=false".to_owned(), "a\n1\n"),
        ("ETCDCTL_HEX= get a".to_owned(), "a\n1\n"),
        (
            format!("ETCDCTL_ENDPOINTS={second} get a"),
            "\\x61\n\\x32\n",
        ),
        (
            format!("QUORATE_ETCDCTL_CONF= get a --endpoints {second}"),
            "a\n2\n",
        ),
        ("ls".to_owned(), ""),
        (format!("ETCDCTL_PEERS={second} ls"), "/b\n"),
    ] {
        assert_eq!(user.run(&line), Ok(output.to_owned()), "{line}");
    }

    for line in [
        "user add root:one",
        "user add ann:two",
        "user grant-role root root",
        "auth enable",
    ] {
        user.run(line).expect(line);
    }
    // A default for the domain would win over the flag, and root's password is wrong for ann.
    user.save("ETCDCTL_DISCOVERY_SRV=..\nETCDCTL_USER=root\nETCDCTL_PASSWORD=one\n");
    let as_given = |flags: &str| user.run(&format!("--endpoints {first} {flags} user list"));
    assert_eq!(as_given(""), Ok("ann\nroot\n".to_owned()));
    assert!(as_given("--user ann:two").is_err_and(|why| why.contains("permission denied")));
    user.save("ETCDCTL_USER=root:old\n");
    assert_eq!(as_given("--password one"), Ok("ann\nroot\n".to_owned()));
}

#[test]
fn a_mistake_in_the_file_is_named_and_no_command_runs() {
    let program = need!(SUITE, programs::quorate());
    let server = Server::start(&program);
    let user = User::new(&program);
    let put = format!("--endpoints {} put a 1", server.address());
    user.save("# Defaults\nETCDCTL_ENDPIONTS=a\n");
    let why = user.run(&put).expect_err("a misspelled variable");
    let cause = "no flag has the variable ETCDCTL_ENDPIONTS";
    let expected = format!("line 2 of {}: {cause}", user.home.text(FILE));
    assert!(why.contains(&expected), "{why}");
    for line in ["version", "put --help"] {
        user.run(line).expect(line);
    }
    user.save("");
    let for_all = std::fs::Permissions::from_mode(0o666);
    std::fs::set_permissions(user.home.path(FILE), for_all).expect("a mode");
    assert!(user.run(&put).is_err_and(|why| why.contains("chmod o-w")));
    let missing = user.run(&format!("QUORATE_ETCDCTL_CONF=/nonexistent {put}"));
    assert!(missing.is_err_and(|why| why.contains("no such file")));
    let get = format!(
        "QUORATE_ETCDCTL_CONF= --endpoints {} get a",
        server.address()
    );
    assert_eq!(user.run(&get), Ok(String::new()));
}

struct User<'a> {
    program: &'a Program,
    home: Folder,
}

impl<'a> User<'a> {
    fn new(program: &'a Program) -> Self {
        let home = Folder::default();
        std::fs::create_dir_all(home.path(".config/etcd")).expect("a folder");
        User { program, home }
    }

    fn save(&self, content: &str) {
        self.home.put(FILE, content);
    }

    /// The output of `etcdctl`, or its errors. Words in capitals at the beginning are variables.
    fn run(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new(&self.program.path);
        command
            .env_clear()
            .env("HOME", self.home.path(""))
            .arg("etcdctl");
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) if !name.starts_with('-') => command.env(name, value),
                _ => command.arg(word),
            };
        }
        let done = command.output().expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        match done.status.success() {
            true => Ok(text(done.stdout)),
            false => Err(text(done.stderr)),
        }
    }
}
