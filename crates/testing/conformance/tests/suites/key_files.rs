//! `quorate keys export`, `diff` and `import`, against Quorate and etcd.

mod bad_input;
mod damage;
mod limits;
mod other_files;
mod overwrite;
mod patches;
mod round_trip;
mod truncation;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use conformance::ctl::Ctl;
use conformance::grpc::{self, Grpc};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server};
use conformance::{need, process};
use proto::etcdserverpb as pb;
use tempfile::TempDir;

const SUITE: &str = "key_files";

/// Values by name.
type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

/// A server, and the working directory of the commands.
struct Fixture {
    quorate: Program,
    server: Server,
    dir: TempDir,
}

impl Fixture {
    fn start(program: &Program, flags: &[&str]) -> Fixture {
        Fixture {
            quorate: need!(SUITE, programs::quorate()),
            server: Launch::new(program).flags(flags.iter().copied()).start(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn quorate(flags: &[&str]) -> Fixture {
        Fixture::start(&need!(SUITE, programs::quorate()), flags)
    }

    fn both() -> [Fixture; 2] {
        [
            Fixture::quorate(&[]),
            Fixture::start(&need!(SUITE, programs::etcd_reference()), &[]),
        ]
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    /// Writes the files `000`, `001` and so on.
    fn write_many(&self, dir: &str, count: usize) {
        (0..count).for_each(|n| self.write(&format!("{dir}/{n:03}"), "v"));
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.quorate.path);
        command
            .env_clear()
            .env("QUORATE_ETCDCTL_CONF", "")
            .current_dir(&self.dir)
            .stdin(Stdio::null());
        command.arg("keys").args(line.split(' '));
        command.arg("--command-timeout=60s");
        if !line.contains("--endpoints") {
            command.args(["--endpoints", &self.server.address()]);
        }
        command
    }

    /// Asserts the exit status, and a part of the output. Returns the standard output.
    #[track_caller]
    fn expect(&self, line: &str, status: i32, part: &str) -> String {
        let output = process::run(&mut self.command(line));
        let has_part = output.out.contains(part) || output.err.contains(part);
        assert!(
            output.code == status && has_part,
            "{line}: expected {part:?} in {output:?}"
        );
        output.out
    }

    /// Runs an etcdctl command while the import waits for its answer. Returns the later output.
    fn import_with_race(&self, line: &str, meanwhile: &str) -> String {
        let mut command = self.command(line);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        output.skip_until(b'?').unwrap();

        self.ctl(meanwhile);
        child.stdin.take().unwrap().write_all(b"y\n").unwrap();
        let mut text = String::new();
        output
            .chain(child.stderr.take().unwrap())
            .read_to_string(&mut text)
            .unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(1), "{text}");
        text
    }

    #[track_caller]
    fn ctl(&self, line: &str) -> String {
        let output =
            Ctl::ours(&self.quorate, self.server.address()).run(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output.out
    }

    fn call<R: prost::Message + Default>(&self, path: &str, request: &impl prost::Message) -> R {
        grpc::block_on(async {
            let client = Grpc::connect(self.server.socket()).await.unwrap();
            client.call(path, request).await.unwrap()
        })
    }

    fn put(&self, prefix: &str, keys: &Keys) {
        let puts = Vec::from_iter(keys.iter().map(|(name, value)| {
            let put = grpc::put_request([prefix.as_bytes(), &name[..]].concat(), value.clone());
            pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put)),
            }
        }));
        for batch in puts.chunks(100) {
            let request = pb::TxnRequest {
                success: batch.to_vec(),
                ..Default::default()
            };
            let _: pb::TxnResponse = self.call(grpc::TXN, &request);
        }
    }

    /// `prefix` ends with a slash.
    fn range(&self, prefix: &str) -> pb::RangeResponse {
        let request = pb::RangeRequest {
            key: prefix.to_owned().into(),
            range_end: format!("{}0", &prefix[..prefix.len() - 1]).into(),
            ..Default::default()
        };
        self.call(grpc::RANGE, &request)
    }

