"""Connects with etcdctl's variables, and adds the failover that etcd3 lacks."""

import itertools
import os
import random
import sys
import time
from collections.abc import Callable, Iterator

import etcd3
import grpc
from etcd3 import etcdrpc

type Client = etcd3.Etcd3Client

# A new connection logs in again, which resolves the two token errors.
TEMPORARY = ("too many requests", "invalid auth token", "revision of auth store is old")


def connect(endpoint: str, timeout: float) -> Client:
    ca = os.environ.get("ETCDCTL_CACERT")
    if endpoint.startswith("https://") and not ca:
        raise ValueError("an https endpoint needs ETCDCTL_CACERT")
    host, port = endpoint.split("://")[-1].rsplit(":", 1)
    user, _, password = os.environ.get("ETCDCTL_USER", "").partition(":")
    client = etcd3.client(
        host,
        int(port),
        ca_cert=ca,
        cert_cert=os.environ.get("ETCDCTL_CERT"),
        cert_key=os.environ.get("ETCDCTL_KEY"),
        user=user or None,
        password=os.environ.get("ETCDCTL_PASSWORD", password) if user else None,
        timeout=timeout,
        # Pings detect a member whose host has stopped responding.
        grpc_options=[
            ("grpc.keepalive_time_ms", 10_000),
            ("grpc.keepalive_timeout_ms", 3_000),
            ("grpc.http2.ping_timeout_ms", 3_000),
            ("grpc.http2.max_pings_without_data", 0),
        ],
    )
    # The metadata has the token too, and gRPC rejects these credentials without TLS.
    client.call_credentials = None
    # A member without a leader then fails calls and ends watches.
    client.metadata = (*(client.metadata or ()), ("hasleader", "true"))
    return client


def is_temporary(error: Exception) -> bool:
    if any(text in str(error) for text in TEMPORARY):
        return True
    # etcd3 wraps some gRPC errors, and passes on the others.
    cause = error if isinstance(error, grpc.RpcError) else error.__context__
    codes = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "INTERNAL")
    return isinstance(cause, grpc.RpcError) and cause.code().name in codes


class Cluster:
    def __init__(self) -> None:
        endpoints = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379")
        self.endpoints = itertools.cycle(endpoints.split(","))
        self.client: Client | None = None

    def retry[T](self, call: Callable[[Client], T], seconds: float = 15) -> T:
        """Tries the members in turn. The call must be safe to repeat."""
        deadline = time.monotonic() + seconds
        pause = 0.1
        while (left := deadline - time.monotonic()) > 0:
            try:
                if self.client is None:
                    self.client = connect(next(self.endpoints), min(2, left))
                    continue  # The login has used some of the time.
                self.client.timeout = min(2, left)
                return call(self.client)
            except (grpc.RpcError, etcd3.Etcd3Exception) as error:
                if not is_temporary(error):
                    raise
                print("retrying:", error.__context__ or error, file=sys.stderr)

            if self.client:
                self.client.close()
                self.client = None
            # A random pause keeps clients from returning all at once.
            left = max(0, deadline - time.monotonic())
            time.sleep(min(random.uniform(pause / 2, pause), left))
            pause = min(2 * pause, 2)
        raise TimeoutError("the cluster is unavailable")


def watch(
    client: Client, timeout: float | None = None, **options: bytes | int
) -> Iterator[etcdrpc.WatchResponse]:
    """Replaces client.watch, which ignores a cancellation by the server."""
    request = etcdrpc.WatchRequest(create_request=options)
    stub = etcdrpc.WatchStub(client.channel)
    stream = stub.Watch(iter([request]), timeout, metadata=client.metadata)
    try:
        for response in stream:
            if response.compact_revision:
                raise etcd3.exceptions.RevisionCompactedError(response.compact_revision)
            if response.canceled:
                raise etcd3.Etcd3Exception(response.cancel_reason)
            if response.events:
                yield response
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.DEADLINE_EXCEEDED:
            raise
    finally:
        stream.cancel()
