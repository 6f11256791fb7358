"""Interruptions that a client of the Service sees. Run these one at a time."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import pairwise
from threading import Event

from scenario import Scenario
from tools import HELM, KUBECTL, follow, run, until


class Availability(Scenario):
    @contextmanager
    def pauses_below(self, seconds: float, clients: int) -> Iterator[None]:
        """Each client keeps its connection, and waits longer than that for a response."""
        address = self.api.get(f"services/{self.name}")["spec"]["clusterIP"]
        stopped = Event()
        successes: list[list[float]] = [[] for _ in range(clients)]

        def write(times: list[float]) -> None:
            connection = HTTPConnection(address, 2379, timeout=0.5)
            while not stopped.wait(0.02):
                try:
                    connection.request("POST", "/v3/kv/put", b'{"key": "YQ=="}')
                    connection.sock.settimeout(seconds + 1)
                    if b"revision" in connection.getresponse().read():
                        times.append(time.monotonic())
                except OSError, HTTPException:
                    connection.close()

        with ThreadPoolExecutor(clients) as pool:
            pool.map(write, successes)
            try:
                until("the first writes", lambda: all(successes))
                yield
                end = time.monotonic()
                until("the last writes", lambda: all(times[-1] > end for times in successes))
            finally:
                stopped.set()
        longest = max(b - a for times in successes for a, b in pairwise(times))
        print(f"longest pause {longest:.1f} s", end=", ")
        self.assertLess(longest, seconds)

    def start(self, count: int) -> None:
        self.apply({"replicaCount": count, "auth": {"enabled": False}})
        self.start_writer("")
        self.settle()

    def test_a_single_member_returns_within_ten_seconds(self) -> None:
        self.start(1)
        with self.pauses_below(10, clients=1):
            self.delete("pods", "db-quorate-0")
            self.settle()

    def test_no_write_hangs_during_a_scale_down_or_a_rollout(self) -> None:
        self.start(5)
        with self.pauses_below(4, clients=8):
            follow("Scale", COUNT=3)
            self.settle()
        begun = time.monotonic()
        with self.pauses_below(4, clients=3):
            self.apply({"networkPolicy": {"clientsFrom": [{"podSelector": {}}]}})
            run(KUBECTL, "rollout", "restart", "statefulset/db-quorate")
            self.settle()
        self.assertGreater(time.monotonic() - begun, 3 * 30)
        self.assertEqual(run(HELM, "test", "db", "--logs").count("is healthy"), 3)
