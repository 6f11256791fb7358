"""A lease, and a place in the queue of an election or a lock."""

import signal
import time
from collections.abc import Callable
from contextlib import suppress

import grpc
from etcd3.exceptions import RevisionCompactedError

from cluster import Client, Cluster, watch

TTL = 10
RENEWAL_INTERVAL = 2


def on_signal(handler: Callable[[], None]) -> None:
    """Handles the signals that would end the program without any cleanup."""
    for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT:
        if signal.getsignal(number) != signal.SIG_IGN:  # As under nohup.
            signal.signal(number, lambda *_: handler())


class Expired(Exception):
    """The lease has ended or is about to, or its key was deleted."""


class Session:
    def __init__(self, cluster: Cluster, seconds: float = 15):
        self.cluster = cluster
        # Count from before the request, because its response can be delayed.
        self.renewed, self.lease = cluster.retry(
            lambda client: (time.monotonic(), client.lease(TTL).id), seconds
        )

    def remaining(self) -> float:
        """Seconds until the lease can expire, less one to stop the work."""
        return self.renewed + TTL - 1 - time.monotonic()

    def retry[T](self, call: Callable[[Client], T]) -> T:
        """Retries only while the lease is valid."""
        try:
            return self.cluster.retry(call, self.remaining())
        except TimeoutError as error:
            raise Expired from error
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.NOT_FOUND:
                raise Expired from error
            raise

    def renew(self) -> None:
        """Call this at least every RENEWAL_INTERVAL seconds."""
        sent, replies = self.retry(
            lambda client: (time.monotonic(), list(client.refresh_lease(self.lease)))
        )
        if replies[0].TTL <= 0:
            raise Expired
        self.renewed = sent

    def put(self, key: str, value: str) -> None:
        self.retry(lambda client: client.put(key, value, self.lease))

    def close(self) -> None:
        """Revokes the lease. If that fails, it expires by itself."""
        with suppress(TimeoutError, grpc.RpcError):
            self.cluster.retry(lambda client: client.revoke_lease(self.lease), 3)


class Claim:
    """Uses the same keys as etcdctl and Go's concurrency package."""

    def __init__(self, session: Session, name: str):
        self.session = session
        self.prefix = f"{name}/"
        self.key = f"{name}/{session.lease:x}"
        self.create_revision = 0

    def acquire(self, value: str = "") -> int:
        """Waits until our key is the oldest. Returns a fencing token."""
        self.session.put(self.key, value)
        while True:
            self.session.renew()
            if token := self.session.retry(self._check_or_wait):
                return token

    def _check_or_wait(self, client: Client) -> int | None:
        response = client.get_prefix_response(self.prefix)
        revision: int = response.header.revision
        queue = sorted(response.kvs, key=lambda kv: kv.create_revision)
        keys = [kv.key for kv in queue]
        if self.key.encode() not in keys:
            raise Expired
        position = keys.index(self.key.encode())
        if position == 0:
            self.create_revision = queue[0].create_revision
            return revision
        # Wait for a change of our predecessor, or for the next renewal.
        ahead = keys[position - 1]
        events = watch(client, RENEWAL_INTERVAL, key=ahead, start_revision=revision + 1)
        with suppress(RevisionCompactedError):
            next(events, None)
        return None
