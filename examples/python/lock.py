#!/usr/bin/env python3
"""Runs a command under a lock, with a fencing token: lock.py LOCK COMMAND..."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from threading import Event

from cluster import Cluster
from session import Claim, Expired, Session, on_signal


def run(session: Session, command: list[str], token: int) -> int:
    stopping = Event()
    on_signal(stopping.set)
    env = os.environ | {"ETCD_LOCK_REV": str(token)}
    # With its own process group, the command's children can be stopped too.
    child = subprocess.Popen(command, env=env, start_new_session=True)
    try:
        while child.poll() is None and not stopping.is_set():
            session.renew()
            with suppress(subprocess.TimeoutExpired):
                child.wait(1)

        if child.poll() is None:
            os.killpg(child.pid, signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                child.wait(min(5, session.remaining()))
    finally:
        # If this process was paused, this comes too late. Only the token is reliable.
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        status = child.wait()
    return status if status >= 0 else 128 - status


if len(sys.argv) < 3:
    sys.exit(__doc__)
name, *command = sys.argv[1:]
on_signal(lambda: sys.exit("interrupted"))
session = Session(Cluster())
try:
    token = Claim(session, name).acquire()
    sys.exit(run(session, command, token))
except Expired:
    sys.exit("the lease has ended")
except OSError as error:
    sys.exit(str(error))
finally:
    session.close()
