"""Backups, TLS, credentials and monitoring of a running release."""

import json
import re
import ssl
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

from scenario import Scenario
from test_render import MONITORED, panel_queries, render
from tools import KUBECTL, PEERS, CommandFailed, Json, certificate, new_directory, run, spawn, until


def prometheus(path: str, **parameters: str) -> Json:
    with urlopen(f"http://127.0.0.1:9090/api/v1/{path}?{urlencode(parameters)}") as response:
        return json.load(response)["data"]


class Features(Scenario):
    def put_secret(self, name: str, files: Path) -> None:
        create = ["create", "secret", "generic", name, f"--from-file={files}", "--dry-run=client"]
        run(KUBECTL, "apply", "-f-", stdin=run(KUBECTL, *create, "-ojson"))

    def create_backup_claim(self) -> None:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"metadata": {"name": "backups"}, "spec": spec}
        self.api.call("POST", "persistentvolumeclaims", claim)

    def test_empty_volumes_wait_and_then_restore_encrypted_backups(self) -> None:
        def is_backed_up() -> bool:
            urls = (f"http://{self.pod(n).sandbox.ip}:2381/metrics" for n in range(3))
            found = re.findall(r"\nquorate_backup_restorable_revision (\S+)", run("curl", *urls))
            return max(map(float, found)) >= int(header["revision"])

        key = new_directory() / "key.txt"
        run(PEERS / "age/age-keygen", "-o", key)
        recipients = run(PEERS / "age/age-keygen", "-y", key).split()
        self.put_secret("age", key)
        self.create_backup_claim()
        backup = {"existingClaim": "backups", "recipients": recipients, "identitySecret": "age"}
        self.install({"backup": backup})
        saved = list(self.writer.acknowledged)
        header = json.loads(self.pod(0).exec("etcdctl", "get", "a", "-w", "json"))["header"]
        until("the upload", is_backed_up)

        self.lose_volumes(0, 1, 2)
        self.await_log(0, "auto-restore")
        self.assertFalse(self.pod(0).ready)
        self.assertEqual(len(self.writer.cluster_ids), 1)
        self.writer.acknowledged, self.writer.cluster_ids = saved, set()
        self.follow("Restore")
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
        self.assertIn("db-quorate-2", pod.exec("quorate", "status"))

        def connect(port: int, files: Path | None) -> str:
            flags = ["--cert", f"{files}/tls.crt", "--key", f"{files}/tls.key"] if files else []
            url = f"https://{pod.sandbox.ip}:{port}/version"
            return run("curl", "-fkv", "--stderr", "-", *flags, url)

        self.assertIn("etcdserver", connect(2380, peer))
        self.assertRaises(CommandFailed, connect, 2380, app)
        self.assertRaises(CommandFailed, connect, 2379, None)
        self.put_secret("client", certificate("/CN=renewed", names, ca))
        pod.sandbox.sync_volumes()
        until("the renewed certificate", lambda: "CN=renewed" in connect(2379, app))
        self.assertEqual(pod.restarts, 0)

    def test_the_password_and_generated_certificates_can_be_replaced(self) -> None:
        auth = {"rootPassword": " a:b $(POD_NAME) $$ \"'\\#,密码", "jwt": {"enabled": True}}
        self.apply({"auth": auth, "tls": {"client": {"enabled": True}}})
        old_ca = self.secret("db-quorate-client-tls", "ca.crt")
        tls = ssl.create_default_context(cadata=old_ca)
        tls.check_hostname = False
        self.start_writer(str(auth["rootPassword"]), tls)
        members = self.settle()

        self.follow("Secrets", stdin="007\n", PASSWORD="007")
        self.writer.password = "007"
        self.assertEqual(self.settle(), members)
        self.follow("TLS")
        new_ca = self.secret("db-quorate-client-tls", "ca.crt")
        self.assertNotIn(new_ca, [old_ca, self.secret("db-quorate-peer-tls", "ca.crt")])
        tls.load_verify_locations(cadata=new_ca)
        self.assertEqual(self.settle(), members)
        self.pod(0).env["ETCDCTL_ENDPOINTS"] = "https://db-quorate:2379"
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
            {"targets": [f"{pod.sandbox.ip}:2381"], "labels": {"namespace": self.api.name}}
            for pod in self.kubelet.pods().values()
        ]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules"],
            "scrape_configs": [{"job_name": "db-quorate-headless", "static_configs": targets}],
        }
        (directory / "rules").write_text(json.dumps(objects["PrometheusRule/db-quorate"]["spec"]))
        (directory / "config").write_text(json.dumps(config))
        server = spawn(PEERS / "consumers/prometheus", f"--config.file={directory}/config")
        self.addCleanup(server.kill)
        until("data in every panel", lambda: all(map(has_data, panel_queries(objects))))
        until("no alerts", lambda: not alerts() - {"QuorateSlowDisk"})
        [group] = prometheus("rules")["groups"]
        self.assertEqual({rule["health"] for rule in group["rules"]}, {"ok"})

        self.kubelet.unschedulable |= {"db-quorate-1", "db-quorate-2"}
        self.kill(1, 2)
        expected = {"QuorateNoLeader", "QuorateMemberDown", "QuorateBackupStopped"}
        until("the alerts", lambda: expected <= alerts())
