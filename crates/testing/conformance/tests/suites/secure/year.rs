//! A year in about three minutes, in which the operator does only what `quorate status` advises.
//!
//! Lifetimes and intervals are scaled. The 14 days of the expiry warning are not, so the operator
//! ignores that finding until the reported expiry is within [`WARNING_SECONDS`].

use std::time::Instant;

use super::replacement::OwnClients;
use super::*;

const MONTH: Duration = Duration::from_secs(15);
const MEMBER_LIFETIME: &str = "45s";
const CLIENT_LIFETIME: &str = "120s";
const WARNING_SECONDS: u64 = 70;

struct Year {
    nodes: [Member; 3],
    /// The operator's machine, with the clients' files and the backups.
    desk: Member,
    /// Never restarted.
    own: OwnClients,
    /// A client that reads its files only when the operator restarts it.
    shop: Identity,
    ended: Vec<Identity>,
    /// The output of `get --prefix /year/`.
    model: String,
    /// Times on the current timeline, each with the model.
    samples: Vec<(String, String)>,
    followed: Vec<String>,
}

impl Year {
    fn begin(keygen: &Path) -> Year {
        let (mut nodes, desk) = ([1, 2, 3].map(Member::at), Member::at(4));
        ok(&mut desk.tool(keygen, "-o key.txt"));
        let settings = format!(
            "--set ETCD_BACKUP_URL={} --set ETCD_BACKUP_RECIPIENTS={} --set ETCD_BACKUP_INTERVAL=1m \
             --set ETCD_BACKUP_UPLOAD_INTERVAL=100ms --set ETCD_BCRYPT_COST=4",
            recovery::backup_url(&desk),
            ok(&mut desk.tool(keygen, "-y key.txt")).trim()
        );
        nodes[0].start(&format!(
            "init --cert-lifetime {MEMBER_LIFETIME} {settings}"
        ));
        for index in 1..3 {
            let token = nodes[0].token();
            nodes[index].start(&format!("join {token} --name m{index}"));
        }
        let dir = nodes[0].path("m");
        desk.ok(&format!(
            "cert issue shop --readwrite /shop/ --ttl {CLIENT_LIFETIME} --dir {}",
            dir.display()
        ));
        Year {
            own: OwnClients::start(&desk, &nodes, CLIENT_LIFETIME),
            shop: desk.identity("shop"),
            nodes,
            desk,
            ended: Vec::new(),
            model: String::new(),
            samples: Vec::new(),
            followed: Vec::new(),
        }
    }

    fn follow_advice(&mut self) {
        let status = status(&self.nodes[0]);
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let certificates = list(&status["members"])
            .into_iter()
            .flat_map(|member| list(&member["report"]["clientCertificates"]));
        let certificates: Vec<_> = certificates.collect();
        let mut commands = std::collections::BTreeSet::new();
        for finding in list(&status["findings"]) {
            let name = &finding["values"][0];
            let is_early = certificates
                .iter()
                .any(|row| row[0] == *name && row[1].as_u64() > Some(now() + WARNING_SECONDS));
            let command = finding["commands"][0].as_str().unwrap_or_default();
            let remedy = finding["remedy"].as_str().expect("a remedy");
            match remedy {
                "renew-client-certificate"
                    if finding["kind"] == "client-certificate-expiring" && is_early =>
                {
                    continue;
                }
                "renew-client-certificate" => {
                    commands.extend([format!("{command} --ttl {CLIENT_LIFETIME}")])
                }
                "deploy-client-certificate" if name == "shop" => {
                    self.shop = self.desk.identity("shop")
                }
                "rotate-again" | "finish-rotation" => commands.extend([command.to_owned()]),
                _ => continue,
            }
            self.followed.push(remedy.to_owned());
        }
        for command in commands {
            let line = format!(
                "{} --dir {}",
                &command["quorate ".len()..],
                self.nodes[0].path("m").display()
            );
            let answer = run(&mut self.desk.quorate(&line));
            println!("{command}: {}", answer.code);
            // The end of a rotation waits for members that have just started.
            assert!(
                answer.code == 0 || answer.err.contains("has just started"),
                "{answer:?}"
            );
        }
    }

    fn check_access(&self) {
        for node in &self.nodes {
            assert_eq!(
                self.shop.status(node.socket(), "GET /version"),
                Some(200),
                "a client is locked out"
            );
            assert!(self.ended.iter().all(|client| client.is_locked_out(node)));
        }
    }

