"""Finds and runs programs, and waits for conditions."""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = Any

REPOSITORY = Path(__file__).resolve().parents[4]
CHART = REPOSITORY / "packaging/helm/quorate"
SCRATCH = Path(os.environ["QUORATE_SCRATCH"])
PEERS = Path(os.getenv("QUORATE_PEERS", REPOSITORY / "target/peers")).resolve()
QUORATE = Path(os.getenv("QUORATE_BIN", REPOSITORY / "target/debug/quorate")).resolve()
HELM = Path(os.getenv("QUORATE_HELM", PEERS / "helm/helm")).resolve()
KUBECTL = PEERS / "kubernetes/kubectl"
ETCD = PEERS / "etcd-3.5.1/etcd"
TIMEOUT_SECONDS = int(os.getenv("QUORATE_TIMEOUT_SECONDS", "180"))


class CommandFailed(Exception):
    """A program exited with an error. The message has its output."""


def run(*command: str | Path, stdin: str = "", env: dict[str, str] | None = None) -> str:
    done = subprocess.run(
        command,
        input=stdin,
        env=env,
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    if done.returncode:
        raise CommandFailed(f"{Path(command[0]).name}: {done.stdout}{done.stderr}")
    return done.stdout


def spawn(
    *command: str | Path, log: Path | None = None, env: dict[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Starts a program in its own process group."""
    with (log or SCRATCH / f"{Path(command[0]).name}.log").open("ab") as output:
        return subprocess.Popen(
            command,
            env=env,
            cwd=SCRATCH,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )


def until(what: str, condition: Callable[[], object]) -> None:
    """Waits for a true result. Network errors count as false."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    error = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as failure:
            error = failure
        time.sleep(0.2)
    raise AssertionError(f"timed out waiting for {what}") from error


def new_directory() -> Path:
    return Path(tempfile.mkdtemp(dir=SCRATCH))


def certificate(subject: str, names: str = "", ca: Path | None = None) -> Path:
    """Returns a directory with tls.crt, tls.key and ca.crt. Without `ca`, it is a new CA."""
    out = new_directory()
    command = ["openssl", "req", "-x509", "-nodes", "-subj", subject]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-keyout", f"{out}/tls.key", "-out", f"{out}/tls.crt"]
    if ca:
        command += ["-CA", f"{ca}/tls.crt", "-CAkey", f"{ca}/tls.key"]
        command += ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName={names}"]
    else:
        command += ["-addext", "keyUsage=keyCertSign"]
    run(*command)
    (out / "ca.crt").write_bytes(((ca or out) / "tls.crt").read_bytes())
    return out
