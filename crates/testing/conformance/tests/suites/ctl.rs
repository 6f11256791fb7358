//! Our `etcdctl` answers the same command lines as etcd's, with the same output, errors and exit
//! codes.
//!
//! For the v3 API the answers of etcd 3.7.1, the tool and the server, are recorded in
//! `etcdctl-3.7.txt`; our tool must get them from our server. To record them again, after a change
//! of the command lines, name a folder with `etcd` and `etcdctl` of that release:
//! `QUORATE_RECORD=FOLDER scripts/test.sh recorded`.
//!
//! For the v2 API both tools run, each on a new server of etcd 3.4. And etcd's tools of 3.4 and 3.5
//! run on that server and on ours.

mod connections;
mod headers;
mod scripts;

use conformance::ctl::scenarios::{
    AUTH, Difference, SCENARIOS, Step, in_our_words, play, show, without,
};
use conformance::ctl::{CommandOutput, Ctl};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, http};
use prost::Message;
use proto::etcdserverpb::RangeResponse;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Lines of the recorded answers that may differ.
const DIFFERENCES: &[Difference] = &[
    (
        "",
        "Usage:",
        "a mistake is answered with one line, not with all flags",
    ),
    ("", "Flags:", "the same"),
    ("", "  ", "the same"),
    ("", "--help' for usage.", "the same"),
    (
        "alarm nonsense",
        "",
        "an unknown command of a group is an error",
    ),
    ("endpoint status", "", "version, sizes and raft indexes"),
];

const V2: &[(&str, &[Step])] = &[("keys", KEYS), ("access", ACCESS), ("members", MEMBERS)];

/// Command lines of the v3 API beside those that all clients share.
const MORE: &[(&str, &[Step])] = &[
    ("formats", FORMATS),
    ("more_members", MORE_MEMBERS),
    ("auth", AUTH),
    ("auth_status", AUTH_STATUS),
    ("downgrade", DOWNGRADE),
];

const DOWNGRADE: &[Step] = &[
    Step("downgrade validate", ""),
    Step("downgrade validate 3.6 x", ""),
    Step("downgrade enable ~", ""),
    Step("downgrade validate 3", ""),
    Step("downgrade validate 3.7", ""),
    Step("downgrade validate 3.6", ""),
    Step("downgrade enable 3.6 -w json", ""),
    Step("downgrade enable 3.6", ""),
    Step("downgrade cancel", ""),
    Step("downgrade cancel -w table", ""),
];

/// `auth status` is newer than the clients of the other suites.
const AUTH_STATUS: &[Step] = &[
    Step("auth status", ""),
    Step("auth status -w json", ""),
    Step("auth status -w fields", ""),
    Step("user add root:secret", ""),
    Step("auth enable", ""),
    Step("auth status", ""),
    Step("auth status -w json", ""),
    Step("endpoint health", ""),
    Step("endpoint health --user=root:secret", ""),
    Step("endpoint hashkv", ""),
    Step("snapshot save /none/file", ""),
    Step("move-leader 1234", ""),
    Step("watch a", ""),
];

