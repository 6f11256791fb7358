"""Backups, TLS, credentials and monitoring of a running release."""

import json
import re
import ssl
import subprocess
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

from scenario import Scenario
from test_render import MONITORED, panel_queries, render
from tools import (
    CHART,
    HELM,
    KUBECTL,
    PEERS,
    CommandFailed,
    Json,
    blocks,
    certificate,
    follow,
    new_directory,
    run,
    until,
)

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


def prometheus(path: str, **parameters: str) -> Json:
    with urlopen(f"http://127.0.0.1:9090/api/v1/{path}?{urlencode(parameters)}") as response:
        return json.load(response)["data"]


class Features(Scenario):
    def put_secret(self, name: str, files: Path) -> None:
        create = ["create", "secret", "generic", name, f"--from-file={files}", "--dry-run=client"]
        run(KUBECTL, "apply", "-f-", stdin=run(KUBECTL, *create, "-ojson"))

    def test_empty_volumes_wait_and_then_restore_encrypted_backups(self) -> None:
        key = new_directory() / "key.txt"
        run(PEERS / "age/age-keygen", "-o", key)
        recipients = run(PEERS / "age/age-keygen", "-y", key).split()
        self.put_secret("age", key)
        self.create_backup_claim()
        backup = {"existingClaim": "backups", "recipients": recipients, "identitySecret": "age"}
        self.install({"backup": backup})
        saved = list(self.writer.acknowledged)
        self.await_backup()

        self.lose_volumes(0, 1, 2)
        self.await_log(0, "backup.restore=true")
        self.assertFalse(self.pod(0).ready)
        self.assertEqual(len(self.writer.cluster_ids), 1)
        self.writer.acknowledged, self.writer.cluster_ids = saved, set()
        follow("Restore")
        self.settle()
        # The value stays set, and must not restore beside a live cluster.
        self.lose_volumes(0)
        self.settle()

    def test_certificates_from_secrets_are_enforced_and_reloaded(self) -> None:
        # A shared CA is the harder case: a client's certificate must not open the peer port.
        ca = certificate("/CN=shared")
        names = f"DNS:*.db-quorate-headless.{self.api.name}.svc.cluster.local"
        peer, app = certificate("/CN=peer", names, ca), certificate("/O=app", "DNS:app", ca)
        self.put_secret("peer", peer)
        self.put_secret("client", certificate("/CN=server", names, ca))
        client = {"enabled": True, "existingSecret": "client", "requireCertificate": True}
        self.apply({"tls": {"client": client, "peer": {"existingSecret": "peer"}}})
        tls = ssl.create_default_context(cafile=ca / "ca.crt")
        tls.check_hostname = False
        tls.load_cert_chain(app / "tls.crt", app / "tls.key")
        self.start_writer(tls=tls)
        self.settle()
        pod = self.pod(0)
        until("a healthy status", lambda: "is healthy. 3 of 3" in self.status(0))

        def connect(port: int, files: Path | None) -> str:
            flags = ["--cert", f"{files}/tls.crt", "--key", f"{files}/tls.key"] if files else []
            url = f"https://{pod.ip}:{port}/version"
            return run("curl", "-fkv", "--stderr", "-", *flags, url)

        self.assertIn("etcdserver", connect(2380, peer))
        self.assertRaises(CommandFailed, connect, 2380, app)
        self.assertRaises(CommandFailed, connect, 2379, None)
        self.put_secret("client", certificate("/CN=renewed", names, ca))
        # A change of the pod makes the kubelet update its Secrets at once.
        run(KUBECTL, "annotate", "pod", pod.name, "renewed=true")
        until("the renewed certificate", lambda: "CN=renewed" in connect(2379, app))
        self.assertEqual(self.pod(0).restarts, 0)

    def test_the_password_and_generated_certificates_can_be_replaced(self) -> None:
        auth = {"rootPassword": " a:b $(POD_NAME) $$ \"'\\#,密码", "jwt": {"enabled": True}}
        self.apply({"auth": auth, "tls": {"client": {"enabled": True}}})
        old_ca = self.secret("db-quorate-client-tls", "ca.crt")
        tls = ssl.create_default_context(cadata=old_ca)
        tls.check_hostname = False
        self.start_writer(str(auth["rootPassword"]), tls)
        members = self.settle()

        follow("Secrets", stdin="007\n", PASSWORD="007")
        self.writer.password = "007"
        self.assertEqual(self.settle(), members)
        follow("TLS")
        new_ca = self.secret("db-quorate-client-tls", "ca.crt")
        self.assertNotIn(new_ca, [old_ca, self.secret("db-quorate-peer-tls", "ca.crt")])
        tls.load_verify_locations(cadata=new_ca)
        self.assertEqual(self.settle(), members)
        self.assertEqual(follow("Install", 1).count("is healthy"), 3)
        self.assertIn("root", self.pod(0).exec("etcdctl", "user", "list"))

    def test_prometheus_fills_every_panel_and_alerts_on_a_lost_quorum(self) -> None:
        def alerts() -> set[str]:
            return {alert["labels"]["alertname"] for alert in prometheus("alerts")["alerts"]}

        def has_data(query: str) -> bool:
            return bool(
                prometheus("query", query=query.replace("$__rate_interval", "1m"))["result"]
            )

        self.create_backup_claim()
        self.install({"backup": {"existingClaim": "backups"}})
        objects, directory = render(MONITORED, namespace=self.api.name), new_directory()
        targets = [
            {"targets": [f"{pod.ip}:2381"], "labels": {"namespace": self.api.name}}
            for pod in self.api.pods().values()
        ]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules"],
            "scrape_configs": [{"job_name": "db-quorate-headless", "static_configs": targets}],
        }
        (directory / "rules").write_text(json.dumps(objects["PrometheusRule/db-quorate"]["spec"]))
        (directory / "config").write_text(json.dumps(config))
        server = subprocess.Popen(["prometheus", "--config.file=config"], cwd=directory)
        self.addCleanup(server.kill)
        until("data in every panel", lambda: all(map(has_data, panel_queries(objects))))
        until("no alerts", lambda: not alerts() - {"QuorateSlowDisk"})
        [group] = prometheus("rules")["groups"]
        self.assertEqual({rule["health"] for rule in group["rules"]}, {"ok"})

        self.stop(1, 2)
        expected = {"QuorateNoLeader", "QuorateMemberDown", "QuorateBackupStopped"}
        until("the alerts", lambda: expected <= alerts())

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
        self.apply({"replicaCount": 0, "networkPolicy": OPTIONAL_VALUES["networkPolicy"]})
        flags = ["-f-", "--show-only=templates/secrets.yaml"]
        choices = blocks("Client access", language="yaml")[0]
        rendered = run(HELM, "template", "db", CHART, *flags, stdin=choices)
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

    def test_the_values_for_other_charts_name_a_working_endpoint_and_password(self) -> None:
        heading = "APISIX and Milvus"
        for block, values in enumerate(blocks(heading, language="yaml")[:2]):
            follow(heading, block, REPOSITORY="quorate")
            [name] = re.findall(r"([-\w]+):2379", values)
            run(KUBECTL, "rollout", "status", f"statefulset/{name}")
            secret = re.findall(r"(?:existingSecret|secretPasswordKey): (\S+)", values)
            login = [f"--user=root:{self.secret(*secret)}"] if secret else []
            address = self.api.get(f"services/{name}")["spec"]["clusterIP"]
            run(
                "etcdctl",
                f"--endpoints={address}:2379",
                "--dial-timeout=60s",
                *login,
                "put",
                "a",
                "b",
            )
