"""Writes through every pod, ready or not, to detect lost writes and second clusters."""

import itertools
import json
import ssl
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from threading import Event
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from kube import Namespace, Pod
from tools import Json, until

THREADS = 3


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


class Writer:
    def __init__(self, api: Namespace, password: str, tls: ssl.SSLContext | None) -> None:
        self.api, self.password, self.tls = api, password, tls
        self.tokens: dict[Pod, str] = {}
        self.acknowledged: list[str] = []
        self.cluster_ids: set[str] = set()
        self.numbers = itertools.count()
        self.stopped = Event()
        threads = ThreadPoolExecutor(THREADS)
        self.workers = [threads.submit(self.run) for _ in range(THREADS)]

    def post(self, pod: Pod, method: str, body: Json, token: str = "") -> Json:
        url = f"{'https' if self.tls else 'http'}://{pod.ip}:2379/v3/{method}"
        request = Request(url, json.dumps(body).encode(), {"Authorization": token} if token else {})
        # On a busy machine, repeating a slow login would only slow it further.
        timeout = 20 if method == "auth/authenticate" else 5
        try:
            with urlopen(request, timeout=timeout, context=self.tls) as response:
                return json.load(response)
        except HTTPException as error:
            raise ConnectionError(url) from error

    def call(self, pod: Pod, method: str, body: Json) -> Json:
        """Sends a request as root, or anonymously if the password is empty."""
        if self.password and pod not in self.tokens:
            login = {"name": "root", "password": self.password}
            self.tokens[pod] = self.post(pod, "auth/authenticate", login)["token"]
        try:
            response = self.post(pod, method, body, self.tokens.get(pod, ""))
        except HTTPError:
            self.tokens.pop(pod, None)
            raise
        self.cluster_ids.add(response["header"]["cluster_id"])
        return response

    def run(self) -> None:
        while not self.stopped.wait(0.4):
            if pods := list(self.api.pods(max_age=2).values()):
                number = next(self.numbers)
                key = encode(f"writer/{number}")
                with suppress(OSError):
                    self.call(pods[number % len(pods)], "kv/put", {"key": key, "value": key})
                    self.acknowledged.append(key)

    def check(self, pod: Pod) -> bool:
        """Asserts that the pod has every acknowledged write, and that one cluster responded."""
        expected = set(self.acknowledged)
        prefix = {"key": encode("writer/"), "range_end": encode("writer0")}
        found = {kv["value"] for kv in self.call(pod, "kv/range", prefix).get("kvs", [])}
        assert expected <= found, f"{pod.name} lost {len(expected - found)} writes"
        assert len(self.cluster_ids) == 1, f"several clusters: {self.cluster_ids}"
        return True

    def await_progress(self) -> None:
        count = len(self.acknowledged)
        until("acknowledged writes", lambda: len(self.acknowledged) > count + THREADS)

    def close(self) -> None:
        self.stopped.set()
        for worker in self.workers:
            worker.result()
