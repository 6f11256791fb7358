#!/usr/bin/env python3
"""Keeps a file equal to a key, and runs a command after each change:

follow.py /app/config/web /etc/web.conf systemctl reload web

`quorate template` does the same, and can check the file first. This program keeps the
file's owner, group and mode, but not its ACL, and gives a new file mode 0600. It
replaces a symbolic link. If the command fails or takes more than a minute, the value
stays in the file until the key changes. Deleting the key leaves the file unchanged.
"""

import os
import subprocess
import sys
from pathlib import Path

from cache import Cache
from cluster import Cluster

key, path, *command = sys.argv[1:]
loaded: bytes | None = None


def replace(target: Path, value: bytes) -> None:
    """Readers never see half a file, even after a power failure."""
    new = target.with_name(f".{target.name}.new")
    new.unlink(missing_ok=True)
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        if target.exists():
            old = target.stat()
            os.fchown(file.fileno(), old.st_uid, old.st_gid)
            os.fchmod(file.fileno(), old.st_mode & 0o777)
        file.write(value)
        file.flush()
        os.fsync(file)
    new.replace(target)


def update(values: dict[bytes, bytes]) -> None:
    global loaded
    value = values.get(key.encode())
    if value is None or value == loaded:
        return

    replace(Path(path), value)
    try:
        if command:
            subprocess.run(command, check=True, timeout=60)
        loaded = value
    except (OSError, subprocess.SubprocessError) as error:
        # Keep following, because the next value may correct this one.
        print("the reload failed:", error, file=sys.stderr)
        loaded = None


Cache(key, update).run(Cluster())
