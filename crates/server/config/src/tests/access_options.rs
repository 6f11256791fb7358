//! Tests that startup fails if an ignored name was meant to restrict access.

use super::super::access_options::ACCESS_OPTIONS;
use super::super::{Outcome, table};
use super::{exit, mistakes, read_in, run_in};

const ARGS: &[&str] = &["--config-file=/c.yml"];
const STOPS: &str = "would restrict access, but has no effect";

#[test]
fn a_misspelled_or_misplaced_key_that_would_close_a_door_stops_the_start() {
    let (client, peer) = ("client-transport-security", "peer-transport-security");
    for (file, expected) in [
        (
            "CLIENT:\n  client-cert-auht: true",
            "line 2 of /c.yml, character 3: did you mean CLIENT.client-cert-auth?",
        ),
        (
            "CLIENT: {client_cert_auth: yes}",
            "CLIENT.client-cert-auth?",
        ),
        (
            "CLIENT: {clientCertAuth: 'true'}",
            "CLIENT.client-cert-auth?",
        ),
        ("CLIENT: {client-cert-auth:true}", "line 1"),
        ("CLIENT: {trusted-ca: a}", "CLIENT.trusted-ca-file?"),
        ("CLIENT: {client-ca-file: a}", "CLIENT.trusted-ca-file?"),
        ("CLIENT: {cacert: a}", "CLIENT.trusted-ca-file?"),
        ("CLIENT: {ca-cert-file: a}", "CLIENT.trusted-ca-file?"),
        ("ETCD_CLIENT_CERT_AUTH: true", "CLIENT.client-cert-auth?"),
        ("ETCD_PEER_CA_FILE: a", "PEER.ca-file?"),
        ("x-tls: {ca-file: a}", "CLIENT.ca-file?"),
        (
            "CLIENT: {require-client-certificate: true}",
            "CLIENT.trusted-ca-file?",
        ),
        ("CLIENT: {crl-file: a}", "ClientTLSInfo.CRLFile?"),
        (
            "CLIENT: {cipher-suites: [a]}",
            "did you mean cipher-suites?",
        ),
        (
            "CLIENT:\n\u{a0}\u{a0}client-cert-auth: true",
            "a no-break space",
        ),
        (
            "PEER: {peer-client-cert-auth: true}",
            "PEER.client-cert-auth?",
        ),
        ("PEER: {allowed-cns: [a]}", "PEER.allowed-cn?"),
        ("PEER: {host-whitelist: a}", "did you mean host-whitelist?"),
        ("client-cert-auth: true", "CLIENT.client-cert-auth?"),
        ("peer-trusted-ca-file: a", "PEER.trusted-ca-file?"),
        ("peer-crl-file: a", "PeerTLSInfo.CRLFile?"),
        (
            "ClientTLSInfo: {ClientCertAuth: true}",
            "CLIENT.client-cert-auth?",
        ),
        (
            "client-transport-securty: {trusted-ca-file: a}",
            "CLIENT.trusted-ca-file?",
        ),
        (
            "client-transport-securty: &a {ca-file: a}\nPEER: *a",
            "CLIENT.ca-file?",
        ),
        (
            "CLIENT: {ca-file: a}\nper-transport-security: {ca-file: a}",
            "PEER.ca-file?",
        ),
        (
            "CLIENT:\n  ca-file: a\n  PEER: {ca-file: a}",
            "PEER.ca-file?",
        ),
        (
            "CLIENT: {ca-file: a}\nlisten-peer-urls: https://[::1]:1\ntrusted-ca-file: a",
            "PEER.trusted-ca-file?",
        ),
        ("etcd: {CLIENT: {ca-file: a}}", "CLIENT.ca-file?"),
        (
            "CLIENT: {ca-file: a}\nCLIENT: {auto-tls: true}",
            "line 2 has the same key",
        ),
        (
            "name: a\n---\nCLIENT: {ca-file: a}",
            "only the first document",
        ),
        (
            "PeerTLSInfo: {AllowedCN: a}\nPEER: {allowed-cn: []}",
            "this overrides it",
        ),
        ("host-white-list: a", "did you mean host-whitelist?"),
        ("tls-min-verison: TLS1.3", "did you mean tls-min-version?"),
        ("enable_v2: false", "did you mean enable-v2?"),
        (
            "discovery-config: {client: {cacert: a}}",
            "client.secure.cacert?",
        ),
    ] {
        let [file, expected] = [(file, ':'), (expected, '.')].map(|(text, end)| {
            text.replace(&format!("CLIENT{end}"), &format!("{client}{end}"))
                .replace(&format!("PEER{end}"), &format!("{peer}{end}"))
        });
        let exit = exit(ARGS, &[], Some(&file));
        let said = mistakes(&exit).join("\n");
        assert!(
            said.contains(STOPS) && said.contains(&expected),
            "{file}: {said}"
        );
    }
}