const FORMATS: &[Step] = &[
    Step("version", ""),
    Step("put a 1", ""),
    Step("put a 2 -w table", ""),
    Step("put a 2 -w nonsense", ""),
    Step("--write-out=json put a 3", ""),
    Step("put <html>&\u{7f}\u{a0}\u{2028} v\u{1}", ""),
    Step("get --prefix ~ -w fields", ""),
    Step("get --prefix ~ -w json --hex", ""),
    Step("get --prefix ~ -w fields --hex", ""),
    Step("get --prefix ~ --hex --print-value-only", ""),
    Step("get a --prefix=false --limit 1", ""),
    Step("get a --from-key --prefix", ""),
    Step("get a b --prefix", ""),
    Step("get a --keys-only --count-only", ""),
    Step("get a --consistency=x", ""),
    Step("--consistency s get a", ""),
    Step("--rev=2 -w json --limit 1 get a", ""),
    Step("get a --print-value-only -w json", ""),
    Step("get a --min-mod-rev 3 --max-mod-rev 9", ""),
    Step("get a --min-create-rev 9 --max-create-rev 3", ""),
    Step("del a --range -w table", ""),
    Step("del a b --range", ""),
    Step("del a b --prefix", ""),
    Step(
        "txn -i",
        "c(\"x\") = \"0\"\n\nput x \"a b\"\nput y 'c d' --prev-kv\n\n\n",
    ),
    Step("txn", "ver(\"x\") != \"7\"\n\nget x -w json\n\n\n"),
    Step(
        "txn",
        "val(\"x\") = \"a b\"\n\nget x y --keys-only\ndel z --prefix --prev-kv\n\n\n",
    ),
    Step("txn", "mod(\"x\") = \"a\"\n\n\n\n"),
    Step("txn", "size(\"x\") = \"1\"\n\n\n\n"),
    Step("txn", "\nget\n\n\n"),
    Step("txn", "\nfrob x\n\n\n"),
    Step("txn", "\n"),
    Step("txn x", ""),
    Step("lease grant 60 -w fields --hex", ""),
    Step("lease timetolive 1234 -w json", ""),
    Step("lease keep-alive 1234", ""),
    Step("lease grant", ""),
    Step("lease revoke", ""),
    Step("watch", ""),
    Step("watch a b --prefix", ""),
    Step("--cert=~ get a", ""),
    Step("--cert=x get a", ""),
    Step("--cacert=/none get a", ""),
    Step("--dial-timeout=1 get a", ""),
    Step("--user=root:x get a", ""),
    Step("snapshot save", ""),
    Step("snapshot save /none/file", ""),
    Step("move-leader", ""),
    Step("move-leader zz", ""),
    Step("move-leader 1234", ""),
    Step("alarm list x", ""),
];

const MORE_MEMBERS: &[Step] = &[
    Step("member list --hex -w json", ""),
    Step("member list --hex -w fields", ""),
    Step("member list --consistency=s", ""),
    Step("member add", ""),
    Step("member add x", ""),
    Step("member add x http://127.0.0.1:1", ""),
    Step("member add x --peer-urls=nonsense", ""),
    Step("member promote 12", ""),
    Step("member remove", ""),
    Step("member remove zz", ""),
    Step("member remove 12 -w json", ""),
    Step("member update 12", ""),
    Step("member update 12 --peer-urls=http://127.0.0.1:1", ""),
    Step("endpoint status --cluster -w json", ""),
    Step("endpoint health --cluster", ""),
    Step("endpoint hashkv --cluster", ""),
    Step("endpoint health -w fields", ""),
    Step("endpoint health -w protobuf", ""),
];

const KEYS: &[Step] = &[
    Step("ls", ""),
    Step("get a", ""),
    Step("-o json get a", ""),
    Step("set a 1", ""),
    Step("set a", "from standard~input"),
    Step("set a", ""),
    Step("set", ""),
    Step("get a", ""),
    Step("get a --quorum", ""),
    Step("-o json get a", ""),
    Step("-o extended get a", ""),
    Step("-o nonsense get a", ""),
    Step("-o json set a 2", ""),
    Step("-o extended set a 3", ""),
    Step("set a 4 --ttl 100", ""),
    Step("set a 5 --swap-with-value 4", ""),
    Step("set a 6 --swap-with-value 4", ""),
    Step("set minus -5", ""),
    Step("update minus -6", ""),
    Step("rm minus", ""),
    Step("set a 6 --swap-with-index 1", ""),
    Step("mk a 1", ""),
    Step("mk b 1", ""),
    Step("-o json mk c <&>", ""),
    Step("mk --in-order queue first", ""),
    Step("mk queue second --in-order", ""),
    Step("update b 2", ""),
    Step("update none 2", ""),
    Step("mkdir d", ""),
    Step("mkdir d", ""),
    Step("setdir d", ""),
    Step("-o json mkdir d/e/f", ""),
    Step("updatedir d", ""),
    Step("updatedir none", ""),
    Step("set /d/k~with~blanks v~with~blanks", ""),
    Step("set d/\u{fc}ml\u{e4}ut \u{2713}", ""),
    Step("get d", ""),
    Step("set d 1", ""),
    Step("ls --sort", ""),
    Step("ls --sort -p", ""),
    Step("ls --sort --recursive -p", ""),
    Step("ls d --sort", ""),
    Step("ls a", ""),
    Step("ls none", ""),
    Step("-o json ls --sort --recursive d", ""),
    Step("-o extended ls d", ""),
    Step("rm d", ""),
    Step("rmdir d", ""),
    Step("rm --dir d", ""),
    Step("rm b --with-value 1", ""),
    Step("rm b --with-value 2", ""),
    Step("-o json rm c", ""),
    Step("-o extended rm a", ""),
    Step("rm --recursive d", ""),
    Step("rm none", ""),
    Step("rm", ""),
    Step("rmdir queue", ""),
    Step("watch queue --after-index 4 --recursive", ""),
    Step("-o json watch --after-index 4 -r queue", ""),
    Step("watch", ""),
    Step("--no-sync ls", ""),
    Step("ls --sort", ""),
];

