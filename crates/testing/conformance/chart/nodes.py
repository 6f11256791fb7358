"""Three kubeadm control plane nodes, as seen from the switch of `run.py --nodes`.

The nodes outlive the test process that starts them, and end with the switch.
"""

import json
import os
import re
import signal
import ssl
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from threading import Event
from urllib.request import urlopen

from kube import VOLUMES, Namespace
from tools import IMAGE, SHELL_PRELUDE, Json, blocks, run, until

STATE = Path(os.environ["NODE"])
BALANCER = "10.200.0.100:6443"
PKI = "/etc/kubernetes/pki"
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
CRI_SOCKET = "unix:///run/containerd/containerd.sock"

[SETTINGS] = blocks("Keep Quorate across kubeadm upgrades", "deploy/kubernetes", "yaml")
QUORATE_IMAGE: str = "localhost/quorate/etcd:" + re.findall(r"imageTag: (\S+)", SETTINGS)[0]
ETCD_IMAGE = "localhost/etcd:" + run("etcd", "--version").split()[2]


def with_image(configuration: str, image: str) -> str:
    """Selects the store's image in kubeadm's ClusterConfiguration."""
    repository, tag = image.split("/etcd:")
    local = {"dataDir": "/var/lib/etcd", "imageRepository": repository, "imageTag": tag}
    return re.sub(
        r"(?m)^etcd:.*\n( .*\n)*", f"etcd:\n  local: {json.dumps(local)}\n", configuration
    )


@dataclass(frozen=True)
class Node:
    number: int

    @property
    def name(self) -> str:
        return f"n{self.number}"

    @property
    def address(self) -> str:
        return f"10.200.0.{self.number}"

    @property
    def client_url(self) -> str:
        return f"https://{self.address}:2379"

    @property
    def state(self) -> Path:
        return STATE / self.name

    def pid(self) -> int:
        """Its first process. Raises OSError unless the node is running."""
        parent = int((self.state / "pid").read_text())
        for child in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
            return int(child)
        raise ProcessLookupError(self.name)

    def path(self, path: str | Path) -> Path:
        return Path(f"/proc/{self.pid()}/root{path}")

    def run(self, *command: str | Path) -> str:
        enter = ["nsenter", "-t", str(self.pid()), "-m", "-n", "-p", "-u", "-i", "-C"]
        env = {"KUBECONFIG": "/etc/kubernetes/admin.conf", "PATH": f"/run/bin:{os.environ['PATH']}"}
        return run(*enter, *command, env=os.environ | env)

    def shell(self, script: str, **variables: str) -> str:
        assignments = (f"{name}={value}" for name, value in variables.items())
        return self.run("env", *assignments, "bash", "-c", SHELL_PRELUDE + script)

    def etcdctl(self, *arguments: str) -> str:
        client = f"{PKI}/etcd/healthcheck-client"
        flags = [f"--cacert={PKI}/etcd/ca.crt", f"--cert={client}.crt", f"--key={client}.key"]
        flags += [f"--endpoints={self.client_url}", "--dial-timeout=30s", "--command-timeout=30s"]
        return self.run("quorate", "etcdctl", *flags, *arguments)

    def runs_quorate(self) -> bool:
        return "\nquorate_" in self.run("curl", "-fsS", "http://127.0.0.1:2381/metrics")

    def is_api_ready(self) -> bool:
        tls = ssl.create_default_context(cafile=f"{PKI}/ca.crt")
        try:
            with urlopen(f"https://{self.address}:6443/readyz", context=tls, timeout=5):
                return True
        except OSError, HTTPException:
            return False

    def start(self) -> None:
        """Boots the node with the files of its last run, and connects it to the switch."""
        self.state.mkdir(exist_ok=True)
        script = Path(__file__).with_name("node.sh")
        with open(f"/var/log/{self.name}.log", "a") as log:
            command = [str(script), str(self.state), self.name, "30", "sleep", "infinity"]
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def has_booted() -> bool:
            assert process.poll() is None, f"{self.name} exited"
            assert not self.path("/run/failed").exists(), f"{self.name} failed to boot"
            # Until the node has mounted its own /run, that path shows the switch's.
            return self.path("/run/bin").exists() and self.path("/run/ready").exists()

        until(self.name, has_booted)
        self.run("ctr", "images", "tag", "--force", f"docker.io/library/{IMAGE}", QUORATE_IMAGE)
        move = ["ip", "link", "set", "node1", "netns", "1", "name", self.name]
        run("nsenter", "-t", str(self.pid()), "-n", *move)
        run("ip", "link", "set", self.name, "master", "switch", "up")

    def kill(self) -> None:
        """Disconnects the node first, so that its peers see no closed connections."""
        run("ip", "link", "delete", self.name)
        os.kill(self.pid(), signal.SIGKILL)
        until(f"the end of {self.name}", lambda: not (self.state / "pid").exists())

    def init(self, image: str) -> None:
        file = self.state / "kubeadm.yaml"
        file.write_text(with_image(file.read_text(), image))
        self.run("kubeadm", "init", "--config", file, "--skip-token-print")

    def join(self, through: Node) -> None:
        shared = "kubernetes/pki/{{ca,front-proxy-ca,etcd/ca}.{crt,key},sa.{key,pub}}"
        archive = self.state / "pki.tar"
        through.shell(f'tar -C /etc -cf "$ARCHIVE" {shared}', ARCHIVE=str(archive))
        self.run("tar", "-C", "/etc", "-xf", archive)

        words = through.run("kubeadm", "token", "create", "--print-join-command").split()
        token = {"apiServerEndpoint": BALANCER, "token": words[4], "caCertHashes": [words[6]]}
        configuration = {
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "JoinConfiguration",
            "discovery": {"bootstrapToken": token},
            "controlPlane": {"localAPIEndpoint": {"advertiseAddress": self.address}},
            "nodeRegistration": {"taints": [], "imagePullPolicy": "Never", "criSocket": CRI_SOCKET},
            "skipPhases": ["preflight"],
        }
        file = self.state / "join.json"
        file.write_text(json.dumps(configuration))
        self.run("kubeadm", "join", "--config", file)
        until(f"the API server of {self.name}", self.is_api_ready)


