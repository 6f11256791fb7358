"""The manual's procedures on three control plane nodes. Needs `run.py --nodes`.

The tests share one cluster and run in the order of their names. Each also runs alone, with `-k`.
"""

import json
import shlex
import ssl
import unittest
from functools import partial
from urllib.request import urlopen

from nodes import (
    CRI_SOCKET,
    ETCD_IMAGE,
    MANIFEST,
    NODES,
    PKI,
    QUORATE_IMAGE,
    STATE,
    BalancedNamespace,
    Node,
    keeping_ready,
    start_cluster,
    with_image,
)
from scenario import Scenario
from tools import KUBECTL, CommandFailed, Json, blocks, follow, run, until

FIRST, SECOND, THIRD = NODES
STOPPED = "/root/etcd-stopped.yaml"

[CONNECT] = blocks("Connect the API servers to all members", "migrate/migration")
[MIGRATE] = blocks("Migrate a node", "migrate/migration")
[STOP_FOR_ROLLBACK, ROLL_BACK] = blocks("Roll a node back", "migrate/migration")
[INSPECT] = blocks("Static pod manifests", "deploy/kubernetes")
[STOP, REJOIN, RECOVER] = blocks("Repair a control plane member", "deploy/kubernetes")


def eventually(node: Node, script: str) -> None:
    def succeeds() -> bool:
        try:
            node.shell(script)
        except CommandFailed as failure:
            raise ConnectionError(node.name) from failure
        return True

    until(f"{script!r} on {node.name}", succeeds)


def await_voter(node: Node) -> None:
    eventually(node, "curl -fsS -m 10 http://127.0.0.1:2381/readyz")
    eventually(node, "curl -fsS http://127.0.0.1:2381/metrics | grep '^etcd_server_is_learner 0'")


def migrate() -> None:
    for node in NODES:
        node.shell(MIGRATE, IMAGE=QUORATE_IMAGE)
        assert node.runs_quorate()


def roll_back(node: Node) -> None:
    node.shell(STOP_FOR_ROLLBACK)
    node.shell(ROLL_BACK, ETCD_IMAGE=ETCD_IMAGE)
    assert not node.runs_quorate()


def rejoin(node: Node, peer: Node) -> None:
    node.shell(REJOIN, PEER=peer.client_url)
    await_voter(node)


def status(node: Node) -> Json:
    return json.loads(node.shell(f"quorate status -w json {MANIFEST} || true"))


def await_finding(node: Node, command: str) -> Json:
    """Waits until `quorate status` on this node suggests the command."""

    def find() -> Json:
        found = (it for it in status(node)["findings"] if command in " ".join(it["commands"]))
        return next(found, None)

    return until(f"the advice to {command} on {node.name}", find)


def apply_remedy(node: Node, finding: Json) -> None:
    """Runs each command in a terminal, and confirms. `rejoin` may exit with status 3."""
    for command in finding["commands"]:
        node.shell(f"script -qec {shlex.quote(command)} /dev/null <<<y || [ $? = 3 ]")
    await_voter(node)


def serves_its_certificate(node: Node, name: str, port: int) -> bool:
    served = ssl.get_server_certificate((node.address, port), timeout=10)
    return served == node.path(f"{PKI}/etcd/{name}.crt").read_text()


