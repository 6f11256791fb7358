"""Failures and scaling while a client writes."""

import re
import time

from scenario import Scenario
from tools import HELM, KUBECTL, CommandFailed, Json, follow, run, until


class Failures(Scenario):
    def test_a_lost_volume_is_replaced_without_a_recovery(self) -> None:
        before = self.install({})
        with self.assertRaisesRegex(CommandFailed, "a quorum is alive"):
            self.pod(1).exec("quorate", "recover", "--dry-run")
        output = self.pod(1).exec("quorate", "recover", "--yes", "--if-state=db-quorate-1/1/1")
        self.assertIn("does not match", output)

        self.lose_volumes(0)
        after = self.settle()
        self.assertEqual([name for name in before if before[name] != after[name]], ["db-quorate-0"])

    def test_restarts_and_a_reinstallation_keep_the_members(self) -> None:
        members = self.install({})
        self.kill(0, 1, 2)
        self.assertEqual(self.settle(), members)
        self.delete("pods", *members)
        self.assertEqual(self.settle(), members)
        self.apply({"config": {"quota-backend-bytes": 8 << 30}})
        self.assertEqual(self.settle(), members)
        follow("Scale", COUNT=0)
        until("no pods", lambda: not self.api.pods())
        follow("Scale", COUNT=3)
        self.assertEqual(self.settle(), members)

        run(HELM, "uninstall", "db")
        until("no pods", lambda: not self.api.pods())
        run(KUBECTL, "delete", "secret", self.name)
        policy: Json = {"clientsFrom": [], "metricsFrom": []}
        with self.assertRaisesRegex(CommandFailed, "existing volumes and backups keep their root"):
            self.apply({"networkPolicy": policy})
        self.apply({"auth": {"rootPassword": self.writer.password}, "networkPolicy": policy})
        self.assertEqual(self.settle(), members)

    def test_a_drain_evicts_one_member_at_a_time(self) -> None:
        def evict(name: str) -> object:
            body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
            return self.api.call("POST", f"pods/{name}/eviction", body)

        members = self.install({})
        self.api.set_unschedulable("db-quorate-2")
        until("the first eviction", lambda: evict("db-quorate-2"))
        until("the pod to end", lambda: len(self.api.pods()) == 2)
        with self.assertRaisesRegex(OSError, "Too Many Requests"):
            evict("db-quorate-1")
        self.writer.await_progress()
        self.api.set_unschedulable()
        self.assertEqual(self.settle(), members)

    def test_late_dns_records_never_cause_a_bootstrap(self) -> None:
        def publish(label: str | None) -> None:
            """Gives records only to the pods with this label, or to all."""
            patch = {"spec": {"selector": {"dns": label}}}
            self.api.call("PATCH", "services/db-quorate-headless", patch)

        self.apply({"replicaCount": 0})
        publish("early")
        run(KUBECTL, "scale", "statefulset/db-quorate", "--replicas=3")
        run(KUBECTL, "label", "pod", self.pod(0).name, self.pod(1).name, "dns=early")
        self.start_writer()
        self.await_log(0, "needs all initial members, and https://db-quorate-2.")
        self.assertEqual(self.writer.acknowledged, [])
        publish(None)
        self.settle()

        publish("none")
        time.sleep(35)  # The cached records expire.
        self.lose_volumes(0)
        self.await_log(0, "does not respond")
        self.assertFalse(self.pod(0).ready)
        publish(None)
        self.settle()

    def test_scaling_works_over_old_volumes(self) -> None:
        first = self.install({})["db-quorate-0"]
        pod = self.pod(0)
        for count in [5, 1, 3]:
            follow("Scale", COUNT=count)
            members = self.settle()
            self.assertEqual((len(members), members["db-quorate-0"]), (count, first))
        self.assertEqual((self.pod(0), self.pod(0).restarts), (pod, 0))
        self.assertTrue(list(self.api.volume("db-quorate-1").glob("data/aside.*")))

    def test_scaling_works_while_a_member_is_down(self) -> None:
        members = self.install({})
        for count, down in [(5, 1), (3, 1), (5, 0), (3, 4)]:
            self.stop(down)
            follow("Scale", COUNT=count)
            if count == 5:
                until("the scale-up", lambda: self.pod(3).ready and self.pod(4).ready)
            else:
                until("the scale-down", lambda: max(self.api.pods()) == "db-quorate-2")
            self.writer.await_progress()
            self.api.set_unschedulable()
            self.assertLessEqual(members.items(), self.settle().items())

    def test_two_lost_volumes_wait_for_the_documented_recovery(self) -> None:
        heading, survivor = "Recover from a lost quorum", "db-quorate-1"
        self.install({})
        replicated = list(self.writer.acknowledged)
        until("the survivor's copy", lambda: self.writer.check(self.pod(1)))
        self.lose_volumes(0, 2)
        for ordinal in [0, 2]:
            self.await_log(ordinal, "quorate recover")
            self.assertFalse(self.pod(ordinal).ready)
        [state] = re.findall(r"recovery\.state=(\S+)", follow(heading, POD=survivor))

        # Later writes may have reached only the lost majority, and a recovery changes the ID.
        self.assertEqual(len(self.writer.cluster_ids), 1)
        self.writer.acknowledged, self.writer.cluster_ids = replicated, set()
        follow(heading, 2, POD=survivor, STATE=state)
        members = self.settle()

        # A forgotten value must not recover again, even if the survivor starts alone.
        self.api.set_unschedulable("db-quorate-0", "db-quorate-2")
        self.kill(0, 1, 2)
        self.await_log(1, "does not match --if-state")
        self.api.set_unschedulable()
        self.assertEqual(self.settle(), members)
        follow(heading, 3)
        self.assertEqual(self.settle(), members)

    def test_the_writer_detects_the_loss_of_all_volumes_without_backups(self) -> None:
        self.install({"replicaCount": 1})
        self.lose_volumes(0)
        with self.assertRaisesRegex(AssertionError, r"lost \d+ writes"):
            self.settle()
        self.assertEqual(len(self.writer.cluster_ids), 2)
