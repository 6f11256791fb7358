//! Other projects' clients with the files of `quorate cert issue`.

use conformance::certs::{Authority, CertSpec};
use conformance::server::free_ports;

use super::*;

/// `write` puts `b` at `/shop/a` with the files in `shop`. It runs at each stage of a CA rotation,
/// because each TLS library builds the cross-signed chains in its own way.
fn works_across_a_rotation(write: impl Fn(&Member)) {
    let [one] = cluster("");
    for step in [
        "issue shop --readwrite /shop/",
        "rotate-ca",
        "renew shop",
        "rotate-ca --finish",
    ] {
        println!("{}", one.ok(&format!("cert {step} --dir m")));
        write(&one);
        assert_eq!(one.ctl("del /shop/a --prev-kv"), "1\n/shop/a\nb\n");
    }
}

#[test]
fn issued_files_work_with_etcdctl() {
    let etcdctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    works_across_a_rotation(|node| {
        ok(&mut node.tool(
            &etcdctl.path,
            &format!("put /shop/a b {}", node.client_flags("shop")),
        ));
    });
}

#[test]
fn issued_files_work_with_curl() {
    need!(SUITE, Command::new("curl").arg("--version").output());
    works_across_a_rotation(|node| {
        let flags = node
            .client_flags("shop")
            .replace(" --cacert", "/v3/kv/put --cacert");
        let mut curl = node.tool("curl", &flags.replace("--endpoints", "-sSf"));
        ok(curl.args(["-d", r#"{"key":"L3Nob3AvYQ==","value":"Yg=="}"#]));
    });
}

#[test]
fn issued_files_work_with_python() {
    let python = need!(SUITE, programs::peer("python", "bin/python"));
    works_across_a_rotation(|node| {
        ok(node.tool(&python.path, "-B -c").arg(format!(
            "import etcd3; etcd3.client('127.0.0.1', {}, ca_cert='shop/ca.crt', \
             cert_cert='shop/client.crt', cert_key='shop/client.key').put('/shop/a', 'b')",
            node.socket().port()
        )));
    });
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn issued_files_work_with_the_go_client() {
    let client = need!(SUITE, programs::peer("go-programs", "mtls"));
    works_across_a_rotation(|node| {
        let output = Command::new(&client.path)
            .arg(format!("https://{}", node.socket()))
            .arg(node.path("shop"))
            .output()
            .expect("the client starts");
        assert!(output.status.success(), "{output:?}");
    });
}

#[test]
#[ignore = "needs kube-apiserver"]
fn issued_files_work_with_kube_apiserver() {
    let program = need!(SUITE, programs::peer("kube-apiserver", "kube-apiserver"));
    let ([one], [port]) = (cluster(""), free_ports());
    one.ok("cert issue kube-apiserver --role root --out k --dir m");
    let authority = Authority::new("kubernetes");
    let issued = authority.issue(&CertSpec {
        hosts: &["127.0.0.1"],
        ..CertSpec::default()
    });
    one.write("tls.pem", issued.certificate);
    one.write("tls.key", issued.key);
    one.write("tokens", "token,admin,1,system:masters");
    let flags = format!(
        "--etcd-servers=https://{} --etcd-cafile=k/ca.crt --etcd-certfile=k/client.crt \
         --etcd-keyfile=k/client.key --secure-port={port} --bind-address=127.0.0.1 \
         --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --tls-cert-file=tls.pem \
         --tls-private-key-file=tls.key --token-auth-file=tokens \
         --service-account-issuer=https://127.0.0.1 --service-account-key-file=tls.pem \
         --service-account-signing-key-file=tls.key --service-cluster-ip-range=10.0.0.0/24",
        one.socket()
    );
    let _server = Process::spawn(&mut one.wrapped("", &program.path, &flags));
    let client = Identity {
        trusted: authority.pem(),
        shown: None,
        protocols: &[],
    };
    let send = |target, body| {
        let headers = "Authorization: Bearer token\r\nContent-Type: application/json\r\n";
        let reply = client.http(([127, 0, 0, 1], port).into(), target, headers, body);
        reply.ok().map(|reply| reply.status)
    };
    wait::until(2 * LIMIT, "kube-apiserver", || {
        send("GET /readyz", "") == Some(200)
    });
    assert_eq!(
        send("POST /api/v1/namespaces", r#"{"metadata":{"name":"shop"}}"#),
        Some(201)
    );
    assert_has(
        &one.ctl("get /registry/namespaces/shop --keys-only"),
        "shop",
    );
}