class ControlPlane(unittest.TestCase):
    def begin(self, image: str) -> dict[str, int]:
        """Brings all members to this image, and returns their IDs."""
        start_cluster(image)
        if image == QUORATE_IMAGE:
            migrate()
        else:
            for node in filter(Node.runs_quorate, NODES):
                roll_back(node)

        self.api = BalancedNamespace("restricted")
        self.secrets: list[Json] = []
        return self.verify()

    def write(self) -> None:
        body = {"metadata": {"generateName": "s"}}
        self.secrets.append(until("a write", lambda: self.api.call("POST", "secrets", body)))

    def read(self, node: Node) -> dict[str, Json]:
        """The metadata of the Secrets, from one API server."""
        url = f"https://{node.address}:6443/api/v1/namespaces/{self.api.name}/secrets"
        with urlopen(url, context=self.api.tls, timeout=30) as response:
            return {it["metadata"]["name"]: it["metadata"] for it in json.load(response)["items"]}

    def verify(self) -> dict[str, int]:
        """Checks that every node has every acknowledged write. Returns the voters' IDs."""
        for node in NODES:
            await_voter(node)
            until(f"the API server of {node.name}", node.is_api_ready)
        self.write()

        prefix = f"/registry/secrets/{self.api.name}/"
        for node in NODES:
            served = until("the Secrets", partial(self.read, node))
            # The API server may answer from its cache, or from another member.
            stored = node.etcdctl("get", "--prefix", "--keys-only", prefix).split()
            for metadata in (secret["metadata"] for secret in self.secrets):
                self.assertEqual(served.get(metadata["name"]), metadata, node.name)
                self.assertIn(prefix + metadata["name"], stored, node.name)

        members = json.loads(FIRST.etcdctl("member", "list", "-w", "json"))["members"]
        self.assertCountEqual([it.get("name") for it in members], [node.name for node in NODES])
        return {member["name"]: member["ID"] for member in members}

    def assert_replaced(self, node: Node, before: dict[str, int]) -> None:
        changed = [name for name, now in self.verify().items() if now != before[name]]
        self.assertEqual(changed, [node.name])

    def test_1_migration_keeps_two_api_servers_ready(self) -> None:
        members = self.begin(ETCD_IMAGE)
        self.assertIn("can be migrated", FIRST.run("quorate", "migrate", "check", MANIFEST))
        with keeping_ready(2, self.api, self.secrets):
            migrate()
        self.assertEqual(self.verify(), members)
        for node in NODES:
            eventually(node, INSPECT)

    def test_2_rollback_uses_the_live_manifest_and_stops_at_an_error(self) -> None:
        start_cluster(ETCD_IMAGE)
        members = self.begin(QUORATE_IMAGE)
        with keeping_ready(2, self.api, self.secrets):
            # As after a restore, the default directory holds an abandoned copy.
            SECOND.shell(STOP_FOR_ROLLBACK)
            SECOND.run("cp", "-a", "/var/lib/etcd", "/var/lib/moved")
            SECOND.run("sed", "-i", "s|path: /var/lib/etcd$|path: /var/lib/moved|", STOPPED)
            valid = SECOND.path(STOPPED).read_text()

            SECOND.path(STOPPED).write_text(
                valid.replace("- etcd\n", "- etcd\n    - --console=off\n")
            )
            with self.assertRaisesRegex(CommandFailed, "--console"):
                SECOND.shell("set +e\n" + ROLL_BACK, ETCD_IMAGE=ETCD_IMAGE)
            self.assertFalse(SECOND.path(MANIFEST).exists())

            SECOND.path(STOPPED).write_text(valid)
            SECOND.shell(ROLL_BACK, ETCD_IMAGE=ETCD_IMAGE)
            self.assertFalse(SECOND.runs_quorate())
            self.assertFalse(SECOND.path("/var/lib/etcd/member/snap/db").exists())
            roll_back(FIRST)
            roll_back(THIRD)
        self.assertEqual(self.verify(), members)

    def test_3_api_servers_that_know_all_members_all_stay_ready(self) -> None:
        members = self.begin(ETCD_IMAGE)
        with keeping_ready(2, self.api, self.secrets):
            for node in NODES:
                node.shell(CONNECT, SERVERS=",".join(each.client_url for each in NODES))
        with keeping_ready(3, self.api, self.secrets):
            migrate()
        self.assertEqual(self.verify(), members)

    def test_4_reset_and_join_replace_a_member(self) -> None:
        members = self.begin(QUORATE_IMAGE)
        path = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config"
        old = self.api.call("GET", path)["data"]["ClusterConfiguration"]
        self.api.call(
            "PATCH", path, {"data": {"ClusterConfiguration": with_image(old, QUORATE_IMAGE)}}
        )

        THIRD.run("kubeadm", "reset", "--force", "--cri-socket", CRI_SOCKET)
        self.assertNotIn(THIRD.address, FIRST.etcdctl("member", "list"))
        eventually(FIRST, f"kubectl delete node --ignore-not-found {THIRD.name}")
        self.write()

        THIRD.join(FIRST)
        self.assert_replaced(THIRD, members)
        self.assertTrue(THIRD.runs_quorate())

    def test_5_renewed_certificates_are_served(self) -> None:
        members = self.begin(QUORATE_IMAGE)
        for node in NODES:
            for name, port in [("server", 2379), ("peer", 2380)]:
                file = node.path(f"{PKI}/etcd/{name}.crt")
                old = file.read_text()
                node.run("kubeadm", "certs", "renew", f"etcd-{name}")
                self.assertNotEqual(file.read_text(), old)
                until("the new certificate", partial(serves_its_certificate, node, name, port))
        self.assertEqual(self.verify(), members)

    def test_6_a_lost_node_returns_and_a_lost_directory_rejoins(self) -> None:
        members = self.begin(QUORATE_IMAGE)
        FIRST.kill()
        self.write()
        FIRST.start()
        self.assertEqual(self.verify(), members)

        # The first node's --initial-cluster names no other member.
        FIRST.shell(STOP)
        FIRST.run("rm", "-r", "/var/lib/etcd")
        self.write()
        rejoin(FIRST, SECOND)
        self.assert_replaced(FIRST, members)

    def rebuild(self, recover: str) -> None:
        for node in NODES:
            node.shell(STOP)
        SECOND.shell(recover)
        await_voter(SECOND)
        rejoin(FIRST, SECOND)
        rejoin(THIRD, SECOND)
        self.verify()

    def test_7_one_survivor_recovers_the_cluster(self) -> None:
        self.begin(QUORATE_IMAGE)
        self.rebuild(RECOVER)

    def test_8_a_restored_snapshot_reaches_every_api_server(self) -> None:
        self.begin(QUORATE_IMAGE)
        SECOND.etcdctl("snapshot", "save", "/root/snapshot.db")
        self.write()
        later = self.secrets.pop()["metadata"]["name"]

        self.rebuild(RECOVER.replace("--yes", "--yes --snapshot-file /root/snapshot.db"))
        for node in NODES:
            self.assertNotIn(later, self.read(node))

    def test_9_the_commands_of_status_repair_a_member_and_the_quorum(self) -> None:
        members = self.begin(QUORATE_IMAGE)
        # Otherwise the commands for another node's member would lack the manifest.
        setups = [it["report"]["installation"]["setup"] for it in status(FIRST)["members"]]
        self.assertEqual(setups, ["static-pod"] * len(NODES))

        FIRST.etcdctl("member", "remove", f"{members[THIRD.name]:x}")
        apply_remedy(THIRD, await_finding(THIRD, "quorate rejoin"))
        self.assert_replaced(THIRD, members)

        for node in [SECOND, THIRD]:
            node.shell(STOP)
        apply_remedy(FIRST, await_finding(FIRST, "quorate recover"))

        # One member returns with the data of the replaced cluster, and the other has lost it.
        SECOND.run("mv", STOPPED, MANIFEST)
        apply_remedy(SECOND, await_finding(SECOND, "quorate rejoin"))
        THIRD.run("rm", "-r", "/var/lib/etcd")
        rejoin(THIRD, FIRST)
        self.verify()