const ACCESS: &[Step] = &[
    Step("role list", ""),
    Step("role add r", ""),
    Step("role add r", ""),
    Step("role grant r", ""),
    Step("role grant r --path /a", ""),
    Step("role grant r --path a --read", ""),
    Step("role grant r --path /a/* --read", ""),
    Step("role grant r --path /a/* --read", ""),
    Step("role grant r --path /b --readwrite", ""),
    Step("role get r", ""),
    Step("role revoke r --path /b --write", ""),
    Step("role get r", ""),
    Step("role get none", ""),
    Step("role get", ""),
    Step("role list x", ""),
    Step("user list", ""),
    Step("user add root:secret", ""),
    Step("user add u:p", ""),
    Step("user add u:p", ""),
    Step("user get u", ""),
    Step("user grant u", ""),
    Step("user grant u --roles r", ""),
    Step("user get u", ""),
    Step("user get none", ""),
    Step("user", ""),
    Step("user list", ""),
    Step("auth enable", ""),
    Step("set a 1", ""),
    Step("-u root:secret set a 1", ""),
    Step("-u u:p set a 1", ""),
    Step("--username root:secret user revoke u --roles r", ""),
    Step("--username root:secret user get u", ""),
    Step("--username root:secret user remove u", ""),
    Step("--username root:wrong user list", ""),
    Step("--username root:secret role remove r", ""),
    Step("--username root:secret auth disable", ""),
    Step("auth disable x", ""),
];

const MEMBERS: &[Step] = &[
    Step("member list", ""),
    Step("member list x", ""),
    Step("cluster-health", ""),
    Step("member add x", ""),
    Step("member add x nonsense", ""),
    Step("member add x http://127.0.0.1:1", ""),
    Step("member remove 12", ""),
    Step("member remove default", ""),
    Step("member remove", ""),
    Step("member update 12 http://127.0.0.1:1", ""),
    Step("member update", ""),
];

/// Lines of the v2 tool that may differ.
const V2_DIFFERENCES: &[Difference] = &[
    (
        "member add x http",
        "ETCD_INITIAL_CLUSTER=",
        "in the order of the ids, which are random",
    ),
    ("user", "", "the form of the help"),
    (
        "member remove default",
        "For more details",
        "the page that it names is gone",
    ),
];

