"""The simulated node: schedules a namespace's pods, runs and probes them, and serves their DNS."""

import os
import signal
import subprocess
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from threading import Event
from urllib.error import HTTPError
from urllib.request import urlopen

from control_plane import ADDRESS, Namespace
from sandbox import Sandbox, expand, images
from tools import PEERS, Json, new_directory, run, spawn, until

TICK_SECONDS = 0.25


class Probe:
    """An httpGet probe. An absent probe always passes."""

    def __init__(self, ip: str, container: Json, kind: str) -> None:
        self.ip, self.spec = ip, container.get(kind, {})
        self.ports = {port["name"]: port["containerPort"] for port in container.get("ports", [])}
        # initialDelaySeconds only waits for DNS caches, which are not simulated.
        self.due = time.monotonic()
        self.failures = 0
        self.passes: bool | None = None if self.spec else True

    def poll(self) -> bool | None:
        """Returns None until the probe first passes or reaches its failure threshold."""
        if self.spec and time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            get = self.spec["httpGet"]
            url = f"http://{self.ip}:{self.ports.get(get['port'], get['port'])}{get['path']}"
            try:
                urlopen(url, timeout=self.spec["timeoutSeconds"]).close()
                self.passes, self.failures = True, 0
            except (OSError, HTTPException):
                self.failures += 1
                if self.failures >= self.spec["failureThreshold"]:
                    self.passes = False
        return self.passes


class Pod:
    def __init__(self, api: Namespace, manifest: Json) -> None:
        self.api, self.metadata, self.spec = api, manifest["metadata"], manifest["spec"]
        self.name: str = self.metadata["name"]
        self.sandbox = Sandbox(api, manifest)
        self.log = self.sandbox.directory / "log"
        self.log.touch()
        self.deleted, self.killed = Event(), Event()
        self.ready = self.connected = False
        self.restarts = 0
        self.prefix: list[str] = []
        self.env: dict[str, str] = {}

    def exec(self, *command: str, stdin: str = "") -> str:
        # On a busy machine, hashing the password takes longer than etcdctl's default of 2 s.
        timeouts = {"ETCDCTL_DIAL_TIMEOUT": "60s", "ETCDCTL_COMMAND_TIMEOUT": "60s"}
        return run(*self.prefix, *command, stdin=stdin, env=self.env | timeouts)

    def kill(self) -> None:
        """Ends the pod without SIGTERM, as the loss of its node does."""
        self.killed.set()
        self.deleted.set()

    def run(self) -> None:
        identity = {"name": self.name, "uid": self.metadata["uid"]}
        self.update("POST", "/binding", {"metadata": identity, "target": {"name": "node"}})
        while not self.deleted.wait(TICK_SECONDS):
            with suppress(HTTPError):
                self.sandbox.sync_volumes()
                break
        self.sandbox.connect()
        self.connected = True
        [main] = self.spec["containers"]
        for container in [*self.spec.get("initContainers", []), main]:
            while not self.deleted.is_set():
                if self.run_container(container, container is main) == 0 and container is not main:
                    break
                if not self.deleted.wait(1):
                    self.restarts += 1
        self.connected = False
        self.sandbox.disconnect()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": identity["uid"]}}
        self.update("DELETE", "", options)

    def run_container(self, container: Json, is_main: bool) -> int:
        self.env, self.prefix = self.sandbox.environment(container), self.sandbox.create(container)
        words = [
            expand(word, self.env) for word in container["command"] + container.get("args", [])
        ]
        process = spawn(*self.prefix, *words, log=self.log, env=self.env)
        kinds = ["startupProbe", "livenessProbe", "readinessProbe"]
        startup, liveness, readiness = (Probe(self.sandbox.ip, container, kind) for kind in kinds)
        self.report(is_main, ready=False)
        while not self.deleted.wait(TICK_SECONDS) and process.poll() is None:
            started = startup.passes or startup.poll()
            if started is False or (started and liveness.poll() is False):
                break
            if is_main and started and bool(readiness.poll()) != self.ready:
                self.report(is_main, ready=not self.ready)
        self.report(is_main, ready=False)
        return self.stop(process)

    def stop(self, process: subprocess.Popen[bytes]) -> int:
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        if process.poll() is None and not self.killed.is_set():
            os.killpg(process.pid, signal.SIGTERM)
        while process.poll() is None:
            if self.killed.is_set() or time.monotonic() > deadline:
                os.killpg(process.pid, signal.SIGKILL)
            time.sleep(0.05)
        return process.returncode

    def report(self, is_running: bool, ready: bool) -> None:
        self.ready = ready
        status = {
            "phase": "Running" if is_running else "Pending",
            "conditions": [{"type": "Ready", "status": str(ready)}],
        }
        self.update("PATCH", "/status", {"status": status})

    def update(self, method: str, subresource: str, body: Json) -> None:
        try:
            self.api.call(method, f"pods/{self.name}{subresource}", body)
        except HTTPError as error:
            if error.code not in (404, 409):
                raise
            # The pod was deleted before it was bound to the node.
            self.kill()


