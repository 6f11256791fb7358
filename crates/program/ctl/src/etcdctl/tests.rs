//! Holds every flag of the tools against its type in Go, in every place where it may stand.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Command};
use cli::flags::Given as _;

use super::*;

/// Commands, and their flags as `name:type`. A type without a name is `string`. `name/n` has the
/// letter `n`. The flags of a group belong to all of its commands.
type Flags = &'static [(&'static str, &'static str)];

/// Source: upstream `etcdctl/ctlv3/` of 3.7.1, and of 3.5.1 for the offline commands.
const V3: Flags = &[
    (
        "",
        "endpoints:list debug:bool write-out/w hex:bool dial-timeout:duration \
         command-timeout:duration keepalive-time:duration keepalive-timeout:duration \
         max-request-bytes:int max-recv-bytes:int insecure-transport:bool insecure-discovery:bool \
         insecure-skip-tls-verify:bool cert key cacert auth-jwt-token user password \
         discovery-srv/d discovery-srv-name",
    ),
    ("check datascale", CHECK),
    ("check perf", CHECK),
    ("compaction", "physical:bool"),
    ("defrag", "cluster:bool data-dir"),
    ("del", "prefix:bool prev-kv:bool from-key:bool range:bool"),
    ("elect", "listen/l:bool"),
    ("endpoint", "cluster:bool"),
    ("endpoint hashkv", "rev:int"),
    (
        "get",
        "consistency order sort-by limit:int prefix:bool from-key:bool rev:int keys-only:bool \
         count-only:bool print-value-only:bool min-create-rev:int max-create-rev:int \
         min-mod-rev:int max-mod-rev:int stream:bool",
    ),
    ("lease keep-alive", "once:bool"),
    ("lease timetolive", "keys:bool"),
    ("lock", "ttl:int"),
    (
        "make-mirror",
        "prefix rev:int max-txn-ops:uint dest-prefix no-dest-prefix:bool dest-cert dest-key \
         dest-cacert dest-insecure-transport:bool dest-user dest-password",
    ),
    ("member add", "peer-urls learner:bool auto-promote:bool"),
    ("member list", "consistency"),
    ("member update", "peer-urls"),
    (
        "put",
        "lease prev-kv:bool ignore-value:bool ignore-lease:bool",
    ),
    ("role grant-permission", "prefix:bool from-key:bool"),
    ("role revoke-permission", "prefix:bool from-key:bool"),
    ("snapshot restore", RESTORE),
    // These two have the flag of etcdutl, too.
    ("snapshot restore", "timeout:duration"),
    ("snapshot status", "timeout:duration"),
    ("txn", "interactive/i:bool"),
    (
        "user add",
        "interactive:bool new-user-password no-password:bool",
    ),
    ("user get", "detail:bool"),
    ("user passwd", "interactive:bool"),
    (
        "watch",
        "interactive/i:bool prefix:bool rev:int prev-kv:bool progress-notify:bool",
    ),
];
const CHECK: &str = "load prefix auto-compact:bool auto-defrag:bool";
const RESTORE: &str = "data-dir wal-dir initial-cluster initial-cluster-token name \
    initial-advertise-peer-urls skip-hash-check:bool initial-memory-map-size:uint \
    bump-revision:uint mark-compacted:bool";

/// Source: upstream `etcdutl/` of 3.7.1.
const ETCDUTL: Flags = &[
    ("", "timeout:duration write-out/w"),
    ("defrag", "data-dir"),
    ("hashkv", "rev:int"),
    ("migrate", "data-dir target-version force:bool"),
    ("snapshot restore", RESTORE),
];

/// Source: upstream `etcdctl/ctlv2/`, the same in 3.4.23 and 3.5.1.
const V2: Flags = &[
    (
        "",
        "debug:bool no-sync:bool output/o discovery-srv/D insecure-discovery:bool peers/C endpoint \
         endpoints cert-file key-file ca-file username/u timeout:duration total-timeout:duration",
    ),
    (
        "backup",
        "data-dir wal-dir backup-dir backup-wal-dir with-v3:bool",
    ),
    ("cluster-health", "forever/f:bool"),
    ("exec-watch", "after-index:int recursive/r:bool"),
    ("get", "sort:bool quorum/q:bool"),
    ("ls", "sort:bool recursive/r:bool p/p:bool quorum/q:bool"),
    ("mk", "in-order:bool ttl:int"),
    ("mkdir", "ttl:int"),
    ("rm", "dir:bool recursive/r:bool with-value with-index:int"),
    ("role grant", PERMISSION),
    ("role revoke", PERMISSION),
    ("set", "ttl:int swap-with-value swap-with-index:int"),
    ("setdir", "ttl:int"),
    ("update", "ttl:int"),
    ("updatedir", "ttl:int"),
    ("user grant", "roles:repeated"),
    ("user revoke", "roles:repeated"),
    ("watch", "forever/f:bool after-index:int recursive/r:bool"),
];
const PERMISSION: &str = "path read:bool write:bool readwrite:bool";

