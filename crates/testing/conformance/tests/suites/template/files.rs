//! The file, its commands, and the limits of a rendering.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

use super::*;

const VALUE: &str = "{{ key('/v') }}\n";

#[test]
fn a_new_file_is_private_and_an_old_one_keeps_its_mode_and_owner() {
    let server = quorate();
    let host = Host::new(&server, VALUE);
    let metadata = || host.path("dest").metadata().expect("the file");
    let reload = ["--reload", "echo reloaded >>reloads"];
    put(&server, "/v", "$(touch executed) {{ 1 + 1 }}");
    assert_eq!(host.once(&reload).code, 0);
    assert_eq!(host.read("dest"), "$(touch executed) {{ 1 + 1 }}\n");
    assert_eq!(metadata().mode() & 0o777, 0o600);

    fs::set_permissions(host.path("dest"), fs::Permissions::from_mode(0o664)).expect("chmod");
    chown(host.path("dest"), Some(12), Some(34)).expect("the suites run as root");
    put(&server, "/v", "2");
    assert_eq!(host.once(&reload).code, 0);
    let new = metadata();
    assert_eq!((new.mode() & 0o777, new.uid(), new.gid()), (0o664, 12, 34));

    // An unchanged result is neither written nor reloaded.
    assert_eq!(host.once(&[reload[0], reload[1], "--mode=640"]).code, 0);
    assert_eq!(
        (metadata().ino(), metadata().mode() & 0o777),
        (new.ino(), 0o640)
    );
    assert_eq!(host.read("reloads"), "reloaded\nreloaded\n");

    put(&server, "/v", "3");
    let diff = host.once(&[reload[0], reload[1], "--dry-run"]);
    assert_eq!(diff.out, "--- dest\n+++ dest\n@@ -1 +1 @@\n-2\n+3\n");
    assert_eq!(host.read("dest"), "2\n");
    assert_eq!(fs::read_dir(&host.dir).expect("a listing").count(), 3);
}

#[test]
fn a_command_that_was_started_through_the_loader_starts_its_worker_likewise() {
    let server = quorate();
    let host = Host::new(&server, VALUE);
    put(&server, "/v", "1");

    let mut command = Command::new(need!(SUITE, programs::loader()));
    command.args(["--library-path", "/nonexistent"]);
    command.arg(need!(SUITE, programs::quorate()).path);
    command.args(words("template source dest --once --command-timeout=60s"));
    command.args(["--endpoints", &host.endpoint]);
    process::ok(
        command
            .current_dir(&host.dir)
            .env("QUORATE_ETCDCTL_CONF", ""),
    );
    assert_eq!(host.read("dest"), "1\n");
}

#[test]
fn a_failed_check_keeps_the_file_and_a_failed_reload_is_retried_after_a_restart() {
    let mut server = quorate();
    let host = Host::new(&server, VALUE);
    host.write("dest", "old");
    put(&server, "/v", "\x1b[2J");
    let output = host.once(&["--check", "cat \"$STAGED_FILE\"; exit 3"]);
    assert_fails(&output, "failed (exit status: 3): \\u{1b}[2J");
    let output = host.once(&["--check", "sleep 600", "--timeout=100ms"]);
    assert_fails(&output, "the check command exceeded its timeout");
    assert_eq!(host.read("dest"), "old");
    assert_eq!(fs::read_dir(&host.dir).expect("a listing").count(), 2);

    let reload = ["--reload", "test -e allowed && cp dest loaded"];
    put(&server, "/v", "new");
    assert_fails(&host.once(&reload), "the reload command failed");
    assert_eq!(host.read("dest"), "new\n");

    server.kill();
    let mut command = host.quorate("template source dest");
    command.args(reload).env("ETCDCTL_COMMAND_TIMEOUT", "200ms");
    let mut running = Process::spawn(&mut command);
    running.until("cannot read from the cluster").unwrap();
    running.until("failed to reload; will retry").unwrap();
    host.write("allowed", "");
    host.until("loaded", "new\n");
}

#[test]
fn a_template_that_exhausts_its_memory_stops_only_that_rendering() {
    let server = quorate();
    let source = "{% set s = namespace(text='x') %}\
        {% for _ in range(key('/v') | int) %}{% set s.text = s.text ~ s.text %}{% endfor %}\
        {{ s.text | length }}";
    let host = Host::new(&server, source);
    put(&server, "/v", "3");
    let mut running = host.start(&[]);
    host.until("dest", "8");

    put(&server, "/v", "31");
    running.until("it needs more than 256 MiB").unwrap();
    assert_eq!(host.read("dest"), "8");
    put(&server, "/v", "4");
    host.until("dest", "16");

    for source in ["{{ 'x' * 10**9 }}", "{{ range(10**9) | list }}"] {
        host.write("source", source);
        assert_fails(&host.once(&[]), "line 1 of source");
    }
}

#[test]
#[ignore = "waits for the time limit"]
fn a_template_that_never_ends_is_stopped() {
    let server = quorate();
    let loops = "{% for _ in range(99999) %}{% for _ in range(99999) %}{% endfor %}{% endfor %}";
    for source in [loops, "{{ ([1] * 10**13) | sum }}"] {
        let output = Host::new(&server, source).once(&[]);
        assert!(
            output.code == 1 && output.err.contains("source"),
            "{output:?}"
        );
    }
}

#[test]
fn each_definition_of_a_directory_runs_despite_the_others() {
    let server = quorate();
    let host = Host::new(&server, VALUE);
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    host.write("windows", utf16("\u{feff}é {{ key('/v') }}\r\n"));
    host.write("latin1", b"\n\xe9");
    host.write("go", "\n{{ range service \"web\" }}");
    for (name, definition) in [
        (
            "a.yaml",
            "{source: source, dest: a, mode: 0644, debounce: 0}",
        ),
        (
            "b.YML",
            "\u{feff}source: windows\r\ndest: b\r\ndebounce: 0\r\n",
        ),
        ("c.yaml", "{source: source, dest: a}"),
        ("d.yaml", "{source: source, dest: d, relaod: x}"),
        ("e.yaml", "{source: latin1, dest: e}"),
        ("f.yaml", "{source: go, dest: f}"),
        ("g.yaml~", "{source: source, dest: g}"),
    ] {
        host.write(name, definition);
    }

    let mut running = Process::spawn(&mut host.quorate("template --templates-dir ."));
    for error in [
        "c.yaml: an earlier definition has the same dest",
        "d.yaml: unknown setting \"relaod\"",
        "line 2 of ./latin1 is not UTF-8",
        "line 2 of ./go: syntax error",
    ] {
        running.until(error).unwrap();
    }
    put(&server, "/v", "1");
    host.until("a", "1\n");
    host.until("b", "é 1\r\n");
    assert_eq!(host.path("a").metadata().unwrap().mode() & 0o777, 0o644);
    assert!(!host.path("g").exists());
}
