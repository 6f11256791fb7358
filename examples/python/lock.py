#!/usr/bin/env python3
"""Runs a command under a lock, with a fencing token: lock.py LOCK COMMAND..."""

import os
import subprocess
import sys

from cluster import Cluster
from session import TTL, Claim, Expired, Session


def run(session: Session, command: list[str], token: int) -> int:
    child = subprocess.Popen(command, env=os.environ | {"ETCD_LOCK_REV": str(token)})
    try:
        while True:
            try:
                return child.wait(TTL / 3)
            except subprocess.TimeoutExpired:
                session.renew()
    finally:
        # After an expiry this comes too late. Only the token is reliable.
        child.kill()


name, *command = sys.argv[1:]
session = Session(Cluster())
try:
    token = Claim(session, name).acquire()
    sys.exit(run(session, command, token))
except Expired:
    sys.exit("the lease has ended")
finally:
    session.close()
