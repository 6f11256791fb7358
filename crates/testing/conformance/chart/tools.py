"""Runs programs and the manual's commands, and waits for conditions."""

import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from textwrap import dedent
from typing import Any

Json = Any

REPOSITORY = Path(__file__).resolve().parents[4]
CHART = REPOSITORY / "packaging/helm/quorate"
SCRATCH = Path.home()
PEERS = Path(os.environ["QUORATE_PEERS"])
HELM, KUBECTL = "helm", "kubectl"
IMAGE = "quorate:" + re.findall(r'\nversion = "(.*)"', (REPOSITORY / "Cargo.toml").read_text())[0]
TIMEOUT_SECONDS = int(os.getenv("QUORATE_TIMEOUT_SECONDS", "400"))

# On a busy machine, hashing the password takes longer than etcdctl's default of 2 s.
SHELL_PRELUDE = """set -euo pipefail
kubectl() {
    [[ $* != *'-- etcdctl '* ]] || set -- "$@" --dial-timeout=60s --command-timeout=60s
    command kubectl "$@"
}
"""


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


def blocks(heading: str, page: str = "deploy/helm", language: str = "(?:sh)?") -> list[str]:
    """The code blocks of one section of the manual."""
    text = (REPOSITORY / f"docs/{page}.md").read_text()
    section = text.split(f"# {heading}\n")[1].split("\n##")[0]
    found = re.findall(r"```(\w*)\n(.*?) *```", section, re.DOTALL)
    return [dedent(code) for tag, code in found if re.fullmatch(language, tag)]


def follow(
    heading: str, block: int = 0, page: str = "deploy/helm", stdin: str = "", **variables: object
) -> str:
    """Runs a command block of the manual in a shell, and returns its output."""
    env = os.environ | {name: str(value) for name, value in variables.items()}
    return run("bash", "-c", SHELL_PRELUDE + blocks(heading, page)[block], stdin=stdin, env=env)


def until[T](what: str, condition: Callable[[], T | None]) -> T:
    """Waits for a true result. Network errors count as false."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    error, pause = None, 0.2
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except OSError as failure:
            error = failure
        time.sleep(pause)
        pause = min(pause * 1.03, 2)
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