    fn write_and_sample(&mut self, month: u8) {
        let node = &self.nodes[usize::from(month % 3)];
        node.ctl(&format!("put /year/{month:02} done"));
        self.model += &format!("/year/{month:02}\ndone\n");
        let time = ok(Command::new("date").args(["-u", "+%FT%T.%NZ"]));
        self.samples
            .push((time.trim().to_owned(), self.model.clone()));
        assert_eq!(node.ctl("get --prefix /year/"), self.model);
        wait::until(LIMIT, "a client's write", || {
            self.shop.put(node, "/shop/a").is_ok()
        });
    }

    fn revoke(&mut self, name: &str) {
        let client = self.nodes[0].identity(name);
        assert!(!client.is_locked_out(&self.nodes[0]));
        self.nodes[0].ok(&format!("cert revoke {name} --dir m"));
        wait::until(LIMIT, "the revocation", || {
            self.nodes.iter().all(|node| client.is_locked_out(node))
        });
        self.ended.push(client);
    }

    fn kill_and_restart_all(&mut self) {
        self.nodes.iter_mut().for_each(Member::kill);
        self.nodes.iter_mut().for_each(Member::respawn);
        for node in &mut self.nodes {
            node.ready();
        }
    }

    /// The new machine then leads, so it uploads the backups with the options that `join` copied.
    fn replace_machine(&mut self) {
        let [one, _, lost] = &mut self.nodes;
        let token = one.token();
        lost.kill();
        lost.delete("m");
        lost.start(&format!("join {token} --replace m2"));
        lost.set_command("join");
        let line = format!("etcdctl move-leader {}", lost.id());
        wait::until(LIMIT, "the new leader", || {
            self.nodes.iter().any(|node| {
                run(&mut node.quorate(&format!("{line} {}", node.client_flags("m/admin")))).code
                    == 0
            })
        });
    }

    fn check_samples(&mut self) {
        for (time, model) in std::mem::take(&mut self.samples) {
            let mut drill = Member::at(5);
            recovery::restore(
                &self.desk,
                &format!(
                    "-i key.txt --at {time} --data-dir {}",
                    drill.path("m/data").display()
                ),
            );
            drill.start("init --use-existing-data");
            assert_eq!(drill.ctl("get --prefix /year/"), model, "{time}");
            self.follow_advice();
        }
    }

    /// Returns to the last sample.
    fn restore(&mut self) {
        let (time, _) = self.samples.last().expect("a sample").clone();
        self.check_samples();
        let [one, others @ ..] = &mut self.nodes;
        one.kill();
        one.ok(&format!(
            "recover --at {time} --identity {} --yes --dir m",
            self.desk.path("key.txt").display()
        ));
        one.restart();
        for node in others {
            node.until_exit();
            node.start("join --set-aside");
            node.set_command("join");
        }
    }
}

#[test]
#[ignore = "takes four minutes"]
fn access_and_backups_stay_correct_for_a_year() {
    let mut year = Year::begin(&need!(SUITE, programs::peer("age", "age-keygen")).path);
    year.nodes[0].issue("former");
    for month in 1..=12 {
        println!("month {month}");
        let end = Instant::now() + MONTH;
        match month {
            1 => year.revoke("former"),
            2 | 6 | 12 => year.kill_and_restart_all(),
            3 => _ = year.nodes[0].ok("cert rotate-ca --dir m"),
            4 | 11 => year.replace_machine(),
            8 => _ = year.nodes[0].issue("careless"),
            9 => {
                year.nodes[0].ctl("del --prefix /year/");
                year.revoke("careless");
                year.restore();
            }
            _ => {}
        }
        year.write_and_sample(month);
        year.own.check(&year.nodes[0], month);
        for round in 0.. {
            if round >= 2 && Instant::now() > end {
                break;
            }
            year.follow_advice();
            year.check_access();
            std::thread::sleep(MONTH / 10);
        }
    }
    year.check_samples();
    for remedy in [
        "renew-client-certificate",
        "deploy-client-certificate",
        "rotate-again",
        "finish-rotation",
    ] {
        assert!(
            year.followed.iter().any(|followed| followed == remedy),
            "{remedy}"
        );
    }
    let left = findings(&year.nodes[0]);
    assert!(
        !left.contains("rotation") && !left.contains("backups"),
        "{left}"
    );
    year.nodes.iter_mut().for_each(Member::kill);
    for (path, bytes) in files(&year.desk.path("backups")) {
        assert!(
            bytes.is_empty() || bytes.starts_with(b"age-encryption.org/"),
            "{path:?}"
        );
    }
}