NODES = [Node(1), Node(2), Node(3)]


def start_cluster(image: str) -> None:
    """Creates the cluster with this store, unless an earlier test has created it."""
    first, *others = NODES
    if first.state.exists():
        return
    with ThreadPoolExecutor() as pool:
        list(pool.map(Node.start, NODES))

    first.init(image)
    Path(PKI).mkdir()
    for file in ["/etc/kubernetes/super-admin.conf", f"{PKI}/ca.crt"]:
        Path(file).write_bytes(first.path(file).read_bytes())
    for node in others:
        node.join(first)


class BalancedNamespace(Namespace):
    """A namespace behind the load balancer, with volumes on each node in turn."""

    def call(self, method: str, path: str, body: Json = None) -> Json:
        try:
            return super().call(method, path, body)
        except HTTPException as error:
            raise ConnectionError(path) from error

    def get(self, path: str, group: str = "api") -> Json:
        """Retries, because the balancer takes seconds to notice a lost API server."""
        return until(path, lambda: Namespace.get(self, path, group))

    def create_volume(self, name: str) -> Json:
        node = NODES[self.volume_count % len(NODES)]
        node.path(VOLUMES / name).mkdir(parents=True)
        return {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]}


@contextmanager
def keeping_ready(count: int, api: Namespace, secrets: list[Json]) -> Iterator[None]:
    """Asserts that `count` API servers stay ready, and meanwhile appends new Secrets."""
    stopped = Event()
    samples: list[tuple[str, list[bool]]] = []

    def sample() -> None:
        while not stopped.wait(0.5):
            samples.append((time.strftime("%T"), list(pool.map(Node.is_api_ready, NODES))))

    def write() -> None:
        while not stopped.wait(1):
            with suppress(OSError):
                secrets.append(api.call("POST", "secrets", {"metadata": {"generateName": "s"}}))

    before = len(secrets)
    with ThreadPoolExecutor(2 + len(NODES)) as pool:
        workers = [pool.submit(sample), pool.submit(write)]
        try:
            yield
        finally:
            stopped.set()
            for worker in workers:
                worker.result()

    assert samples and len(secrets) > before, "no sample or no acknowledged write"
    outages = [(at, ready) for at, ready in samples if sum(ready) < count]
    assert not outages, f"{len(outages)} of {len(samples)} samples below {count}: {outages[:20]}"
