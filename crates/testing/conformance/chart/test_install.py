"""The default installation. CI runs this module, so keep it short."""

from urllib.error import HTTPError

from scenario import Scenario
from tools import CHART, HELM, KUBECTL, CommandFailed, run
from writer import encode

# Values that only the API server's validation covers.
OPTIONAL_VALUES = {
    "podAntiAffinity": "hard",
    "affinity": {"nodeAffinity": {}},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "priorityClassName": "high",
    "podLabels": {"team": "1"},
    "podAnnotations": {"a": "true"},
    "imagePullSecrets": ["one", {"name": "two"}],
    "serviceAccount": {"name": "other", "annotations": {"a": "b"}},
    "service": {"annotations": {"a": "b"}},
    "networkPolicy": {"clientsFrom": [{"podSelector": {}}], "metricsFrom": [{"podSelector": {}}]},
    "backup": {"url": "s3://bucket/prod", "credentialsSecret": "bucket"},
    "metrics": {"dashboard": {"enabled": True}},
    "extraEnv": [{"name": "A", "value": "1"}],
    "extraVolumes": [{"name": "extra", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
}


class Install(Scenario):
    def test_the_default_cluster_is_protected_and_replaces_a_lost_volume(self) -> None:
        self.follow("Install", REPOSITORY="quorate")
        self.start_writer()
        before = self.settle()
        self.assertEqual(len(before), 3)
        with self.assertRaises(HTTPError) as anonymous:
            self.writer.post(self.pod(1), "kv/range", {"key": encode("greeting")})
        self.assertIn(b"user name is empty", anonymous.exception.read())
        with self.assertRaises(CommandFailed):
            run("curl", "-fsk", f"https://{self.pod(1).sandbox.ip}:2380/members")
        self.assertNotIn("unrecognized environment", self.pod(1).log.read_text())
        self.assertNotIn(self.writer.password, self.pod(1).log.read_text())
        with self.assertRaisesRegex(CommandFailed, "a quorum is alive"):
            self.pod(1).exec("quorate", "recover", "--dry-run")
        output = self.pod(1).exec("quorate", "recover", "--yes", "--if-state=db-quorate-1/1/1")
        self.assertIn("does not match", output)

        self.lose_volumes(0)
        after = self.settle()
        self.assertEqual([name for name in before if before[name] != after[name]], ["db-quorate-0"])
        self.assertIn("hello", self.pod(0).exec("etcdctl", "get", "greeting"))

    def test_generated_secrets_are_never_replaced(self) -> None:
        def secrets() -> list[str]:
            return [
                self.secret(self.name, "root-password"),
                self.secret(f"{self.name}-peer-tls", "tls.key"),
            ]

        self.apply({"replicaCount": 0})
        before = secrets()
        self.apply(OPTIONAL_VALUES)
        run(HELM, "rollback", "db", "1")
        run(HELM, "uninstall", "db")
        self.apply({"replicaCount": 0})
        rendered = run(HELM, "template", "db", CHART, "--show-only=templates/secrets.yaml")
        with self.assertRaisesRegex(CommandFailed, "immutable"):
            run(KUBECTL, "apply", "-f-", stdin=rendered)
        for values, message in [
            ({"auth": {"rootPassword": "other"}}, "etcdctl user passwd root"),
            ({"tls": {"peer": {"enabled": False}}}, "the peer URL must remain https"),
            ({"fullnameOverride": "other"}, "set fullnameOverride=db-quorate"),
        ]:
            with self.assertRaisesRegex(CommandFailed, message):
                self.apply(values)
        self.assertEqual(secrets(), before)
