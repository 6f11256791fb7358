"""Connects with etcdctl's variables, and adds the failover that etcd3 lacks."""

import itertools
import os
import sys
import time
from collections.abc import Callable, Iterator
from typing import TypeAlias, TypeVar

import etcd3
import grpc
from etcd3 import etcdrpc

T = TypeVar("T")
Client: TypeAlias = etcd3.Etcd3Client


def connect(endpoint: str) -> Client:
    ca = os.environ.get("ETCDCTL_CACERT")
    if endpoint.startswith("https://") and not ca:
        sys.exit("an https endpoint needs ETCDCTL_CACERT")
    host, port = endpoint.split("://")[-1].rsplit(":", 1)
    client = etcd3.client(
        host,
        int(port),
        ca_cert=ca,
        cert_cert=os.environ.get("ETCDCTL_CERT"),
        cert_key=os.environ.get("ETCDCTL_KEY"),
        timeout=2,
        # Pings detect a member whose host has stopped responding.
        grpc_options=[
            ("grpc.keepalive_time_ms", 10_000),
            ("grpc.keepalive_timeout_ms", 3_000),
            ("grpc.http2.ping_timeout_ms", 3_000),
            ("grpc.http2.max_pings_without_data", 0),
        ],
    )
    # A member without a leader then fails calls and ends watches.
    client.metadata = (("hasleader", "true"),)
    return client


def is_temporary(error: Exception) -> bool:
    # etcd3 wraps some gRPC errors, and passes on the others.
    cause = error if isinstance(error, grpc.RpcError) else error.__context__
    return isinstance(cause, grpc.RpcError) and (
        cause.code().name in ("UNAVAILABLE", "DEADLINE_EXCEEDED", "INTERNAL")
        or cause.details() == "etcdserver: too many requests"
    )


class Cluster:
    def __init__(self) -> None:
        endpoints = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379")
        self.endpoints = itertools.cycle(endpoints.split(","))
        self.client = connect(next(self.endpoints))

    def retry(self, call: Callable[[Client], T]) -> T:
        """Tries the members in turn. The call must be safe to repeat."""
        while True:
            try:
                return call(self.client)
            except (grpc.RpcError, etcd3.Etcd3Exception) as error:
                if not is_temporary(error):
                    raise
                print("retrying:", error.__context__ or error, file=sys.stderr)
            self.client.close()
            time.sleep(0.2)
            self.client = connect(next(self.endpoints))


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
                raise RuntimeError(response.cancel_reason)
            if response.events:
                yield response
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.DEADLINE_EXCEEDED:
            raise
    finally:
        stream.cancel()
