"""A lease, and a place in the queue of an election or a lock."""

from contextlib import suppress

import grpc
from etcd3.exceptions import RevisionCompactedError

from cluster import Client, Cluster, watch

TTL = 10


class Expired(Exception):
    """The lease has ended, or its key was deleted."""


class Session:
    def __init__(self, cluster: Cluster):
        self.cluster = cluster
        self.lease: int = cluster.retry(lambda client: client.lease(TTL)).id

    def renew(self) -> None:
        """Call this at least every TTL / 3 seconds."""
        reply = self.cluster.retry(lambda c: list(c.refresh_lease(self.lease)))
        if reply[0].TTL <= 0:
            raise Expired

    def put(self, key: str, value: str) -> None:
        try:
            self.cluster.retry(lambda client: client.put(key, value, self.lease))
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.NOT_FOUND:
                raise Expired from error
            raise

    def close(self) -> None:
        try:
            self.cluster.retry(lambda client: client.revoke_lease(self.lease))
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.NOT_FOUND:
                raise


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
            if token := self.session.cluster.retry(self._check_or_wait):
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
        with suppress(RevisionCompactedError):
            next(watch(client, TTL / 3, key=ahead, start_revision=revision + 1), None)
        return None