class Workload(Scenario):
    def setUp(self) -> None:
        start_cluster(QUORATE_IMAGE)
        # As the manual advises. Otherwise requests fail on every API server when a node is lost.
        for node in NODES:
            node.shell(CONNECT, SERVERS="https://127.0.0.1:2379")

        (STATE / "addons").touch()
        self.api = BalancedNamespace(self.profile)
        self.api.add_volumes(len(NODES))

    def test_the_chart_survives_a_drain_and_a_lost_node(self) -> None:
        follow("Install", REPOSITORY="quorate")
        self.start_writer()
        members = self.settle()
        pods = {pod.manifest["spec"]["nodeName"]: name for name, pod in self.api.pods().items()}
        self.assertCountEqual(pods, [node.name for node in NODES])

        # The evicted pod waits for its volume's node, so a second drain would break the quorum.
        run(KUBECTL, "drain", "--delete-emptydir-data", SECOND.name)
        with self.assertRaisesRegex(CommandFailed, "disruption budget"):
            run(KUBECTL, "drain", "--delete-emptydir-data", "--timeout=15s", THIRD.name)
        self.writer.await_progress()
        run(KUBECTL, "uncordon", SECOND.name, THIRD.name)
        self.assertEqual(self.settle(), members)

        THIRD.kill()
        self.writer.await_progress()
        eventually(FIRST, f"kubectl get node {THIRD.name} | grep NotReady")
        lost = pods[THIRD.name]
        self.api.add_volumes(1)
        run(KUBECTL, "delete", "pvc", "--wait=false", f"data-{lost}")
        run(KUBECTL, "delete", "pod", "--force", lost)
        changed = [name for name, now in self.settle().items() if now != members[name]]
        self.assertEqual(changed, [lost])