class Kubelet:
    def __init__(self, api: Namespace) -> None:
        images()
        self.api = api
        # Tests add pod names to these two sets.
        self.unschedulable: set[str] = set()
        self.unresolvable: set[str] = set()
        self.history: dict[str, Pod] = {}
        self.hosts = new_directory() / "pods"
        self.hosts.touch()
        self.dns = spawn(
            PEERS / "dnsmasq/bin/dnsmasq",
            *["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"],
            f"--listen-address={ADDRESS}",
            f"--addn-hosts={self.hosts}",
            log=self.hosts.with_name("log"),
        )
        until("dnsmasq", lambda: "started" in self.hosts.with_name("log").read_text())
        self.stopped = Event()
        self.threads = ThreadPoolExecutor(max_workers=32)
        self.workers: list[Future[None]] = []
        self.loop = self.threads.submit(self.run)

    def pods(self) -> dict[str, Pod]:
        """The pods that have an address, by name. Raises the error of any failed worker."""
        for worker in self.workers:
            if worker.done():
                worker.result()
        return {pod.name: pod for pod in list(self.history.values()) if pod.connected}

    def run(self) -> None:
        while not self.stopped.wait(TICK_SECONDS):
            for manifest in self.api.get("pods")["items"]:
                uid, name = manifest["metadata"]["uid"], manifest["metadata"]["name"]
                if uid not in self.history and name not in self.unschedulable:
                    self.history[uid] = Pod(self.api, manifest)
                    self.workers.append(self.threads.submit(self.history[uid].run))
                if uid in self.history and "deletionTimestamp" in manifest["metadata"]:
                    self.history[uid].deleted.set()
            self.publish_records()

    def publish_records(self) -> None:
        """A Service's name resolves to its pods, because there is no kube-proxy."""
        records = ""
        for service in self.api.get("services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            for pod in self.pods().values():
                is_selected = spec["selector"].items() <= pod.metadata["labels"].items()
                is_published = pod.ready or spec.get("publishNotReadyAddresses")
                if is_selected and is_published and pod.name not in self.unresolvable:
                    records += f"{pod.sandbox.ip} {name}.{self.api.name}.svc.cluster.local\n"
                    if name == pod.spec["subdomain"]:
                        records += f"{pod.sandbox.ip} {pod.sandbox.host}\n"
        if records != self.hosts.read_text():
            self.hosts.write_text(records)
            self.dns.send_signal(signal.SIGHUP)

    def close(self) -> None:
        self.stopped.set()
        try:
            self.loop.result()
        finally:
            for pod in self.history.values():
                pod.kill()
            self.threads.shutdown()
            self.dns.kill()
            self.dns.wait()
