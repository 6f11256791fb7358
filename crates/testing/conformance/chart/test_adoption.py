"""Adoption and rollback of a release that has the names and layout of Bitnami's chart."""

import json
from pathlib import Path

from scenario import Scenario
from tools import CHART, ETCD, HELM, KUBECTL, CommandFailed, Json, new_directory, run


class Adoption(Scenario):
    name = "db-etcd"

    def install_etcd(self, values: Json) -> None:
        chart = Path(__file__).with_name("stand-in")
        run(HELM, "upgrade", "--install", "db", chart, "-f-", stdin=json.dumps(values))
        run(KUBECTL, "rollout", "status", "statefulset/db-etcd")

    def adopt(self, values: Json) -> None:
        file = new_directory() / "values.yaml"
        file.write_text(json.dumps(values))
        self.follow("Adopt a Bitnami release", REPOSITORY="quorate", VALUES=file)
        self.assertIn("db-etcd-0", self.pod(0).exec("quorate", "etcdctl", "member", "list"))

    def roll_back(self) -> None:
        self.follow("Roll back to Bitnami", ETCD_IMAGE="etcd:3.5.1", ETCD_RELEASE="3.5")
        self.follow("Roll back to Bitnami", 1, REVISION=1)
        self.assertEqual(self.pod(0).env["ETCD_DATA_DIR"], "/bitnami/etcd/data")

    def test_three_members_keep_their_data_password_and_tokens(self) -> None:
        self.install_etcd({"replicaCount": 3, "password": "legacy"})
        password = self.secret("db-etcd", "etcd-root-password")
        token_key = self.secret("db-etcd-jwt-token", "jwt-token.pem")
        etcdctl = [f"{ETCD}ctl", f"--endpoints={self.pod(0).sandbox.ip}:2379"]
        run(*etcdctl, "user", "add", f"root:{password}")
        run(*etcdctl, "auth", "enable")
        self.start_writer(password)
        members = self.settle()
        with self.assertRaisesRegex(CommandFailed, "values-bitnami.yaml"):
            run(HELM, "upgrade", "db", CHART, "--reset-values")

        self.adopt({})
        self.assertEqual(self.settle(), members)
        self.assertEqual(self.secret("db-etcd-jwt-token", "jwt-token.pem"), token_key)
        self.lose_volumes(1)
        members = self.settle()
        self.roll_back()
        self.assertEqual(self.settle(), members)

    def test_other_settings_are_named_before_anything_changes(self) -> None:
        former = {"replicaCount": 1, "customized": True, "size": "10Gi"}
        self.install_etcd(former)
        self.start_writer("")
        members = self.settle()
        with self.assertRaisesRegex(CommandFailed, "tls.peer.enabled"):
            self.adopt({})
        with self.assertRaisesRegex(CommandFailed, "annotate pvc snapshots"):
            self.adopt({"tls": {"peer": {"enabled": True}}})
        run(KUBECTL, "annotate", "pvc", "snapshots", "helm.sh/resource-policy=keep")
        advice = "replicaCount=1,persistence.size=10Gi,auth.enabled=false,tls.peer.autoTLS=true"
        advice += ",config.auto-compaction-retention=1000,resources.limits.memory=null"
        advice += ",networkPolicy.clientsFrom"
        with self.assertRaisesRegex(CommandFailed, advice):
            self.adopt({"tls": {"peer": {"enabled": True}}})

        values = {"replicaCount": 1, "persistence": {"size": "10Gi"}, "auth": {"enabled": False}}
        values["config"] = {"auto-compaction-retention": 1000}
        values["resources"] = {"limits": {"memory": None}}
        values["networkPolicy"] = {"clientsFrom": [{"podSelector": {}}]}
        self.adopt(values | {"tls": {"peer": {"enabled": True, "autoTLS": True}}})
        claim = self.api.get("persistentvolumeclaims/snapshots")
        self.assertNotIn("deletionTimestamp", claim["metadata"])
        for count in [3, 1]:
            self.follow("Scale", COUNT=count)
            self.assertEqual(len(self.settle()), count)
        self.follow("Roll back to Bitnami", ETCD_IMAGE="etcd:3.5.1", ETCD_RELEASE="3.5")
        self.install_etcd(former)
        self.assertEqual(self.settle(), members)
