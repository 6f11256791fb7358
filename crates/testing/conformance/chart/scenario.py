"""The base class of tests that install the release `db`, each in a new namespace."""

import json
import os
import re
import signal
import ssl
import sys
import unittest
from base64 import b64decode
from urllib.request import urlopen

from kube import Namespace, Pod
from tools import CHART, HELM, KUBECTL, CommandFailed, Json, run, until
from writer import Writer


class Scenario(unittest.TestCase):
    name = "db-quorate"
    profile = "restricted"
    volumes = 10

    def setUp(self) -> None:
        self.api = Namespace(self.profile)
        self.api.add_volumes(self.volumes)

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult:
        """Prints events and logs after a failure, and frees the node."""
        assert result is not None
        super().run(result)
        if hasattr(self, "api"):
            if not result.wasSuccessful():
                print(run(KUBECTL, "events")[-800:], run(KUBECTL, "get", "pod"), file=sys.stderr)
                for pod in self.api.pods().values():
                    lines = [s[40:440] for s in pod.log().splitlines() if "rafthttp/" not in s]
                    print(f"--- {pod.name} {pod.ip}", *lines[-6:], sep="\n", file=sys.stderr)
            self.api.call("DELETE", f"/apis/apps/v1/namespaces/{self.api.name}/statefulsets")
        return result

    def apply(self, values: Json) -> None:
        """Installs the release, or adds to its values. Many releases must fit on the node."""
        values = {"resources": {"requests": {"cpu": "50m", "memory": "32Mi"}}} | values
        values["config"] = {"bcrypt-cost": 4} | values.get("config", {})
        run(HELM, "upgrade", "-i", "db", CHART, "--reuse-values", "-f-", stdin=json.dumps(values))

    def create_backup_claim(self) -> None:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"metadata": {"name": "backups"}, "spec": spec}
        self.api.call("POST", "persistentvolumeclaims", claim)

    def await_backup(self) -> None:
        def is_backed_up() -> bool:
            urls = (f"http://{pod.ip}:2381/metrics" for pod in self.api.pods().values())
            found = re.findall(r"\nquorate_backup_restorable_revision (\S+)", run("curl", *urls))
            return max(map(float, found)) >= int(header["revision"])

        header = json.loads(self.pod(0).exec("etcdctl", "get", "a", "-w", "json"))["header"]
        until("the upload", is_backed_up)

    def status(self, ordinal: int) -> str:
        """The output of `quorate status` on one line, whatever the health."""
        try:
            output = self.pod(ordinal).exec("quorate", "status", "--command-timeout=30s")
        except CommandFailed as failure:
            output = str(failure)
        return " ".join(output.split())

    def secret(self, name: str, key: str) -> str:
        return b64decode(self.api.get(f"secrets/{name}")["data"][key]).decode()

    def start_writer(self, password: str | None = None, tls: ssl.SSLContext | None = None) -> None:
        if password is None:
            password = self.secret(self.name, "root-password")
        secrets = {item["metadata"]["name"] for item in self.api.get("secrets")["items"]}
        if tls is None and (generated := f"{self.name}-client-tls") in secrets:
            tls = ssl.create_default_context(cadata=self.secret(generated, "ca.crt"))
            tls.check_hostname = False
        self.writer = Writer(self.api, password, tls)
        self.addCleanup(self.writer.close)

    def install(self, values: Json) -> dict[str, str]:
        self.apply(values)
        self.start_writer()
        return self.settle()

    def pod(self, ordinal: int) -> Pod:
        return until(f"pod {ordinal}", lambda: self.api.pods().get(f"{self.name}-{ordinal}"))

    def await_log(self, ordinal: int, text: str) -> None:
        until(f"{text!r} in log {ordinal}", lambda: text in self.pod(ordinal).log())

    def kill(self, *ordinals: int) -> None:
        """Ends the pods before they can handle SIGTERM, as the loss of their nodes does."""
        pids = [self.pod(ordinal).pid() for ordinal in ordinals]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        for ordinal, pid in zip(ordinals, pids, strict=True):
            self.api.call("DELETE", f"pods/{self.name}-{ordinal}?gracePeriodSeconds=0")
            os.kill(pid, signal.SIGKILL)

    def stop(self, *ordinals: int) -> None:
        """Kills the pods, and keeps them down until the next `set_unschedulable`."""
        self.api.set_unschedulable(*(f"{self.name}-{ordinal}" for ordinal in ordinals))
        self.kill(*ordinals)

    def delete(self, resource: str, *names: str, missing_ok: bool = False) -> None:
        """Waits by UID, because kubectl can hang if an object is recreated at once."""

        def uids() -> set[str]:
            found = (item["metadata"] for item in self.api.get(resource)["items"])
            return {item["uid"] for item in found if item["name"] in names}

        old = uids()
        run(KUBECTL, "delete", resource, "--wait=false", f"--ignore-not-found={missing_ok}", *names)
        until(f"the {resource} to be deleted", lambda: old.isdisjoint(uids()))

    def lose_volumes(self, *ordinals: int) -> None:
        names = {f"{self.name}-{ordinal}" for ordinal in ordinals}
        self.stop(*ordinals)
        self.delete("persistentvolumeclaims", *(f"data-{name}" for name in names))
        self.delete("pods", *names, missing_ok=True)

    def await_cluster_version(self) -> None:
        """A new etcd cluster is at 3.0 until its leader has reached every member."""

        def is_decided() -> bool:
            with urlopen(f"http://{self.pod(0).ip}:2379/version", timeout=10) as response:
                return b'"etcdcluster":"3.5.0"' in response.read()

        until("etcd's cluster version", is_decided)

    def settle(self) -> dict[str, str]:
        """Waits until exactly the replicas vote, checks their data, and returns their IDs."""
        ids: dict[str, str] = {}

        def is_settled() -> bool:
            found = self.api.get(f"statefulsets/{self.name}", "apis/apps")
            names = [f"{self.name}-{n}" for n in range(found["spec"]["replicas"])]
            status = found["status"]
            if status.get("observedGeneration") != found["metadata"]["generation"]:
                return False
            if status.get("readyReplicas") != len(names):
                return False
            pods = self.api.pods()
            labels = (pod.manifest["metadata"]["labels"] for pod in pods.values())
            revisions = {each["controller-revision-hash"] for each in labels}
            if sorted(pods) != names or revisions != {status["updateRevision"]}:
                return False
            if not all(pod.ready for pod in pods.values()):
                return False
            for pod in pods.values():
                self.writer.check(pod)
            members = self.writer.call(pods[names[0]], "cluster/member/list", {})["members"]
            ids.clear()
            ids.update({m.get("name", ""): m["ID"] for m in members if not m.get("isLearner")})
            return sorted(ids) == names and len(members) == len(names)

        self.writer.await_progress()
        until("every replica to be current, ready and a voter", is_settled)
        return ids
