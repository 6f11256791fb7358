"""The base class of tests that install the release `db`, each in a new namespace."""

import functools
import itertools
import json
import re
import shlex
import ssl
import sys
import unittest
from base64 import b64decode
from string import Template

from control_plane import ControlPlane, Namespace
from kubelet import Kubelet, Pod
from tools import CHART, HELM, KUBECTL, REPOSITORY, Json, run, until
from writer import Writer

NAMESPACE_NUMBERS = itertools.count()
control_plane = functools.cache(ControlPlane)


class Scenario(unittest.TestCase):
    name = "db-quorate"

    def setUp(self) -> None:
        self.api = Namespace(control_plane(), f"test-{next(NAMESPACE_NUMBERS)}")
        self.kubelet = Kubelet(self.api)
        self.addCleanup(self.kubelet.close)

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult:
        """Prints the last pods' logs after a failure."""
        assert result is not None
        before = len(result.errors + result.failures)
        super().run(result)
        if len(result.errors + result.failures) > before and hasattr(self, "kubelet"):
            for pod in list(self.kubelet.history.values())[-6:]:
                lines = [s[:500] for s in pod.log.read_text().splitlines() if "rafthttp/" not in s]
                print(f"--- {pod.name} {pod.sandbox.ip}", *lines[-12:], sep="\n", file=sys.stderr)
        return result

    def apply(self, values: Json) -> None:
        """Installs the release, or adds to its values."""
        run(HELM, "upgrade", "-i", "db", CHART, "--reuse-values", "-f-", stdin=json.dumps(values))

    def follow(self, heading: str, block: int = 0, stdin: str = "", **variables: object) -> str:
        """Runs a command block of docs/helm.md, and returns its output."""
        manual = (REPOSITORY / "docs/helm.md").read_text()
        section = manual.split(f"# {heading}\n")[1].split("\n#")[0]
        output = ""
        for line in re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[block].splitlines():
            match [Template(word).substitute(variables) for word in shlex.split(line)]:
                case ["kubectl", "exec", *words]:
                    end = words.index("--")
                    pod = self.kubelet.pods()[words[end - 1]]
                    output += pod.exec(*words[end + 1 :], stdin=stdin)
                case [program, *words]:
                    output += run({"helm": HELM, "kubectl": KUBECTL}[program], *words)
        return output

    def secret(self, name: str, key: str) -> str:
        return b64decode(self.api.get(f"secrets/{name}")["data"][key]).decode()

    def start_writer(self, password: str | None = None, tls: ssl.SSLContext | None = None) -> None:
        if password is None:
            password = self.secret(self.name, "root-password")
        self.writer = Writer(self.kubelet, password, tls)
        self.addCleanup(self.writer.close)

    def install(self, values: Json) -> dict[str, str]:
        self.apply(values)
        self.start_writer()
        return self.settle()

    def pod(self, ordinal: int) -> Pod:
        until(f"pod {ordinal}", lambda: f"{self.name}-{ordinal}" in self.kubelet.pods())
        return self.kubelet.pods()[f"{self.name}-{ordinal}"]

    def await_log(self, ordinal: int, text: str) -> None:
        until(f"{text!r} in log {ordinal}", lambda: text in self.pod(ordinal).log.read_text())

    def kill(self, *ordinals: int) -> None:
        pods = [self.pod(ordinal) for ordinal in ordinals]
        for pod in pods:
            pod.kill()
        until("the pods to end", lambda: not any(pod.connected for pod in pods))

    def lose_volumes(self, *ordinals: int) -> None:
        names = {f"{self.name}-{ordinal}" for ordinal in ordinals}
        self.kubelet.unschedulable |= names
        self.kill(*ordinals)
        claims = [f"data-{name}" for name in names]

        def uids() -> set[str]:
            found = (item["metadata"] for item in self.api.get("persistentvolumeclaims")["items"])
            return {claim["uid"] for claim in found if claim["name"] in claims}

        # The controller may recreate a claim at once, so its name need not disappear.
        old = uids()
        run(KUBECTL, "delete", "pvc", "--wait=false", *claims)
        until("the claims to be deleted", lambda: old.isdisjoint(uids()))
        run(KUBECTL, "delete", "pod", "--ignore-not-found", *names)
        self.kubelet.unschedulable -= names

    def settle(self) -> dict[str, str]:
        """Waits until exactly the replicas vote, checks their data, and returns their IDs."""
        ids: dict[str, str] = {}

        def is_settled() -> bool:
            found = self.api.get(f"statefulsets/{self.name}", "apis/apps")
            names = [f"{self.name}-{n}" for n in range(found["spec"]["replicas"])]
            status, pods = found["status"], self.kubelet.pods()
            if status.get("observedGeneration") != found["metadata"]["generation"]:
                return False
            revisions = {p.metadata["labels"]["controller-revision-hash"] for p in pods.values()}
            if sorted(pods) != names or revisions != {status["updateRevision"]}:
                return False
            if not all(pod.ready and self.writer.check(pod) for pod in pods.values()):
                return False
            members = self.writer.call(pods[names[0]], "cluster/member/list", {})["members"]
            ids.clear()
            ids.update({m.get("name", ""): m["ID"] for m in members if not m.get("isLearner")})
            return sorted(ids) == names and len(members) == len(names)

        self.writer.await_progress()
        until("every replica to be current, ready and a voter", is_settled)
        return ids