#[test]
fn other_keys_without_effect_do_not() {
    for (file, warnings) in [
        ("nmae: a\ncomment: b", 2),
        // The default allows fewer origins than any list.
        ("cros: 'https://a'", 1),
        (
            "CLIENT: {client-cert-auht: false, trusted-ca: '', crl-file: , comment: a}",
            4,
        ),
        (
            "CLIENT: {insecure-skip-verify: true, skip-client-san-verification: true}",
            2,
        ),
        (
            "CLIENT: {client-cert-auth: true}\nclient-cert-auth: true",
            1,
        ),
        ("cros: '*'", 1),
        ("enable-v3: false\nx-backup: {ca-file: a}", 2),
        ("x-tls: &tls {ca-file: a}\nCLIENT: *tls", 0),
        (
            "tls: &tls {client-cert-auth: true}\nCLIENT: {<<: *tls, client-cert-auth: false}",
            0,
        ),
        ("files: {ca-file: &ca a}\nCLIENT: {ca-file: *ca}", 0),
    ] {
        let file = file.replace("CLIENT", "client-transport-security");
        let (_, notes) = run_in(ARGS, &[], Some(&file));
        let ignored = notes
            .iter()
            .filter(|note| note.message.ends_with("is ignored"));
        assert_eq!(ignored.count(), warnings, "{file}: {notes:?}");
    }
}

#[test]
fn a_misspelled_variable_that_would_close_a_door_stops_the_start() {
    for (name, value, meant) in [
        (
            "ETCD_CLIENT_CERT_AUHT",
            "true",
            Some("ETCD_CLIENT_CERT_AUTH"),
        ),
        ("ETCD_client_cert_auth", "1", Some("ETCD_CLIENT_CERT_AUTH")),
        (
            "ETC_CLIENT_CERT_AUTH",
            "true",
            Some("ETCD_CLIENT_CERT_AUTH"),
        ),
        ("etcd_peer_ca_file", "a", Some("ETCD_PEER_CA_FILE")),
        (
            "ETCD_PEER_CERT_AUTH",
            "true",
            Some("ETCD_PEER_CLIENT_CERT_AUTH"),
        ),
        ("ETCD_TRUST_CA_FILE", "a", Some("ETCD_TRUSTED_CA_FILE")),
        ("ETCD_CLIENT_CA_FILE", "a", Some("ETCD_TRUSTED_CA_FILE")),
        ("ETCD_CRL_FILE", "a", Some("ETCD_CLIENT_CRL_FILE")),
        (
            "ETCD_PEER_ALLOWED_CN",
            "a",
            Some("ETCD_PEER_CERT_ALLOWED_CN"),
        ),
        (
            "ETCD_CLIENT_TRANSPORT_SECURITY_CA_FILE",
            "a",
            Some("ETCD_CA_FILE"),
        ),
        (
            "ETCD_TRUSTED_CA_CERT_FILE",
            "a",
            Some("ETCD_TRUSTED_CA_FILE"),
        ),
        (
            "ETCD_PEER_TRUSTED_CA_PATH",
            "a",
            Some("ETCD_PEER_TRUSTED_CA_FILE"),
        ),
        (
            "ETCD_CLIENT_CERT_AUTH_ENABLED",
            "true",
            Some("ETCD_CLIENT_CERT_AUTH"),
        ),
        ("ETCD_CLIENT_CERT_AUHT", "false", None),
        ("ETCD_TRUST_CA_FILE", "", None),
        // Of Kubernetes, of images and of scripts.
        ("ETCD_PORT", "tcp://10.0.0.1:2379", None),
        ("ETCD_HOST", "http://a:2379", None),
        ("ETCD_CORES", "4", None),
        ("ETCD_CAFILE", "a", None),
        ("ETCD_ENABLE_V3", "false", None),
        ("ETCD_CFG_FILE", "a", None),
        ("ETCD_CONF_FILE", "a", None),
        ("ETCD_CRT_FILE", "a", None),
        ("ETCD_CA_CERT_FILE", "a", None),
        ("ETCD_CLIENT_CRT_FILE", "a", None),
        ("ETCD_CLIENT_CERT_PATH", "a", None),
        ("ETCDCTL_CA_FILE", "a", None),
    ] {
        match (read_in(&[], &[(name, value)], None), meant) {
            (Outcome::Run(..), None) => {}
            (Outcome::Exit(exit), Some(meant)) => {
                let expected = format!("{name} {STOPS} (did you mean {meant}?)");
                assert!(mistakes(&exit)[0].ends_with(&expected), "{exit:?}");
            }
            (outcome, _) => panic!("{name}={value}: {outcome:?}"),
        }
    }
    // A script's own variable, which it passes as a flag.
    run_in(&["--trusted-ca-file=a"], &[("ETCD_TRUSTED_CA", "a")], None);
}

#[test]
fn a_door_that_a_configuration_file_overrides_gets_a_warning() {
    let args = [ARGS[0], "--client-cert-auth"];
    let (_, notes) = run_in(&args, &[("ETCD_PEER_CA_FILE", "a")], Some("name: a"));
    let warned = notes
        .iter()
        .filter_map(|note| note.message.split_once(STOPS));
    let names: Vec<_> = warned.map(|(name, _)| name.trim()).collect();
    assert_eq!(names, ["--client-cert-auth", "ETCD_PEER_CA_FILE"]);
}

#[test]
fn every_door_is_an_option_that_a_file_can_set() {
    for name in ACCESS_OPTIONS {
        assert!(
            table::find(name).is_some_and(|row| !row.yaml.is_empty()),
            "{name}"
        );
    }
}
