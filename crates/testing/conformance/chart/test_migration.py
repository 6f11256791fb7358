"""The image in the place of etcd's, with the commands of docs/migrate/migration.md."""

import json
import re
from pathlib import Path
from urllib.request import urlopen

from scenario import Scenario
from tools import IMAGE, KUBECTL, CommandFailed, Json, blocks, follow, run, until

ETCD_IMAGE = "localhost/etcd:3.5.1"


class Pods(Scenario):
    name = "etcd"
    profile = "baseline"

    def create(self, count: int, user: int | None, image: str, mount: str, data: str) -> None:
        domain = f"etcd.{self.api.name}.svc.cluster.local"
        members = ",".join(f"etcd-{n}=http://etcd-{n}.{domain}:2380" for n in range(count))
        container = {
            "name": "etcd",
            "image": image,
            "command": ["/usr/local/bin/etcd"],
            "args": [
                "--name=$(POD)",
                f"--data-dir={data}",
                "--listen-peer-urls=http://0.0.0.0:2380",
                "--listen-client-urls=http://0.0.0.0:2379",
                f"--initial-advertise-peer-urls=http://$(POD).{domain}:2380",
                f"--advertise-client-urls=http://$(POD).{domain}:2379",
                f"--initial-cluster={members}",
            ],
            "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            "readinessProbe": {"httpGet": {"path": "/health", "port": 2379}, "timeoutSeconds": 5},
            "resources": {"requests": {"cpu": "50m"}},
            "volumeMounts": [{"name": "data", "mountPath": mount}],
        }
        labels, metadata = {"app": "etcd"}, {"name": "etcd"}
        pod = {"securityContext": {"runAsUser": user, "fsGroup": user}, "containers": [container]}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        spec = {
            "replicas": count,
            "serviceName": "etcd",
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        service = {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": labels}
        service["ports"] = [{"port": 2380}]
        self.api.call("POST", "services", {"metadata": metadata, "spec": service})
        path = f"/apis/apps/v1/namespaces/{self.api.name}/statefulsets"
        self.api.call("POST", path, {"metadata": metadata, "spec": spec})
        self.start_writer("")

    def assert_runs(self, program: str, user: int) -> None:
        for pod in self.api.pods().values():
            self.assertEqual(Path(f"/proc/{pod.pid()}/exe").readlink().name, program)
            self.assertIn(f"Uid:\t{user}\t", Path(f"/proc/{pod.pid()}/status").read_text())

    def test_a_statefulset_of_another_user_rolls_to_the_image_and_back(self) -> None:
        self.create(3, 1001, ETCD_IMAGE, "/data", "/data")
        members = self.settle()
        self.await_cluster_version()
        for block, program in enumerate(["quorate", "etcd"]):
            follow("A StatefulSet", block, "migrate/migration", IMAGE=IMAGE, ETCD_IMAGE=ETCD_IMAGE)
            self.assertEqual(self.settle(), members)
            self.assert_runs(program, 1001)

    def test_the_image_hides_no_volume_at_a_parent_path(self) -> None:
        self.create(1, None, ETCD_IMAGE, "/var/lib", "/var/lib/etcd")
        self.settle()
        follow("A StatefulSet", 0, "migrate/migration", IMAGE=IMAGE)
        self.settle()
        self.delete("pods", "etcd-0")
        self.settle()
        self.assert_runs("quorate", 0)

    def test_any_user_can_run_the_image_without_a_data_volume(self) -> None:
        self.create(1, 4711, IMAGE, "/unused", "default.etcd")
        self.settle()
        self.assert_runs("quorate", 4711)

    def test_root_becomes_the_images_user_on_its_volume(self) -> None:
        self.create(1, 10001, IMAGE, "/var/lib/etcd", "default.etcd")
        self.settle()
        patch = {"spec": {"template": {"spec": {"securityContext": None}}}}
        run(KUBECTL, "patch", "statefulset/etcd", "-p", json.dumps(patch))
        self.settle()
        self.assert_runs("quorate", 10001)


class Kubeadm(Scenario):
    """Needs `run.py --kubeadm`."""

    def metrics(self) -> str:
        with urlopen("http://127.0.0.1:2381/metrics", timeout=30) as response:
            return str(response.read().decode())

    def add_object(self, name: str, earlier: list[Json]) -> list[Json]:
        """Checks that the earlier objects have their UIDs and revisions."""
        until("the API server", lambda: self.api.get("secrets"))
        self.assertEqual(self.api.get("secrets")["items"], earlier)
        self.api.call("POST", "secrets", {"metadata": {"name": name}})
        return list(self.api.get("secrets")["items"])

    def test_the_control_plane_migrates_upgrades_and_rolls_back(self) -> None:
        # Only this directory and the data directory are mounted in the pod.
        backups = Path("/etc/kubernetes/pki/etcd/backups")
        backups.mkdir()
        backups.with_name("backup.env").touch(0o600)
        [settings] = blocks("Keep Quorate across kubeadm upgrades", "deploy/kubernetes", "yaml")
        settings = settings.replace("REGISTRY", "localhost")
        settings = settings.replace("s3://bucket/prod", f"file://{backups}")
        image = "localhost/quorate/etcd:" + re.findall(r"imageTag: (\S+)", settings)[0]
        [imported] = (name for name in run("ctr", "images", "ls", "-q").split() if IMAGE in name)
        run("ctr", "images", "tag", imported, image)
        objects = self.add_object("a", [])
        [member] = re.findall(r"\netcd_server_id.*", self.metrics())

        servers = "https://10.200.0.1:2379"
        follow("Connect the API servers to all members", 0, "migrate/migration", SERVERS=servers)
        follow("Migrate a node", 0, "migrate/migration", IMAGE=image)
        self.assertIn("\nquorate_", self.metrics())
        self.assertIn(member, self.metrics())
        objects = self.add_object("b", objects)

        path = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config"
        config = self.api.call("GET", path)["data"]["ClusterConfiguration"]
        config = re.sub(r"(?m)^etcd:\n( .*\n)*", settings, config)
        self.api.call("PATCH", path, {"data": {"ClusterConfiguration": config}})
        version = run("kubeadm", "version", "-o", "short").strip()
        run("kubeadm", "upgrade", "apply", version, "--yes", "--skip-phases=preflight,addon")
        self.assertIn(image, Path("/etc/kubernetes/manifests/etcd.yaml").read_text())
        until("a backup", lambda: re.search(r"backup_restorable_revision [1-9]", self.metrics()))
        objects = self.add_object("c", objects)

        # The upgrade has written Quorate's backup flags, and flags that etcd 3.5 lacks.
        follow("Roll a node back", 0, "migrate/migration")
        with self.assertRaisesRegex(CommandFailed, "--backup-url") as refusal:
            follow("Roll a node back", 1, "migrate/migration", ETCD_IMAGE=ETCD_IMAGE)
        self.assertFalse(Path("/etc/kubernetes/manifests/etcd.yaml").exists())
        for flag in re.findall(r"--[\w-]+", str(refusal.exception)):
            run("sed", "-i", f"/- {flag}=/d", "/root/etcd-stopped.yaml")
        follow("Roll a node back", 1, "migrate/migration", ETCD_IMAGE=ETCD_IMAGE)
        self.assertNotIn("\nquorate_", self.metrics())
        self.assertIn(member, self.metrics())
        self.add_object("d", objects)
