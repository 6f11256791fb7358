//! `--kubernetes-namespace`, on a table of keys and with a real API server.

use std::process::Child;

use conformance::certs::{Authority, CertSpec};
use conformance::server::free_ports;
use serde_json::{Value, json};

use super::*;

#[test]
fn a_namespace_selects_its_objects_and_no_namesake() {
    let table = [
        ("/k/clusterroles/shop", ""),
        ("/k/example.com/shop/cluster-scoped", ""),
        ("/k/example.com/shop/specs/a", "specs"),
        ("/k/example.com/widgets/shop/a", "shop"),
        ("/k/example.com/zones/shop", ""),
        ("/k/health", ""),
        ("/k/namespaces/shop", "shop"),
        ("/k/namespaces/shop-2", ""),
        ("/k/namespaces/specs", "specs"),
        ("/k/pods/shop-2/a", ""),
        ("/k/pods/shop/a.b", "shop"),
        ("/k/pods/specs/shop", "specs"),
        ("/k/services/endpoints/shop/a", "shop"),
        ("/k/services/specs/shop/a", "shop"),
        ("/k/services/specs/specs/a", "specs"),
        ("/k2/pods/shop/a", ""),
    ];
    let repo = Repository::folder();
    let server = repo.launch().start();
    let ctl = repo.ctl(&server);
    put_all(&ctl, &table.map(|(key, _)| key), "1");
    until_stored(server.socket());
    for (names, prefix) in [
        ("shop", "/k"),
        ("specs", "k/"),
        ("shop,specs", "/k --timeline 1"),
    ] {
        ok(ctl.run(&["del", "", "--prefix"]));
        let first = names.split(',').next().expect("a name");
        put_all(&ctl, &[&format!("/k/jobs/{first}/created-later")], "1");
        let flags =
            format!("--revision 2 --kubernetes-namespace {names} --kubernetes-prefix {prefix}");
        ok(undo(&repo, &server, &flags));
        let selected = table
            .iter()
            .filter(|(_, owner)| names.split(',').any(|name| name == *owner));
        let expected: Vec<_> = selected.map(|(key, _)| format!("{key} 1")).collect();
        assert_eq!(keys(&ctl), expected.join(" "), "{names}");
    }
}

struct ApiServer {
    child: Child,
    port: u16,
    ca_file: String,
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl ApiServer {
    fn start(program: &Program, repo: &Repository, etcd: &Server) -> ApiServer {
        let (authority, [port]) = (Authority::new("kubernetes"), free_ports());
        let issued = authority.issue(&CertSpec {
            hosts: &["127.0.0.1"],
            ..CertSpec::default()
        });
        let key = json!({ "name": "a", "secret": "MDEyMzQ1Njc4OWFiY2RlZg==" });
        let encryption = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": [{ "resources": ["secrets"], "providers": [{ "aesgcm": { "keys": [key] } }] }],
        });
        for (name, content) in [
            ("ca.pem", authority.pem()),
            ("tls.pem", issued.certificate),
            ("tls.key", issued.key),
            ("tokens", "token,admin,1,system:masters".to_owned()),
            ("encryption", encryption.to_string()),
        ] {
            std::fs::write(repo.path(name), content).expect("a file");
        }
        let child = Command::new(&program.path)
            .arg(format!("--etcd-servers=http://{}", etcd.socket()))
            .arg(format!("--secure-port={port}"))
            .args([
                "--bind-address=127.0.0.1",
                "--advertise-address=127.0.0.1",
                "--endpoint-reconciler-type=none",
                "--tls-cert-file=tls.pem",
                "--tls-private-key-file=tls.key",
                "--token-auth-file=tokens",
                "--encryption-provider-config=encryption",
                "--service-account-issuer=https://127.0.0.1",
                "--service-account-key-file=tls.pem",
                "--service-account-signing-key-file=tls.key",
                "--service-cluster-ip-range=10.0.0.0/24",
            ])
            .env_clear()
            .current_dir(repo.dir.path())
            .spawn();
        let mut api = ApiServer {
            child: child.expect("it starts"),
            port,
            ca_file: repo.path("ca.pem"),
        };
        wait::until(3 * LIMIT, "kube-apiserver", || {
            assert_eq!(api.child.try_wait().expect("a status"), None);
            api.get("readyz").is_ok()
        });
        api
    }

    /// The error is the message of curl.
    fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let output = Command::new("curl")
            .args([
                "-sSf",
                "--http1.1",
                "-m30",
                "--noproxy",
                "*",
                "--cacert",
                &self.ca_file,
            ])
            .args([
                "-HAuthorization: Bearer token",
                "-HContent-Type: application/json",
            ])
            .args(["-X", method])
            .args((method != "GET").then(|| format!("-d{body}")))
            .arg(format!("https://127.0.0.1:{}/{path}", self.port))
            .output()
            .expect("curl starts");
        output
            .status
            .success()
            .then(|| serde_json::from_slice(&output.stdout).unwrap_or_default())
            .ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    fn assert_absent(&self, path: &str) {
        let why = self.get(path).expect_err(path);
        assert!(why.contains("error: 404"), "{path}: {why}");
    }

    fn get(&self, path: &str) -> Result<Value, String> {
        let mut object = self.send("GET", path, &json!({}))?;
        object["metadata"]["resourceVersion"].take();
        Ok(object)
    }

    /// Returns the object's path. Retries, because a new custom resource is not served at once.
    fn create(&self, collection: &str, name: &str, mut object: Value) -> String {
        object["metadata"]["name"] = name.into();
        wait::for_answer(LIMIT, collection, || {
            self.send("POST", collection, &object).ok()
        });
        format!("{collection}/{name}")
    }

    /// Defines a custom resource, and returns an empty object of it.
    fn define(&self, plural: &str, kind: &str, scope: &str) -> Value {
        let schema = json!({ "openAPIV3Schema": { "type": "object" } });
        let definition = json!({ "spec": {
            "group": "example.com", "scope": scope, "names": { "plural": plural, "kind": kind },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        } });
        let collection = "apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        self.create(collection, &format!("{plural}.example.com"), definition);
        json!({ "apiVersion": "example.com/v1", "kind": kind })
    }

    /// Creates a namespace with objects, and returns their paths.
    fn populate(&self, namespace: &str, widget: &Value) -> Vec<String> {
        let (pod, labels) = (
            json!({ "containers": [{ "name": "a", "image": "a" }] }),
            json!({ "app": "a" }),
        );
        let deployment = json!({
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod },
        });
        let mut paths = vec![self.create("api/v1/namespaces", namespace, json!({}))];
        for (group, plural, object) in [
            ("api", "serviceaccounts", json!({})),
            ("api", "configmaps", json!({ "data": labels })),
            ("api", "secrets", json!({ "stringData": labels })),
            (
                "api",
                "services",
                json!({ "spec": { "ports": [{ "port": 80 }] } }),
            ),
            ("api", "endpoints", json!({})),
            ("api", "pods", json!({ "spec": pod })),
            ("apis/apps", "deployments", json!({ "spec": deployment })),
            ("apis/coordination.k8s.io", "leases", json!({})),
            ("apis/rbac.authorization.k8s.io", "roles", json!({})),
            ("apis/example.com", "widgets", widget.clone()),
        ] {
            let collection = format!("{group}/v1/namespaces/{namespace}/{plural}");
            paths.push(self.create(&collection, "default", object));
        }
        paths
    }
}