/// For each type: a type, words with `F` for the flag, and the value or the end of the error.
const VALUES: &[(&str, &str, Result<&str, &str>)] = &[
    ("string", "F a,b", Ok("a,b")),
    ("string", "F=a F -b", Ok("-b")),
    ("string", "F a F=", Ok("")),
    ("string", "F==\"a", Ok("=\"a")),
    ("string", "F version", Ok("version")),
    ("string", "F w", Ok("w")),
    ("bool", "F", Ok("true")),
    ("bool", "F F=0", Ok("false")),
    ("bool", "F=False F=T", Ok("true")),
    (
        "bool",
        "F=yes",
        Err("strconv.ParseBool: parsing \"yes\": invalid syntax"),
    ),
    (
        "bool",
        "F=",
        Err("strconv.ParseBool: parsing \"\": invalid syntax"),
    ),
    ("int", "F 1 F -0x1f", Ok("-31")),
    ("int", "F=+010", Ok("8")),
    ("int", "F 1_000", Ok("1000")),
    (
        "int",
        "F 08 F 1",
        Err("strconv.ParseInt: parsing \"08\": invalid syntax"),
    ),
    ("int", "F 9223372036854775808", Err("value out of range")),
    ("uint", "F 1 F 0b11", Ok("3")),
    ("uint", "F 18446744073709551615", Ok("18446744073709551615")),
    (
        "uint",
        "F -1",
        Err("strconv.ParseUint: parsing \"-1\": invalid syntax"),
    ),
    ("duration", "F 1s F +1m.5s", Ok("60.5s")),
    ("duration", "F -1s F=1000\u{3bc}s", Ok("1ms")),
    (
        "duration",
        "F 5",
        Err("time: missing unit in duration \"5\""),
    ),
    ("list", "F a,b F=c", Ok("a|b|c")),
    ("list", "F= F \"a,b\",", Ok("a,b|")),
    ("list", "F a\"", Err("bare \" in non-quoted-field")),
    ("repeated", "F a,b F c", Ok("a,b|c")),
];

fn words(line: &str) -> Vec<OsString> {
    line.split_whitespace().map(OsString::from).collect()
}

/// The command, name, letter and type of each flag.
fn each(flags: Flags) -> impl Iterator<Item = [&'static str; 4]> {
    flags.iter().flat_map(|(command, flags)| {
        flags.split_whitespace().map(|flag| {
            let (names, kind) = flag.split_once(':').unwrap_or((flag, "string"));
            let (name, letter) = names.split_once('/').unwrap_or((names, ""));
            [*command, name, letter, kind]
        })
    })
}

/// The value of a flag as the command gets it. Panics if it has another type.
fn value(mut given: &ArgMatches, name: &str, kind: &str) -> String {
    while let Some((_, deeper)) = given.subcommand() {
        given = deeper;
    }
    // etcdutl's flags are known by the names of fields.
    let field = name.replace('-', "_");
    let is_field = given.ids().any(|id| *id == *field);
    let id = if is_field { &field } else { name };
    match kind {
        "bool" => given.is_on(id).to_string(),
        "int" => given.number(id).to_string(),
        "uint" => given.unsigned(id).to_string(),
        "duration" => format!("{:?}", given.get_one::<Duration>(id).expect(id)),
        "list" => given.list(id).join("|"),
        "repeated" => {
            let values = given.get_many::<String>(id).expect(id);
            values.cloned().collect::<Vec<_>>().join("|")
        }
        _ => match given.try_get_one::<PathBuf>(id) {
            Ok(path) => path.expect(id).display().to_string(),
            Err(_) => given.text(id).to_owned(),
        },
    }
}

