"""The rendered chart, without a cluster."""

import json
import re
import shutil
import unittest
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from tools import (
    CHART,
    HELM,
    IMAGE,
    KUBECTL,
    REPOSITORY,
    CommandFailed,
    Json,
    blocks,
    new_directory,
    run,
)

MONITORED = (
    "metrics.serviceMonitor.enabled=true,metrics.prometheusRule.enabled=true,"
    "metrics.dashboard.enabled=true,backup.url=s3://bucket/prod"
)
OWN_NAMESPACE: Json = [{"podSelector": {}}]
# The value that the chart requires if it cannot read the cluster.
CHOICES = {"tls": {"client": {"enabled": True}}}
TLS, CLIENTS, METRICS = (
    "tls.client.enabled",
    "networkPolicy.clientsFrom",
    "networkPolicy.metricsFrom",
)
METRIC = re.compile(r"\b((?:etcd|quorate|process|grpc_server)_\w+?)(?:_bucket)?\b")


@contextmanager
def api_server(objects: Json) -> Iterator[str]:
    """Serves objects by KIND/NAME to Helm. Yields the URL."""
    groups = {
        "v1": ["Secret", "Service", "ServiceAccount", "PersistentVolumeClaim", "Pod"],
        "apps/v1": ["StatefulSet"],
        "policy/v1": ["PodDisruptionBudget"],
        "networking.k8s.io/v1": ["NetworkPolicy"],
        "rbac.authorization.k8s.io/v1": ["Role", "RoleBinding"],
        "monitoring.coreos.com/v1": ["ServiceMonitor"],
    }
    listed = [
        {"name": group.removesuffix("/v1"), "versions": [{"groupVersion": group, "version": "v1"}]}
        for group in groups
        if group != "v1"
    ]
    responses: Json = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"versions": ["v1"]},
        "/apis": {"groups": listed},
    }
    for group, kinds in groups.items():
        root = "/api/v1" if group == "v1" else f"/apis/{group}"
        resources = [{"name": f"{k.lower()}s", "kind": k, "namespaced": True} for k in kinds]
        responses[root] = {"groupVersion": group, "resources": resources}
        for kind in kinds:
            path = f"{root}/namespaces/1/{kind.lower()}s"
            items = [o | {"kind": kind} for key, o in objects.items() if key.startswith(f"{kind}/")]
            responses[path] = {"apiVersion": group, "kind": f"{kind}List", "items": items}
            responses |= {f"{path}/{item['metadata']['name']}": item for item in items}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            found = responses.get(self.path.partition("?")[0])
            self.send_response(200 if found else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(found).encode() if found else b"")

        def log_message(self, *_: object, **__: object) -> None:
            """The requests would bury the message of a failed test."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def render(
    settings: str = "",
    values: str = "",
    namespace: str = "1",
    chart: Path = CHART,
    server: str = "",
    choices: Json = CHOICES,
) -> Json:
    """Returns the objects by KIND/NAME."""
    chosen = new_directory() / "choices.json"
    chosen.write_text(json.dumps(choices))
    flags = ["-n", namespace, "--set", settings, f"-f{chosen}", "-f-"]
    if server:
        flags += ["--dry-run=server", f"--kube-apiserver={server}"]
        flags += ["--disable-openapi-validation", "--take-ownership"]
    text = run(HELM, "template", "db", chart, *flags, stdin=values)
    # kubectl converts YAML to JSON.
    lines = run(KUBECTL, "label", "--local", "-f-", "a=b", '-ojsonpath={@}{"\\n"}', stdin=text)
    return {f"{o['kind']}/{o['metadata']['name']}": o for o in map(json.loads, lines.splitlines())}


def install(existing: Json, settings: str = "", values: str = "", chart: Path = CHART) -> Json:
    """Renders as `helm upgrade --install` does in a namespace that has `existing`."""
    with api_server(existing) as server:
        return render(settings, values, chart=chart, server=server, choices={})


def remains(release: Json) -> Json:
    """The objects that `helm uninstall` leaves."""
    claim = {"apiVersion": "v1", "metadata": {"name": "data-db-quorate-0"}}
    secrets = {key: o for key, o in release.items() if key.startswith("Secret/")}
    return secrets | {"PersistentVolumeClaim/data-db-quorate-0": claim}


def parent_chart() -> Path:
    parent = new_directory()
    shutil.copytree(CHART, parent / "charts/quorate")
    (parent / "Chart.yaml").write_text(
        "{apiVersion: v2, name: app, version: 1.0.0, dependencies: "
        "[{name: quorate, version: '>=0.0.0-0', alias: etcd, condition: etcd.enabled}]}"
    )
    return parent


def sources(objects: Json) -> list[Json]:
    """The peers for clients and for metrics, without the pod of `helm test`. None admits all."""
    _, clients, metrics = objects["NetworkPolicy/db-quorate"]["spec"]["ingress"]
    return [clients["from"][:-1] if "from" in clients else None, metrics.get("from")]


def pod_spec(objects: Json, name: str = "db-quorate") -> Json:
    return objects[f"StatefulSet/{name}"]["spec"]["template"]["spec"]


def panel_queries(objects: Json) -> list[str]:
    [dashboard] = objects["ConfigMap/db-quorate-dashboard"]["data"].values()
    return [panel["targets"][0]["expr"] for panel in json.loads(dashboard)["panels"]]


class Render(unittest.TestCase):
    @contextmanager
    def requires(self, *values: str) -> Iterator[None]:
        """The chart must fail, and name exactly these values."""
        with self.assertRaises(CommandFailed) as refusal:
            yield
        named = re.findall(r"\n  ([.\w]+): ", str(refusal.exception))
        self.assertEqual(named, list(values), refusal.exception)

    def uses_tls(self, objects: Json) -> bool:
        env = {v["name"]: v.get("value") for v in pod_spec(objects)["containers"][0]["env"]}
        is_encrypted: bool = env["ETCD_LISTEN_CLIENT_URLS"].startswith("https:")
        self.assertEqual("Secret/db-quorate-client-tls" in objects, is_encrypted)
        return is_encrypted

    def test_the_chart_passes_lint_and_has_the_version_of_the_program(self) -> None:
        run(HELM, "lint", "--strict", CHART, "--set", MONITORED)
        self.assertEqual(pod_spec(render())["containers"][0]["image"], IMAGE)

    def test_invalid_values_are_named(self) -> None:
        for settings, message in {
            "replicas=5": "replicas",
            "replicaCount=-1": "replicaCount",
            "persistence.size=8GB": "size",
            "persistence.enabled=false": "would lose the data",
            "image.repository=quorate:1": "repository",
            "auth.rbac.create=false": "rbac",
            "auth.rootPassword=123456": "--set-string",
            f"auth.rootPassword={'x' * 73}": "72 bytes",
            "auth.enabled=false,auth.existingSecret=a": "auth.enabled=true",
            "tls.client.enabled=false,tls.client.existingSecret=a": "tls.client.enabled=true",
            "tls.peer.existingSecret=a,tls.peer.certManager.enabled=true": "choose one",
            "backup.restore=true": "backup.url",
            "backup.restore=true,backup.url=s3://a/b": "set auth.rootPassword",
            "backup.url=file:///tmp/a": "backup.existingClaim",
            "config.data-dir=/tmp": "config.data-dir conflicts",
            "backup.url=file:///backup/a,backup.existingClaim=a": "not on a shared volume",
            "backup.url=file:///tmp/a,extraVolumeMounts[0].mountPath=/t": "not on a shared volume",
            "config.force-new-cluster=true": "force-new-cluster.*recovery.state",
            "config.config-file=a": "config-file",
            "config.wal-dir=/tmp/wal": "data volume",
            "config.read-replica=true": "voting member",
            "extraEnv[0].name=ETCD_INITIAL_CLUSTER_STATE": "from extraEnv",
            "extraEnv[0].name=A,extraEnv[0].value=1": "quote it",
            "rollbackToEtcd.image=etcd": "rollbackToEtcd.version",
        }.items():
            with self.subTest(settings), self.assertRaisesRegex(CommandFailed, message):
                render(settings)

    def test_numbers_and_text_keep_their_form(self) -> None:
        objects = render("auth.rootPassword=007", "config: {a: 8589934592, b: false, c: $(HOME)}")
        self.assertEqual(b64decode(objects["Secret/db-quorate"]["data"]["root-password"]), b"007")
        env = {v["name"]: v.get("value") for v in pod_spec(objects)["containers"][0]["env"]}
        self.assertEqual([env[f"ETCD_{n}"] for n in "ABC"], ["8589934592", "false", "$$(HOME)"])

    def test_a_password_travels_in_plaintext_only_by_choice(self) -> None:
        encrypted, plain = install({}), install({}, f"{TLS}=false")
        self.assertTrue(self.uses_tls(encrypted))
        self.assertFalse(self.uses_tls(plain))
        for release in [encrypted, plain]:
            orphaned = {key: o for key, o in release.items() if not key.startswith("StatefulSet/")}
            for existing in [release, orphaned, remains(release)]:
                policy = "networkPolicy.enabled=false"
                if release is encrypted:
                    self.assertTrue(self.uses_tls(install(existing, policy)))
                else:
                    with self.requires(TLS):
                        install(existing, policy)
        self.assertTrue(self.uses_tls(install(plain, f"{TLS}=true")))
        self.assertFalse(self.uses_tls(install(plain, f"{TLS}=false")))

    def test_every_source_of_a_password_needs_tls_or_a_choice(self) -> None:
        unprotected = install({}, "auth.enabled=false")
        self.assertFalse(self.uses_tls(unprotected))
        self.assertFalse(self.uses_tls(install(unprotected, "auth.enabled=false")))
        for settings in [
            "auth.existingSecret=root",
            "auth.enabled=false,extraEnv[0].name=ETCD_ROOT_PASSWORD,extraEnv[0].value=a",
            "auth.enabled=false,config.root-password-file=/a",
        ]:
            self.assertTrue(self.uses_tls(install({}, settings)), settings)
            with self.requires(TLS):
                install(unprotected, settings)
        with self.requires(TLS):
            install({}, chart=parent_chart())

    def test_without_the_cluster_no_default_exposes_or_cuts_off_clients(self) -> None:
        bitnami = (CHART / "values-bitnami.yaml").read_text()
        for values in ["", "auth: {existingSecret: root}", bitnami]:
            with self.requires(TLS):
                render(values=values, choices={})
        for settings in ["auth.enabled=false", f"auth.existingSecret=root,{TLS}=true"]:
            self.assertEqual(sources(render(settings, choices={})), [None, None])

        documented = render(values=blocks("Client access", language="yaml")[0], choices={})
        self.assertTrue(self.uses_tls(documented))
        self.assertEqual(sources(documented)[0], OWN_NAMESPACE)

    def test_a_new_release_admits_its_namespace_and_an_upgrade_keeps_the_sources(self) -> None:
        new = install({})
        self.assertEqual(sources(new), [OWN_NAMESPACE, OWN_NAMESPACE])
        self.assertEqual(sources(install(new)), [OWN_NAMESPACE, OWN_NAMESPACE])

        # The defaults of 0.6.0, which --reuse-values passes on.
        former = "networkPolicy: {clientsFrom: [], metricsFrom: []}"
        everything = install({}, values=former)
        for values in ["", former]:
            self.assertEqual(sources(install(everything, values=values)), [None, None])
        self.assertEqual(sources(install(new, values=former)), [None, None])

        peers = [{"namespaceSelector": {}}, {"ipBlock": {"cidr": "10.0.0.0/8"}}]
        chosen = json.dumps({"networkPolicy": {"clientsFrom": peers, "metricsFrom": []}})
        self.assertEqual(sources(install(install(new, values=chosen))), [peers, None])

    def test_a_policy_that_may_block_expected_connections_needs_a_choice(self) -> None:
        new = install({})
        for existing in [install({}, "networkPolicy.enabled=false"), remains(new)]:
            with self.requires(CLIENTS, METRICS):
                install(existing)

        everything = install({}, values="networkPolicy: {clientsFrom: [], metricsFrom: []}")
        for settings, value in [
            ("service.type=LoadBalancer", CLIENTS),
            ("service.externalIPs[0]=192.0.2.1", CLIENTS),
            ("metrics.serviceMonitor.enabled=true", METRICS),
        ]:
            self.assertEqual(sources(install(everything, settings)), [None, None])
            for existing in [{}, new]:
                with self.requires(value):
                    install(existing, settings)

    def test_cert_manager_gets_one_ca_per_side_and_a_repeatable_rendering(self) -> None:
        settings = (
            "auth.existingSecret=root,tls.client.enabled=true,"
            "tls.client.certManager.enabled=true,tls.peer.certManager.enabled=true"
        )
        objects = render(settings)
        self.assertEqual(render(settings), objects)
        volumes = {volume["name"]: volume for volume in pod_spec(objects)["volumes"]}
        for side in ["client", "peer"]:
            leaf = objects[f"Certificate/db-quorate-{side}"]["spec"]
            self.assertEqual(leaf["secretName"], volumes[side]["secret"]["secretName"])
            self.assertIn("*.db-quorate-headless.1.svc.cluster.local", leaf["dnsNames"])
            issuer = objects[f"Issuer/{leaf['issuerRef']['name']}"]["spec"]
            ca = objects[f"Certificate/db-quorate-{side}-ca"]["spec"]
            self.assertEqual(issuer["ca"]["secretName"], ca["secretName"])

    def test_it_works_as_a_subchart(self) -> None:
        parent = parent_chart()
        values = "global: {imageRegistry: mirror.test, imagePullSecrets: [pull], other: 1}"
        values += "\n" + blocks("APISIX and Milvus", language="yaml")[2]
        with self.assertRaisesRegex(CommandFailed, "auth.rbac.create"):
            render("etcd.auth.enabled=true", values, chart=parent, choices={})
        objects = render("etcd.persistence.enabled=true", values, chart=parent, choices={})
        spec = pod_spec(objects, "db-etcd")
        self.assertRegex(spec["containers"][0]["image"], "^mirror.test/quorate:")
        self.assertEqual(spec["imagePullSecrets"], [{"name": "pull"}])
        self.assertFalse(spec["enableServiceLinks"])

    def test_monitoring_has_the_documented_alerts_and_only_existing_metrics(self) -> None:
        objects = render(MONITORED)
        [group] = objects["PrometheusRule/db-quorate"]["spec"]["groups"]
        alerts = [rule["expr"] for rule in group["rules"]]
        # Another test generates this page from a running member.
        exported = METRIC.findall((REPOSITORY / "docs/reference/metrics.md").read_text())
        for query in alerts + panel_queries(objects):
            self.assertRegex(query, METRIC)
            self.assertEqual(set(re.findall("job=([^,}]*)", query)), {"'db-quorate-headless'"})
            self.assertEqual(set(METRIC.findall(query)) - set(exported), set())

        manual = (REPOSITORY / "docs/operate/monitoring.md").read_text()
        documented = set(filter(METRIC.search, re.findall(r"\n\| `(.*?)`", manual)))
        self.assertTrue(documented)
        self.assertEqual(documented - {re.sub("{.*?}", "", alert) for alert in alerts}, set())

        selector = objects["ServiceMonitor/db-quorate"]["spec"]["selector"]["matchLabels"].items()
        selected = [
            name for name, o in objects.items() if selector <= o["metadata"]["labels"].items()
        ]
        self.assertEqual(selected, ["Service/db-quorate-headless"])
