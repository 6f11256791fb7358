//! Static pod manifests as a member's options file.

use std::io;
use std::path::Path;

use crate::{Config, Env, Service, read_for_tool};

const MANIFEST: &str = "\
apiVersion: v1
kind: Pod
spec:
  containers:
  - {name: proxy, command: [etcd, grpc-proxy, start]}
  - name: etcd
    command: [/usr/local/bin/etcd, --data-dir=/data]
    args:
    - --name=$(NODE)
    env:
    - {name: NODE, value: n1}
    - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    - {name: ETCD_WAL_DIR, value: /data/fast/$(NODE)}
    volumeMounts:
    - {name: data, mountPath: /data/}
    - {name: fast, mountPath: /data/fast, subPath: wal}
    - {name: scratch, mountPath: /data/tmp}
  volumes:
  - {name: data, hostPath: {path: /restored}}
  - {name: fast, hostPath: {path: /ssd}}
  - {name: scratch, emptyDir: {}}
";

fn read(manifest: &str) -> Result<Config, String> {
    let read_file = |path: &str| -> io::Result<Vec<u8>> {
        match path {
            "pod" => Ok(manifest.into()),
            "/restored/etcd.yml" => Ok("data-dir: /data/from-file".into()),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    };
    let env = Env {
        program: "quorate".into(),
        env: vec![("ETCD_NAME".into(), "from-the-shell".into())],
        read_file: &read_file,
        default_host: &|| None,
    };
    let read = read_for_tool(&["pod".to_owned()], &env, &Service::default());
    read.map(|found| found.0)
        .map_err(|exit| exit.stdout + &exit.stderr)
}

fn with_flags(flags: &[&str]) -> Config {
    read(&MANIFEST.replace("--name=$(NODE)", &flags.join("\n    - "))).expect("it is valid")
}

#[test]
fn options_come_from_the_container_and_paths_from_the_node() {
    let documents = yaml::read_documents("pod", MANIFEST.as_bytes()).expect("YAML");
    for manifest in [MANIFEST.to_owned(), documents[0].to_string()] {
        let config = read(&manifest).expect("it is valid");
        assert_eq!(config.name, "n1");
        assert_eq!(config.data_dir, Path::new("/restored"));
        assert_eq!(config.wal_dir, Some("/ssd/wal/n1".into()));
    }

    let config = with_flags(&[
        "--name=$$(NODE)$(OTHER)$",
        "--backup-url=file:///data/backups",
        "--backup-recipients=age1abc, /data/keys.pub",
        "--auth-token=jwt,priv-key=/data/key,sign-method=RS256",
    ]);
    assert_eq!(config.name, "$(NODE)$(OTHER)$");
    assert_eq!(config.backups.recipients, "age1abc,/restored/keys.pub");
    assert_eq!(config.backups.url, "file:///restored/backups");
    assert_eq!(
        config.auth.token,
        "jwt,priv-key=/restored/key,sign-method=RS256"
    );

    let config = with_flags(&["--config-file=/data/etcd.yml"]);
    assert_eq!(config.data_dir, Path::new("/restored/from-file"));
}

#[test]
fn a_manifest_that_hides_the_options_or_the_data_is_refused() {
    for (old, new, cause) in [
        ("kind: Pod", "kind: StatefulSet", "`kind: Pod`"),
        ("spec:", "spec: [", "line "),
        ("/usr/local/bin/etcd", "sh, -c, etcd", "but found 0"),
        (", grpc-proxy, start", "", "but found 2"),
        (", --data-dir=/data", "", "sets no --data-dir"),
        ("=/data]", "=/database]", "not on a hostPath"),
        ("=/data]", "=/data/tmp/x]", "not on a hostPath"),
        ("=/data]", "=/data/../x]", "absolute path"),
        ("=/data]", "=data]", "absolute path"),
        ("/data/tmp", "/data/member/wal", "separate volume"),
        ("subPath:", "subPathExpr:", "--wal-dir"),
        ("=$(NODE)", "=$(IP)", "resolve IP"),
        ("name: IP", "name: ETCD_NAME", "resolve ETCD_NAME"),
        ("--name=", "--nmae=", "not defined: -nmae"),
    ] {
        let why = read(&MANIFEST.replace(old, new)).expect_err(new);
        assert!(why.contains(cause), "{new}: {why}");
    }
}

#[test]
fn flags_are_compared_with_an_etcd_release_as_they_are_written() {
    let old = "experimental-initial-corrupt-check";
    let config = with_flags(&[&format!("--{old}"), "--console=off"]);
    let pod = config.static_pod.expect("a manifest");
    assert_eq!(pod.flags_unknown_to_etcd(5), ["console"]);
    assert_eq!(pod.flags_unknown_to_etcd(7), ["console", old]);
}
