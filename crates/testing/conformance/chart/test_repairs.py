"""The manual's repairs, in pods without a shell."""

import time
from datetime import UTC, datetime

from scenario import Scenario
from tools import HELM, KUBECTL, CommandFailed, follow, new_directory, run, until


class Repairs(Scenario):
    def rejoin(self, *ordinals: int) -> None:
        for ordinal in ordinals:
            self.await_log(ordinal, f"exec db-quorate-{ordinal} -- quorate rejoin --set-aside")
            follow("Repair a member", POD=f"db-quorate-{ordinal}")

    def test_a_snapshot_and_a_time_are_restored_and_the_old_data_is_deleted(self) -> None:
        def state() -> str:
            return self.pod(2).exec("etcdctl", "get", "state", "--print-value-only").strip()

        self.create_backup_claim()
        self.install({"backup": {"existingClaim": "backups"}})
        file = new_directory() / "snapshot.db"
        for block in [1, 0]:
            self.writer.close()
            saved = self.writer.acknowledged
            self.pod(0).exec("etcdctl", "put", "state", f"wanted {block}")
            follow("Save a snapshot", FILE=file)
            self.await_backup()
            time.sleep(3)
            moment = datetime.now(UTC).strftime("%F %T +00:00")
            time.sleep(3)
            self.pod(0).exec("etcdctl", "put", "state", "mistaken")
            self.await_backup()
            follow("Return to an earlier state", block, FILE=file, TIME=moment)
            follow("Return to an earlier state", 2)
            self.start_writer()
            self.writer.acknowledged += saved
            self.settle()
            self.assertEqual(state(), f"wanted {block}")
        with self.assertRaisesRegex(CommandFailed, "add -i"):
            self.pod(0).exec("quorate", "recover", "--yes", "--snapshot-file=-")

        self.assertIn("exec db-quorate-0 -- quorate clean", self.status(0))
        follow("Delete old data", POD="db-quorate-0")
        self.assertEqual(list(self.api.volume("db-quorate-0").glob("data/aside.*")), [])
        until("the notice to end", lambda: "db-quorate-0 -- quorate clean" not in self.status(0))
        self.assertEqual([pod.restarts for pod in self.api.pods().values()], [0, 0, 0])

    def test_a_pod_without_its_wal_stays_up_and_follows_its_own_advice(self) -> None:
        self.install({})
        self.stop(1)
        for file in self.api.volume("db-quorate-1").glob("data/member/wal/*"):
            file.write_bytes(b"garbage" * 1000)
        self.api.set_unschedulable()
        until("the finding", lambda: "cannot use its data" in self.status(1))
        self.assertFalse(self.pod(1).ready)
        self.assertRaises(CommandFailed, run, HELM, "test", "db")
        self.rejoin(1)
        self.settle()
        self.assertEqual(self.pod(1).restarts, 0)

    def test_a_fenced_pod_with_the_only_data_is_recovered(self) -> None:
        member = int(self.install({})["db-quorate-1"])
        self.writer.close()
        self.writer.check(self.pod(1))
        saved = self.writer.acknowledged
        fence = self.api.volume("db-quorate-1") / "data/member/fenced"
        fence.write_text(f"1\n{member:x}\nit has diverged.\n")
        self.kill(1)
        self.lose_volumes(0, 2)
        self.await_log(1, "exec db-quorate-1 -- quorate clean --fence --yes")
        with self.assertRaisesRegex(CommandFailed, "no quorum"):
            follow("Repair a member", POD="db-quorate-1")
        follow("Repair a member", 1, POD="db-quorate-1")
        for block in [0, 1]:
            follow("Recover from a lost quorum", block, POD="db-quorate-1")
        self.start_writer()
        self.writer.acknowledged += saved
        self.settle()

    def test_volumes_grow_and_helm_scales_after_kubectl(self) -> None:
        self.install({"replicaCount": 1, "persistence": {"size": "8192Mi"}})
        pod = self.pod(0)
        self.apply({})
        with self.assertRaisesRegex(CommandFailed, "Grow the volumes"):
            self.apply({"persistence": {"size": "16Gi"}})
        follow("Grow the volumes", SIZE="16Gi")
        run(KUBECTL, "scale", "statefulset/db-quorate", "--replicas=2")
        follow("Scale", 1, COUNT=3)
        self.assertEqual((len(self.settle()), self.pod(0)), (3, pod))
        for claim in self.api.get("persistentvolumeclaims")["items"]:
            self.assertEqual(claim["spec"]["resources"]["requests"]["storage"], "16Gi")
        with self.assertRaisesRegex(CommandFailed, "first upgrade with replicaCount=3"):
            self.apply({"replicaCount": 1, "config": {"log-level": "warn"}})