    fn get(&self, prefix: &str) -> Keys {
        let pairs = self.range(prefix).kvs.into_iter();
        pairs
            .map(|pair| (pair.key[prefix.len()..].to_vec(), pair.value.to_vec()))
            .collect()
    }

    fn revision(&self) -> i64 {
        self.range("none/").header.unwrap().revision
    }
}

/// Parses `a=1 b=2`.
fn keys(text: &str) -> Keys {
    let pairs = text.split(' ').map(|pair| pair.split_once('=').unwrap());
    pairs
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

#[test]
fn edited_files_are_imported_in_one_transaction_that_spares_leases_and_unchanged_keys() {
    for fixture in Fixture::both() {
        fixture.put("/app", &keys("/a=1 /b=2 /c=3 le=neighbor"));
        let granted = fixture.ctl("lease grant 600");
        let lease = granted.split(' ').nth(1).unwrap();
        fixture.ctl(&format!("put /app/leader me --lease={lease}"));
        fixture.ctl(&format!("put /app/lock me --lease={lease}"));
        fixture.expect("export /app out", 0, "leases: /app/leader and 1 more");
        assert_eq!(fixture.expect("diff /app/ out", 0, ""), "");

        fixture.write("out/b", "two");
        fs::rename(fixture.path("out/c"), fixture.path("out/d")).unwrap();
        fixture.write("out/leader", "you");
        assert_eq!(
            fixture.expect("diff /app/ out", 1, ""),
            "--- /app/b\t(revision 4)\n+++ /app/b\t(out)\n@@ -1 +1 @@\n-2$+two$\
             --- /app/c\t(revision 4)\n+++ /dev/null\n@@ -1 +0,0 @@\n-3$\
             --- /dev/null\n+++ /app/d\t(out)\n@@ -0,0 +1 @@\n+3$"
                .replace('$', "\n\\ No newline at end of file\n")
        );
        fixture.expect(
            "import /app/ out --dry-run -y",
            1,
            "To delete: 0. To skip: 1.",
        );
        fixture.expect("import /app/ out", 1, "add --yes");
        assert_eq!(fixture.revision(), 4);

        fixture.expect("import /app/ out --prune -y", 1, "is one transaction");
        fixture.expect("import /app/ out --prune", 1, "the files: /app/leader.");
        assert_eq!(
            fixture.expect("diff /app/ out", 1, "differ, but have leases: /app/leader"),
            ""
        );
        fixture.write("out/leader", "me");
        fixture.expect("diff /app/ out", 0, "leases: /app/lock");
        fixture.expect("import /app/ out --prune", 0, "Nothing was changed");
        assert_eq!(
            fixture.get("/app/"),
            keys("a=1 b=two d=3 leader=me lock=me")
        );
        let stored = fixture.range("/app/").kvs;
        assert_eq!(
            Vec::from_iter(stored.iter().map(|pair| pair.mod_revision)),
            [2, 5, 5, 3, 4]
        );
    }
}

#[test]
fn a_concurrent_change_stops_the_import() {
    for fixture in Fixture::both() {
        fixture.put("/a/", &keys("000=old extra=old"));
        fixture.write_many("few", 3);
        for key in ["/a/000", "/a/002", "/a/extra"] {
            let before = fixture.revision();
            let output =
                fixture.import_with_race("import /a/ few --prune", &format!("put {key} theirs"));
            assert!(
                output.contains(&format!("{key} because it was modified")),
                "{output}"
            );
            assert_eq!(fixture.revision(), before + 1);
        }

        fixture.write_many("many", 300);
        let output = fixture.import_with_race("import /b/ many", "put /b/200 theirs");
        assert!(output.contains("Keys changed: 128 of 300."), "{output}");
        assert_eq!(fixture.get("/b/")[&b"200"[..]], b"theirs");
        fixture.expect("import /b/ many -y", 0, "do not fit in one transaction");
        fixture.expect("diff /b/ many", 0, "");
    }
}

#[test]
fn transactions_follow_the_limits_of_the_server() {
    for (flag, files, notice, transactions) in [
        ("--max-txn-ops=500", 300, "is one transaction", 1),
        ("--max-txn-ops=2", 8, "do not fit", 4),
    ] {
        let fixture = Fixture::quorate(&[flag]);
        fixture.write_many("in", files);
        fixture.expect("import /a/ in -y", 0, notice);
        assert_eq!(fixture.get("/a/").len(), files);

        fixture.write("in/large", vec![b'v'; 1_600_000]);
        fixture.expect("import /b/ in -y", 1, "/b/large because it is too large");
        assert_eq!(fixture.revision(), 1 + transactions);
    }
}

#[test]
fn an_export_is_one_revision_while_keys_change() {
    let fixture = Fixture::quorate(&[]);
    let rewrite = |version: u64| {
        let pairs = (0..100).map(|n| (n.to_string().into(), version.to_string().into()));
        fixture.put("/a/", &pairs.collect());
    };
    rewrite(0);

    // A hundred keys are one transaction, and three pages.
    for _ in 0..5 {
        let mut export =
            process::Process::spawn(&mut fixture.command("export /a/ a.json --overwrite"));
        (1..)
            .take_while(|_| export.status().is_none())
            .for_each(rewrite);
        assert_eq!(export.status(), Some(0), "{}", export.log());

        let file = fs::read(fixture.path("a.json")).unwrap();
        let values: BTreeMap<String, String> = serde_json::from_slice(&file).unwrap();
        assert_eq!(
            values
                .values()
                .filter(|value| **value == values["0"])
                .count(),
            100
        );
    }
}

#[test]
fn a_reader_can_preview_an_import_but_not_apply_it() {
    let fixture = Fixture::quorate(&["--bcrypt-cost=4"]);
    for line in [
        "user add root:pw",
        "user add ci:pw",
        "role add ci",
        "role grant-permission ci read /a/ --prefix",
        "role grant-permission ci write /a/000",
        "user grant-role ci ci",
        "auth enable",
    ] {
        fixture.ctl(line);
    }
    fixture.write_many("in", 2);

    fixture.expect("diff /a/ in", 2, "add --user");
    fixture.expect(
        "import /a/ in -y --user=ci:pw",
        1,
        "/a/001 because permission is denied",
    );
    fixture.expect(
        "import /a/ in --dry-run --user=ci:pw",
        0,
        "Keys to create: 2.",
    );
}

#[test]
fn a_preview_fails_for_a_value_that_exceeds_the_limit_of_the_cluster() {
    let etcd = need!(SUITE, programs::etcd_reference());
    for (limit, code, text) in [
        ("1572864", 1, "/a/large because it is too large"),
        ("1900000", 0, "Nothing was changed"),
    ] {
        let flags = ["--bcrypt-cost=4", &format!("--max-request-bytes={limit}")];
        for fixture in [Fixture::quorate(&flags), Fixture::start(&etcd, &flags)] {
            for line in [
                "user add root:pw",
                "user add ci:pw",
                "role add ci",
                "role grant-permission ci read /a/ --prefix",
                "user grant-role ci ci",
                "auth enable",
            ] {
                fixture.ctl(line);
            }
            fixture.write("in/large", vec![b'v'; 1_700_000]);
            for user in ["ci", "root"] {
                let preview = format!("import /a/ in --dry-run --user={user}:pw");
                fixture.expect(&preview, code, text);
            }
            assert_eq!(fixture.ctl("get /a/large --user=root:pw"), "");
        }
    }
}

#[test]
fn an_import_in_batches_finds_a_denied_key_before_its_first_write() {
    for fixture in Fixture::both() {
        for line in [
            "user add root:pw",
            "user grant-role root root",
            "user add ci:pw",
            "role add ci",
            "role grant-permission ci read /a/ --prefix",
            "role grant-permission ci write /a/000 /a/290",
            "user grant-role ci ci",
            "auth enable",
        ] {
            fixture.ctl(line);
        }
        fixture.write_many("in", 300);

        let import = "import /a/ in -y --user=ci:pw";
        fixture.expect(import, 1, "/a/290 because permission is denied");
        assert_eq!(fixture.ctl("get /a/ --prefix --user=ci:pw"), "");

        fixture.ctl("role grant-permission ci write /a/290 /a/300 --user=root:pw");
        fixture.expect(import, 0, "Keys changed: 300.");
    }
}