#[test]
#[ignore = "integrations: starts a real kube-apiserver"]
fn a_real_api_server_serves_a_restored_namespace() {
    let repo = Repository::folder();
    let server = repo.launch().start();
    restores_a_namespace(&repo, &server, || until_stored(server.socket()));
}

#[test]
#[ignore = "integrations: starts a real kube-apiserver"]
fn a_trial_restores_a_namespace_to_real_etcd() {
    let (repo, server) = (Repository::folder(), trial::etcd());
    let mut trial = trial::Trial::with_backups(&repo, &server);
    restores_a_namespace(&repo, &server, || trial.until_stored(&server) as u64);
}

fn restores_a_namespace(
    repo: &Repository,
    server: &Server,
    mut stored_revision: impl FnMut() -> u64,
) {
    let program = need!(
        "kube-apiserver",
        programs::peer("kube-apiserver", "kube-apiserver")
    );
    let api = ApiServer::start(&program, repo, server);
    let widget = api.define("widgets", "Widget", "Namespaced");
    let [inside, mut outside] = ["shop", "shop-2"].map(|name| api.populate(name, &widget));
    outside.extend([
        api.create(
            "apis/example.com/v1/shop",
            "shop",
            api.define("shop", "Shop", "Cluster"),
        ),
        api.create(
            "apis/rbac.authorization.k8s.io/v1/clusterroles",
            "shop",
            json!({}),
        ),
        api.create("api/v1/namespaces/shop-2/configmaps", "shop", json!({})),
    ]);
    let before: Vec<_> = inside
        .iter()
        .map(|path| api.get(path).expect(path))
        .collect();
    let revision = stored_revision();

    // The steps of the namespace controller: delete the objects, then remove the finalizer.
    for path in inside.iter().chain(&outside).rev() {
        let mut deleted = api.send("DELETE", path, &json!({})).expect(path);
        if deleted["kind"] == "Namespace" {
            deleted["spec"]["finalizers"] = json!([]);
            api.send("PUT", &format!("{path}/finalize"), &deleted)
                .expect(path);
        }
        api.assert_absent(path);
    }
    stored_revision();
    ok(repo
        .ctl(server)
        .run(&["compact", &(revision + 1).to_string()]));

    let said = ok(undo(
        repo,
        server,
        &format!("--revision {revision} --kubernetes-namespace shop"),
    ));
    assert!(
        said.contains(&format!("Keys changed: {}.", inside.len())),
        "{said}"
    );
    for (path, object) in inside.iter().zip(before) {
        assert_eq!(api.get(path), Ok(object), "{path}");
        wait::until(LIMIT, "the watch cache", || {
            api.get(&format!("{path}?resourceVersion=0")).is_ok()
        });
    }
    for path in outside {
        api.assert_absent(&path);
    }
    api.create("api/v1/namespaces/shop/configmaps", "new", json!({}));
}
