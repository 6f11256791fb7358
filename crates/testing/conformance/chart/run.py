"""Runs tests of the Helm chart, as root: run.py [-k PATTERN] test_install test_failures ...

The tests run in private network, mount and PID namespaces, so no process or mount outlives them.
QUORATE_BIN, QUORATE_PEERS and QUORATE_HELM select the programs, and QUORATE_TIMEOUT_SECONDS limits
each wait.

    tools.py          programs and waiting
    control_plane.py  the real kube-apiserver and kube-controller-manager
    kubelet.py        the simulated node: pod lifecycle, probes and DNS
    sandbox.py        the simulated runtime: network, volumes and containers of one pod
    writer.py         the client that detects lost writes and second clusters
    scenario.py       the base class of the tests
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

if __name__ == "__main__":
    isolated = ["unshare", "--net", "--mount-proc", "--pid", "--fork", "--kill-child"]
    unittest = [sys.executable, "-B", "-W", "ignore::ResourceWarning", "-m", "unittest", "-v"]
    with tempfile.TemporaryDirectory(prefix="quorate-chart-") as scratch:
        # The caller's kubeconfig, Helm settings and proxies must not apply.
        env = {name: value for name, value in os.environ.items() if name.startswith("QUORATE_")}
        env |= {"PATH": os.environ["PATH"], "PYTHONPATH": str(Path(__file__).resolve().parent)}
        env |= {"HOME": scratch, "TMPDIR": scratch, "QUORATE_SCRATCH": scratch}
        sys.exit(subprocess.call(isolated + unittest + sys.argv[1:], env=env))