#[test]
fn commands_of_the_v3_api_give_the_recorded_answers_of_etcd() {
    let suite = "our etcdctl";
    if let Some(folder) = std::env::var_os("QUORATE_RECORD") {
        let program = |name: &str| Program {
            name: name.into(),
            path: Path::new(&folder).join(name),
        };
        let (etcd, etcdctl) = (program("etcd"), program("etcdctl"));
        let recorded = transcript(&etcd, |address| Ctl::new(&etcdctl, address));
        std::fs::write(recording(), recorded.join("\n")).expect("written");
        return;
    }
    let quorate = need!(suite, programs::quorate());
    let ours = transcript(&quorate, |address| Ctl::ours(&quorate, address));
    let recorded = std::fs::read_to_string(recording()).expect("a recording");
    let recorded = in_our_words(&recorded);
    let recorded: Vec<&str> = recorded.split("\n\n").map(str::trim).collect();
    assert_eq!(
        ours.len(),
        recorded.len(),
        "the command lines have changed: record the answers again"
    );
    let pairs = ours.iter().map(|answer| answer.trim()).zip(recorded);
    let wrong: Vec<String> = pairs
        .filter(|(ours, recorded)| ours != recorded)
        .map(|(ours, recorded)| format!("etcd's:\n{recorded}\nours:\n{ours}\n"))
        .collect();
    let count = wrong.len();
    assert!(
        wrong.is_empty(),
        "{count} answers differ:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn protobuf_output_is_the_message_itself() {
    let suite = "our etcdctl with -w protobuf";
    let quorate = need!(suite, programs::quorate());
    let server = Server::start(&quorate);
    let ctl = Ctl::ours(&quorate, server.address());
    assert_eq!(ctl.run(&["put", "a", "1"]).code, 0);
    let raw = std::process::Command::new(&quorate.path)
        .args(["etcdctl", "--endpoints", &server.address()])
        .args(["get", "a", "-w", "protobuf"])
        .output()
        .expect("it runs");
    let message = RangeResponse::decode(raw.stdout.as_slice()).expect("a message");
    assert_eq!((&message.kvs[0].value[..], message.count), (&b"1"[..], 1));
}

#[test]
fn a_watch_goes_on_when_its_server_is_started_again() {
    let suite = "our etcdctl watch";
    let quorate = need!(suite, programs::quorate());
    let mut server = Server::start(&quorate);
    let ctl = Ctl::ours(&quorate, server.address());
    for line in [
        ["put", "a", "1"].as_slice(),
        &["del", "a"],
        &["put", "a", "2"],
    ] {
        assert_eq!(ctl.run(line).code, 0, "{line:?}");
    }
    let watch = ctl.follow(&["watch", "a", "--rev=2"]);
    let history = ["PUT", "a", "1", "DELETE", "a", "", "PUT", "a", "2"];
    assert_eq!(watch.lines(9), history);
    let script = "echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE";
    let command = ctl.follow(&["watch", "a", "--rev=4", "--", "sh", "-c", script]);
    let expected = ["PUT", "a", "2", r#""PUT" "a" "2""#];
    assert_eq!(command.lines(4), expected);
    server.kill();
    server.start_again().expect("it starts again");
    server.wait_ready().expect("it serves again");
    assert_eq!(ctl.run(&["put", "a", "3"]).code, 0);
    assert_eq!(watch.lines(3), ["PUT", "a", "3"]);
}

#[test]
fn a_mirror_copies_what_is_there_and_follows_changes() {
    let quorate = need!("our etcdctl make-mirror", programs::quorate());
    let (source, mirror) = (Server::start(&quorate), Server::start(&quorate));
    let [from, to] = [&source, &mirror].map(|server| Ctl::ours(&quorate, server.address()));
    let put = |key: &str, value: &str| assert_eq!(from.run(&["put", key, value]).code, 0);
    // Together too large for one request.
    let large = "x".repeat(700_000);
    for key in ["o_1", "o_2", "o_3"] {
        assert_eq!(from.run_with(&["put", key], &large).code, 0);
    }
    put("other", "stays");
    let flags = ["make-mirror", "--prefix=o_", "--dest-prefix=d_"];
    let address = mirror.address();
    let args = [&flags[..], &[&address]].concat();
    let _running = from.follow(&args);
    let watch = to.follow(&["watch", "--prefix", "", "--rev=1", "-w", "json"]);
    let mut keys = Vec::new();
    let mut events_until = |count: usize| {
        while keys.len() < count {
            let line = watch.line(Duration::from_secs(15)).expect("an event");
            let answer: serde_json::Value = serde_json::from_str(&line).expect("JSON");
            let events = answer["Events"].as_array().cloned().unwrap_or_default();
            keys.extend(events.iter().map(|event| event["kv"]["key"].to_string()));
        }
        std::mem::take(&mut keys)
    };
    // `d_1` to `d_3` in base64.
    assert_eq!(events_until(3), ["\"ZF8x\"", "\"ZF8y\"", "\"ZF8z\""]);
    assert_eq!(
        to.run(&["get", "d_2", "--print-value-only"]).out.trim(),
        large
    );
    let txn = "\nput o_4 new\nput other y\ndel o_1\n\n\n";
    assert_eq!(from.run_with(&["txn"], txn).code, 0);
    assert_eq!(events_until(2).len(), 2);
    let all = to.run(&["get", "--prefix", "", "--keys-only"]).out;
    assert_eq!(
        all.split_whitespace().collect::<Vec<_>>(),
        ["d_2", "d_3", "d_4"]
    );
    let revision = |key: &str| conformance::snapshots::json(&to.run(&["get", key, "-w", "json"]));
    assert_eq!(
        revision("d_4")["kvs"][0]["mod_revision"],
        revision("d_4")["header"]["revision"],
        "one transaction is one revision there, too"
    );
}

#[test]
fn a_saved_snapshot_is_complete() {
    let suite = "our etcdctl snapshot";
    let quorate = need!(suite, programs::quorate());
    let server = Server::start(&quorate);
    let ctl = Ctl::ours(&quorate, server.address());
    assert_eq!(ctl.run(&["put", "a", "1"]).code, 0);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("backup.db");
    let path = file.to_str().expect("text");
    let saved = ctl.run(&["snapshot", "save", path]);
    let expected = format!("Snapshot saved at {path}\nServer version 3.7.");
    assert!(
        saved.code == 0 && saved.out.starts_with(&expected),
        "{saved:?}"
    );
    let files = std::fs::read_dir(folder.path()).expect("a folder");
    assert_eq!(files.count(), 1, "the unfinished file is gone");
    let status = std::process::Command::new(&quorate.path)
        .args(["etcdctl", "snapshot", "status", path, "-w", "json"])
        .output()
        .expect("it runs");
    let status = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(status.contains("\"revision\":2,\"totalKey\":1"), "{status}");
}

fn recording() -> PathBuf {
    programs::repository().join("crates/testing/conformance/tests/etcdctl-3.7.txt")
}

/// Starts a server whose member id has all 16 digits: tables are as wide as their content. One id in
/// 16 is shorter.
fn with_whole_id(etcd: &Program) -> Server {
    loop {
        let server = Server::start(etcd);
        let status = http(server.socket(), "POST", "/v3/maintenance/status", "{}");
        let status: serde_json::Value =
            serde_json::from_str(&status.expect("the status").body).expect("JSON");
        let id = status["header"]["member_id"].as_str().expect("an id");
        if id.parse::<u64>().expect("a number") >> 60 > 0 {
            return server;
        }
    }
}

/// Every command line with its input (`<`), output (`|`), errors (`!`) and exit code.
fn transcript(etcd: &Program, begin: impl Fn(String) -> Ctl) -> Vec<String> {
    let mut answers = Vec::new();
    for (_, steps) in SCENARIOS.iter().chain(MORE) {
        let server = with_whole_id(etcd);
        let played = play(&begin(server.address()), &server, steps);
        for (Step(line, input), answer) in steps.iter().zip(played) {
            let CommandOutput { code, out, err } = without(DIFFERENCES, line, &answer);
            let mut text = format!("$ etcdctl {line}\n");
            for (mark, lines) in [('<', *input), ('|', &out), ('!', &err)] {
                // Empty lines of errors stand between the parts of etcd's help.
                let is_shown = |line: &&str| mark != '!' || !line.is_empty();
                for line in lines.lines().filter(is_shown) {
                    text.push_str(&format!("{mark} {line}\n"));
                }
            }
            if *line != "alarm nonsense" {
                text.push_str(&format!("exit {code}\n"));
            }
            answers.push(text);
        }
    }
    answers
}

#[test]
fn commands_of_the_v2_api_answer_as_etcds_tool() {
    let suite = "our etcdctl with ETCDCTL_API=2";
    let theirs = need!(suite, programs::peer("etcd-3.4", "etcdctl"));
    let etcd = need!(suite, programs::etcd("etcd-3.4"));
    let ours = need!(suite, programs::quorate());
    compare(V2, V2_DIFFERENCES, |is_ours| {
        let server = Launch::new(&etcd).flags(["--enable-v2"]).start();
        let address = format!("http://{}", server.address());
        let ctl = if is_ours {
            Ctl::ours(&ours, address)
        } else {
            Ctl::new(&theirs, address)
        };
        (ctl.api("2"), server)
    });
}

#[test]
fn commands_of_the_v2_api_that_keep_running_print_what_etcds_tool_prints() {
    const SHOW: &str =
        "echo $ETCD_WATCH_MODIFIED_INDEX $ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE";
    let suite = "our etcdctl, following the v2 API";
    let theirs = need!(suite, programs::peer("etcd-3.4", "etcdctl"));
    let ours = need!(suite, programs::quorate());
    let server = Server::start(&ours);
    let address = format!("http://{}", server.address());
    let tools = [Ctl::ours(&ours, &address), Ctl::new(&theirs, &address)];
    let tools = tools.map(|tool| tool.api("2"));
    let change = |args: &[&str]| assert_eq!(tools[0].run(args).code, 0, "{args:?}");
    // From the history. The others come while the commands run.
    change(&["set", "/w/a", "one"]);
    let past = ["--after-index", "1", "--recursive"];
    let lines = [
        ([&["watch", "--forever"][..], &past, &["/w"]].concat(), 6),
        (
            [&["exec-watch"][..], &past, &["/w", "--", "sh", "-c", SHOW]].concat(),
            3,
        ),
        (vec!["cluster-health", "--forever"], 5),
    ];
    let running = lines.map(|(args, count)| {
        let both = tools.each_ref().map(|tool| tool.follow(&args));
        (args, count, both)
    });
    change(&["mkdir", "/w/dir"]);
    change(&["update", "/w/a", "two words"]);
    change(&["rm", "/w/a"]);
    for (args, count, both) in running {
        let [ours, theirs] = both.map(|tool| {
            let mut lines = tool.lines(count);
            // The commands of `exec-watch` run side by side.
            if args[0] == "exec-watch" {
                lines.sort();
            }
            lines
        });
        assert_eq!(theirs.len(), count, "{args:?}: {theirs:?}");
        assert_eq!(ours, theirs, "{args:?}");
    }
}

#[test]
fn etcds_tools_get_the_answers_of_etcd_from_our_v2_api() {
    let suite = "etcd's etcdctl with ETCDCTL_API=2";
    let ours = need!(suite, programs::quorate());
    // The server of 3.5.1 is no reference: it fails to update a directory.
    let etcd = need!(suite, programs::etcd("etcd-3.4"));
    for folder in ["etcd-3.4", "etcd-3.5.1"] {
        let etcdctl = need!(suite, programs::peer(folder, "etcdctl"));
        compare(V2, &V2_DIFFERENCES[..1], |is_ours| {
            let program = if is_ours { &ours } else { &etcd };
            let server = Launch::new(program).flags(["--enable-v2"]).start();
            server.settle_v2();
            let ctl = Ctl::new(&etcdctl, format!("http://{}", server.address()));
            (ctl.api("2"), server)
        });
    }
}

/// Plays each scenario on our side and on etcd's.
fn compare(
    scenarios: &[(&str, &[Step])],
    differences: &[Difference],
    begin: impl Fn(bool) -> (Ctl, Server) + Sync,
) {
    let mut wrong = Vec::new();
    for (name, steps) in scenarios {
        let run = |is_ours| {
            let (ctl, server) = begin(is_ours);
            play(&ctl, &server, steps)
        };
        let (expected, actual) = std::thread::scope(|scope| {
            let theirs = scope.spawn(|| run(false));
            let ours = run(true);
            (theirs.join().expect("etcd answers"), ours)
        });
        for ((step, expected), actual) in steps.iter().zip(&expected).zip(&actual) {
            if without(differences, step.0, expected) != without(differences, step.0, actual) {
                wrong.push(format!(
                    "{name}: etcdctl {} {:?}\n  etcd's: {}\n  ours:   {}",
                    step.0,
                    step.1,
                    show(expected),
                    show(actual)
                ));
            }
        }
    }
    let count = wrong.len();
    assert!(
        wrong.is_empty(),
        "{count} answers differ:\n{}",
        wrong.join("\n")
    );
}
