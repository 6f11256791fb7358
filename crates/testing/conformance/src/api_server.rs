//! A real kube-apiserver, and requests to it.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::{Value, json};

use crate::certs::{Authority, CertSpec};
use crate::programs::Program;
use crate::server::free_ports;
use crate::wait;

const LIMIT: Duration = Duration::from_secs(60);

pub struct ApiServer {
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
    pub fn start(program: &Program, dir: &Path, members: &[SocketAddr]) -> ApiServer {
        let urls = Vec::from_iter(members.iter().map(|member| format!("http://{member}")));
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
            std::fs::write(dir.join(name), content).expect("a file");
        }
        let child = Command::new(&program.path)
            .arg(format!("--etcd-servers={}", urls.join(",")))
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
            .current_dir(dir)
            .spawn();
        let mut api = ApiServer {
            child: child.expect("it starts"),
            port,
            ca_file: dir.join("ca.pem").display().to_string(),
        };
        wait::until(3 * LIMIT, "kube-apiserver", || {
            assert_eq!(api.child.try_wait().expect("a status"), None);
            api.get("readyz").is_ok()
        });
        api
    }

    /// The error is the message of curl.
    pub fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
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

    pub fn assert_absent(&self, path: &str) {
        let why = self.get(path).expect_err(path);
        assert!(why.contains("error: 404"), "{path}: {why}");
    }

    pub fn get(&self, path: &str) -> Result<Value, String> {
        let mut object = self.send("GET", path, &json!({}))?;
        object["metadata"]["resourceVersion"].take();
        Ok(object)
    }

    /// Returns the object's path. Retries, because a new custom resource is not served at once.
    pub fn create(&self, collection: &str, name: &str, mut object: Value) -> String {
        object["metadata"]["name"] = name.into();
        wait::for_answer(LIMIT, collection, || {
            self.send("POST", collection, &object).ok()
        });
        format!("{collection}/{name}")
    }

    /// Defines a custom resource, and returns an empty object of it.
    pub fn define(&self, plural: &str, kind: &str, scope: &str) -> Value {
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
    pub fn populate(&self, namespace: &str, widget: &Value) -> Vec<String> {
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