/// Tries each value of each flag before, within and behind the name of its command. `leaf` is a
/// command for the flags that all commands have.
fn check_types(table: &Command, syntax: Syntax, flags: Flags, leaf: &str) {
    for [command, name, letter, kind] in each(flags) {
        let command = match command {
            "" => leaf,
            "endpoint" => "endpoint health",
            command => command,
        };
        let (group, last) = command.split_once(' ').unwrap_or(("", command));
        let mut spellings = vec![format!("--{name}")];
        if syntax == Syntax::UrfaveCli {
            spellings.push(format!("-{name}"));
            spellings.extend((!letter.is_empty()).then(|| format!("--{letter}")));
        }
        let values = VALUES.iter().filter(|(of, ..)| *of == kind);
        assert!(values.clone().count() > 0, "{kind}");
        for (flag, (_, given, expected)) in spellings.iter().flat_map(|flag| {
            let values = values.clone();
            values.map(move |value| (flag, value))
        }) {
            let given = given
                .replace("=F", "=\0")
                .replace('F', flag)
                .replace('\0', "F");
            let (early, late) = given.split_at(given.rfind(flag.as_str()).expect("the flag"));
            for line in [
                format!("{given} {command} x"),
                format!("{group} {given} {last} x"),
                format!("{command} x {given}"),
                format!("{early} {command} {late}"),
            ] {
                let read = CommandLine::read(table.clone(), syntax, &words(&line)).matches();
                match (read.map(|given| value(&given, name, kind)), expected) {
                    (Ok(found), Ok(expected)) => assert_eq!(found, *expected, "{line}"),
                    (Err(why), Err(end)) if why.ends_with(end) => {}
                    (found, _) => panic!("{line}: {found:?}"),
                }
            }
        }
    }
}

/// The table has these flags and letters, and no others.
fn check_names(table: &Command, flags: Flags) {
    let mut found = BTreeSet::new();
    let mut commands = vec![(String::new(), table)];
    while let Some((path, command)) = commands.pop() {
        for flag in command.get_arguments() {
            let letter = flag.get_short().map(String::from).unwrap_or_default();
            // urfave/cli adds `--version` itself.
            let name = flag.get_long().filter(|name| *name != "version");
            found.extend(name.map(|name| format!("{} {name} {letter}", path.trim())));
        }
        let below = command.get_subcommands();
        commands.extend(below.map(|next| (format!("{path} {}", next.get_name()), next)));
    }
    let expected =
        each(flags).map(|[command, name, letter, _]| format!("{command} {name} {letter}"));
    let expected: BTreeSet<_> = expected.collect();
    let different: Vec<_> = found.symmetric_difference(&expected).collect();
    assert!(different.is_empty(), "{different:?}");
}

#[test]
fn every_flag_of_v3_has_its_type_of_go_wherever_it_stands() {
    let table = etcdutl::add_to_etcdctl(online::table());
    table.clone().debug_assert();
    check_names(&table, V3);
    check_types(&table, Syntax::Cobra, V3, "member list");
    check_types(&table, Syntax::Cobra, &V3[..1], "snapshot restore");
}

#[test]
fn every_flag_of_v2_has_its_type_of_go_wherever_it_stands() {
    check_names(&v2::table(), V2);
    check_types(&v2::table(), Syntax::UrfaveCli, V2, "member list");
}

#[test]
fn every_flag_of_etcdutl_has_its_type_of_go_wherever_it_stands() {
    check_names(&etcdutl::table(), ETCDUTL);
    check_types(&etcdutl::table(), Syntax::Cobra, ETCDUTL, "snapshot status");
}

#[test]
fn words_are_told_from_flags_as_by_cobra() {
    let read = |line: &str| {
        let (_, mut line) = choose(&words(line), "3").expect("a version");
        let given = line.matches()?;
        let mut given = &given;
        while let Some((_, deeper)) = given.subcommand() {
            given = deeper;
        }
        let args = given.try_get_raw("args").ok().flatten().unwrap_or_default();
        let args: Vec<_> = args.map(|arg| arg.to_string_lossy()).collect();
        let help = if line.wants_help { " help" } else { "" };
        let (path, format) = (line.path().join(" "), given.text("write-out"));
        Ok(format!("{path} [{}] {format}{help}", args.join(" ")))
    };
    for (line, expected) in [
        ("-w json get a", Ok("get [a] json")),
        ("-wjson get a", Ok("get [a] json")),
        ("get -w=json a", Ok("get [a] json")),
        ("txn -iw json", Ok("txn [] json")),
        ("-i txn -i=false", Ok("txn [] simple")),
        ("--endpoints get put a b", Ok("put [a b] simple")),
        (
            "--hex --rev=3 --prefix --keys-only get a",
            Ok("get [a] simple"),
        ),
        ("--prefix get get a", Ok("get [get a] simple")),
        ("put -- --rev get", Ok("put [--rev get] simple")),
        ("put - -- -- -1", Ok("put [- -- -1] simple")),
        ("put snapshot restore", Ok("put [snapshot restore] simple")),
        ("mem -w table l", Ok("member list [] table")),
        ("snap s f", Ok("snapshot save [f] simple")),
        ("snap st f", Ok("snapshot status [] simple")),
        ("get a --help=false", Ok("get [a] simple")),
        ("-h get", Ok("get [] simple help")),
        ("help member add", Ok("member add [] simple help")),
        ("get a -xy", Err("unknown shorthand flag: 'x' in -xy")),
        ("get a -w", Err("flag needs an argument: 'w' in -w")),
        ("get a --rev", Err("flag needs an argument: --rev")),
        ("get a ---x", Err("bad flag syntax: ---x")),
        (
            "--prefx get a",
            Err("unknown flag: --prefx\nDid you mean --prefix?"),
        ),
        (
            "member lst",
            Err("unknown command \"lst\" for \"etcdctl member\"\nDid you mean list?"),
        ),
        (
            "txn -i=x",
            Err("invalid argument \"x\" for \"-i, --interactive\" flag: \
                 strconv.ParseBool: parsing \"x\": invalid syntax"),
        ),
    ] {
        let expected: Result<String, String> = expected.map(Into::into).map_err(Into::into);
        assert_eq!(read(line), expected, "{line}");
    }
}

