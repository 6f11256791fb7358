#!/usr/bin/env python3
"""Keeps a file equal to a key, and runs a command after each change:

follow.py /app/config/web /etc/web.conf systemctl reload web
"""

import os
import subprocess
import sys

from cache import Cache
from cluster import Cluster

key, path, *command = sys.argv[1:]
written: bytes | None = None


def write(values: dict[bytes, bytes]) -> None:
    global written
    value = values.get(key.encode())
    if value is None or value == written:
        return
    # The program never sees half a file.
    with open(path + ".new", "wb") as file:
        file.write(value)
    os.rename(path + ".new", path)
    written = value
    if command:
        subprocess.run(command, check=True)


Cache(key, write).run(Cluster())
