"""Adoption and rollback of a release that has the names and layout of Bitnami's chart."""

import json
import re
from pathlib import Path

from scenario import Scenario
from tools import CHART, HELM, KUBECTL, CommandFailed, Json, follow, new_directory, run


class Adoption(Scenario):
    name = "db-etcd"

    def install_etcd(self, values: Json) -> None:
        chart = Path(__file__).with_name("stand-in")
        run(HELM, "upgrade", "--install", "db", chart, "-f-", stdin=json.dumps(values))
        run(KUBECTL, "rollout", "status", "statefulset/db-etcd")

    def adopt(self, values: Json) -> None:
        file = new_directory() / "values.yaml"
        file.write_text(json.dumps(values))
        follow("Adopt a Bitnami release", REPOSITORY="quorate", VALUES=file)
        self.assertIn("db-etcd-0", self.status(0))

    def roll_back(self) -> None:
        follow("Roll back to Bitnami", ETCD_IMAGE="localhost/etcd:3.5.1", ETCD_RELEASE="3.5")
        follow("Roll back to Bitnami", 1, REVISION=1)
        self.assertIn("/bitnami/etcd/data", self.pod(0).log())

    def test_three_members_keep_their_data_password_and_tokens(self) -> None:
        self.install_etcd({"replicaCount": 3, "password": "legacy"})
        self.await_cluster_version()
        password = self.secret("db-etcd", "etcd-root-password")
        token_key = self.secret("db-etcd-jwt-token", "jwt-token.pem")
        etcdctl = ["etcdctl", "--command-timeout=60s", f"--endpoints={self.pod(0).ip}:2379"]
        run(*etcdctl, "user", "add", f"root:{password}")
        run(*etcdctl, "auth", "enable")
        self.start_writer(password)
        members = self.settle()
        with self.assertRaisesRegex(CommandFailed, "values-bitnami.yaml"):
            run(HELM, "upgrade", "db", CHART, "--reset-values")

        with self.assertRaisesRegex(CommandFailed, "(?s)tls.client.enabled.*clientsFrom"):
            self.adopt({})
        policy: Json = {"clientsFrom": [], "metricsFrom": []}
        self.adopt({"tls": {"client": {"enabled": False}}, "networkPolicy": policy})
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
        advice += ",resources.limits.memory=null"
        with self.assertRaisesRegex(CommandFailed, advice):
            self.adopt({"tls": {"peer": {"enabled": True}}})

        values = {"replicaCount": 1, "persistence": {"size": "10Gi"}, "auth": {"enabled": False}}
        values["resources"] = {"limits": {"memory": None}}
        values["tls"] = {"peer": {"enabled": True, "autoTLS": True}}
        values["service"] = {"type": "LoadBalancer"}
        values["networkPolicy"] = {"clientsFrom": []}
        with self.assertRaises(CommandFailed) as refusal:
            self.adopt(values)
        named = set(re.findall(r"\n  \w+/\S*?([-\w]+): ", str(refusal.exception)))
        expected = {"loadBalancerSourceRanges", "internal", "clientsFrom", "metricsFrom"}
        expected |= {"ETCD_AUTO_COMPACTION_RETENTION", "ETCD_QUOTA_BACKEND_BYTES", "options"}
        expected |= {"requiredDuringSchedulingIgnoredDuringExecution", "hostAliases"}
        self.assertEqual(named, expected | {"name", "claimName"}, refusal.exception)

        ranges = {"loadBalancerSourceRanges": ["10.9.0.0/16"]}
        values["service"] = {"type": "LoadBalancer", "annotations": {"internal": "true"}} | ranges
        values["config"] = {"auto-compaction-retention": 1000, "quota-backend-bytes": 8 << 30}
        values["networkPolicy"] = {
            key: [{"podSelector": {}}] for key in ["clientsFrom", "metricsFrom"]
        }
        values["adoption"] = {"discard": ["ConfigMap/options", "hostAliases", "volumes.snapshots"]}
        values["podAntiAffinity"] = "hard"
        service = self.api.get("services/db-etcd")["spec"]
        self.adopt(values)
        self.assertEqual(self.api.get("services/db-etcd")["spec"], service)
        self.apply({"podAntiAffinity": "soft"})
        self.settle()
        claim = self.api.get("persistentvolumeclaims/snapshots")
        self.assertNotIn("deletionTimestamp", claim["metadata"])
        for count in [3, 1]:
            follow("Scale", COUNT=count)
            self.assertEqual(len(self.settle()), count)
        follow("Roll back to Bitnami", ETCD_IMAGE="localhost/etcd:3.5.1", ETCD_RELEASE="3.5")
        self.install_etcd(former)
        self.assertEqual(self.settle(), members)