fn tool(line: &str, api: &str) -> Tool {
    choose(&words(line), api).expect("a version").0
}

#[test]
fn every_flag_that_only_v2_has_selects_it_wherever_it_stands() {
    let is_shared = |name: &str| each(&V3[..1]).any(|[_, other, ..]| other == name);
    for [command, name, letter, kind] in each(V2) {
        let commands = match command {
            "" => vec![
                "get",
                "watch",
                "member list",
                "user list",
                "role get",
                "auth enable",
            ],
            command => vec![command],
        };
        let value = if kind == "bool" { "" } else { "0" };
        let mut flags = vec![format!("-{name} {value}")];
        // cobra reads these two as `-d` with a value, and `-write` as `-w` with one.
        flags.retain(|_| !matches!(name, "debug" | "discovery-srv" | "write"));
        flags.extend((!is_shared(name)).then(|| format!("--{name} {value}")));
        flags.extend((!letter.is_empty()).then(|| format!("-{letter} {value}")));
        for (command, flag) in commands
            .iter()
            .flat_map(|c| flags.iter().map(move |f| (c, f)))
        {
            for line in [format!("{flag} {command} x"), format!("{command} x {flag}")] {
                assert_eq!(tool(&line, ""), Tool::V2, "{line}");
            }
        }
    }
}

#[test]
fn the_variable_and_the_command_select_the_tool() {
    use Tool::{Offline, V2, V3};
    for (line, unset, with_3, with_2) in [
        ("ls", V2, V2, V2),
        ("--endpoints a:1 mk a b", V2, V2, V2),
        ("--debug cluster-health", V2, V2, V2),
        ("-o json ls", V2, V2, V2),
        ("--cacert x ls", V2, V2, V2),
        ("help set", V2, V2, V2),
        ("backup --data-dir d", V2, V2, V2),
        ("-C a get /a", V2, V3, V2),
        ("--ca-file ca.crt auth enable", V2, V3, V2),
        ("role grant r -path /a -rw", V2, V3, V2),
        ("user remove u", V2, V3, V2),
        ("role remove r", V2, V3, V2),
        ("--version", V2, V3, V2),
        ("get ls", V3, V3, V2),
        ("--endpoints ls get", V3, V3, V2),
        ("-w ls get a", V3, V3, V2),
        ("--hex get", V3, V3, V2),
        ("member list", V3, V3, V2),
        ("user grant u r", V3, V3, V2),
        ("get -- -C", V3, V3, V2),
        ("get a -5", V3, V3, V2),
        ("--password -C get a", V3, V3, V2),
        ("-C a put a b", V3, V3, V2),
        ("-C a get a --prefix", V3, V3, V2),
        ("set snapshot status", V2, V2, V2),
        ("defrag --data-dir=", V3, V3, V2),
        ("--cacert x defrag --data-dir d", Offline, Offline, Offline),
        (
            "--endpoints a snapshot --cacert x restore f",
            Offline,
            Offline,
            Offline,
        ),
        ("-w table snapshot status f", Offline, Offline, Offline),
    ] {
        let found = ["", "3", "2"].map(|api| tool(line, api));
        assert_eq!(found, [unset, with_3, with_2], "{line}");
    }
    assert!(choose(&words("ls"), "4").is_err());
}
