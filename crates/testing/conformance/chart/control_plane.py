"""A real kube-apiserver and kube-controller-manager on the pods' bridge."""

import json
import ssl
from urllib.request import Request, urlopen

from tools import ETCD, KUBECTL, PEERS, SCRATCH, Json, certificate, run, spawn, until

ADDRESS = "10.244.0.1"
PORT = 6443
BRIDGE = "pods"
TOKEN = "admin"
CONTROLLERS = "statefulset,garbagecollector,root-ca-cert-publisher,pvc-protection,disruption"


class ControlPlane:
    def __init__(self) -> None:
        run("ip", "link", "set", "lo", "up")
        # Without a fixed MAC address, the bridge changes it as pods come and go.
        run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{ADDRESS}/16", "dev", BRIDGE)
        tls = certificate("/CN=apiserver", f"IP:{ADDRESS}", certificate("/CN=kubernetes"))
        self.tls = ssl.create_default_context(cafile=tls / "ca.crt")
        (SCRATCH / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
        spawn(ETCD, "--unsafe-no-fsync")
        spawn(
            PEERS / "kube-apiserver/kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={ADDRESS}",
            f"--secure-port={PORT}",
            f"--tls-cert-file={tls}/tls.crt",
            f"--tls-private-key-file={tls}/tls.key",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            f"--service-account-issuer=https://{ADDRESS}",
            f"--service-account-key-file={tls}/tls.crt",
            f"--service-account-signing-key-file={tls}/tls.key",
            "--service-cluster-ip-range=10.96.0.0/24",
        )
        server = [f"--server=https://{ADDRESS}:{PORT}", f"--certificate-authority={tls}/ca.crt"]
        run(KUBECTL, "config", "set-cluster", "test", *server)
        run(KUBECTL, "config", "set-credentials", "test", f"--token={TOKEN}")
        run(KUBECTL, "config", "set-context", "test", "--cluster=test", "--user=test")
        run(KUBECTL, "config", "use-context", "test")
        until("kube-apiserver", lambda: self.call("GET", "/readyz"))
        spawn(
            PEERS / "kube-apiserver/kube-controller-manager",
            "--kubeconfig=.kube/config",
            f"--controllers={CONTROLLERS}",
            f"--root-ca-file={tls}/ca.crt",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def call(self, method: str, path: str, body: Json = None) -> Json:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
        data = None if body is None else json.dumps(body).encode()
        request = Request(f"https://{ADDRESS}:{PORT}{path}", data, headers, method=method)
        with urlopen(request, context=self.tls, timeout=60) as response:
            is_json = response.headers.get_content_type() == "application/json"
            return json.load(response) if is_json else response.read()


class Namespace:
    """A new namespace that enforces `restricted`. It becomes the default of kubectl and Helm."""

    def __init__(self, plane: ControlPlane, name: str) -> None:
        self.plane, self.name = plane, name
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        run(KUBECTL, "config", "set-context", "--current", f"--namespace={name}")

    def call(self, method: str, path: str, body: Json = None) -> Json:
        return self.plane.call(method, f"/api/v1/namespaces/{self.name}/{path}", body)

    def get(self, path: str, group: str = "api") -> Json:
        return self.plane.call("GET", f"/{group}/v1/namespaces/{self.name}/{path}")
