"""The default installation. CI runs this module, so keep it short."""

from urllib.error import HTTPError

from scenario import Scenario
from tools import CommandFailed, follow, run
from writer import encode


class Install(Scenario):
    volumes = 3

    def test_the_default_cluster_is_protected_and_survives_a_rolling_restart(self) -> None:
        follow("Install", REPOSITORY="quorate")
        self.start_writer()
        before = self.settle()
        self.assertEqual(len(before), 3)
        with self.assertRaises(HTTPError) as anonymous:
            self.writer.post(self.pod(1), "kv/range", {"key": encode("greeting")})
        self.assertIn(b"user name is empty", anonymous.exception.read())
        with self.assertRaises(CommandFailed):
            run("curl", "-fsk", f"https://{self.pod(1).ip}:2380/members")
        with self.assertRaises(CommandFailed):
            run("curl", "-fs", f"http://{self.pod(1).ip}:2379/version")
        self.assertNotIn("unrecognized environment", self.pod(1).log())
        self.assertNotIn(self.writer.password, self.pod(1).log())

        # This node's DNS has no cache, so the rollout need not wait for it.
        pods = set(self.api.pods().values())
        self.apply({"readinessProbe": {"initialDelaySeconds": 0}})
        self.assertEqual(self.settle(), before)
        self.assertTrue(pods.isdisjoint(self.api.pods().values()))
        self.assertIn("hello", self.pod(0).exec("etcdctl", "get", "greeting"))
