"""Tests the tester: kills server A before each put, and prints whether hashes are still compared afterwards.

    python killed-reference.py [what difftest.py takes]
"""
import sys
from typing import Any

import difftest


class Tester(difftest.Tester):
    def unary(self, op: dict[str, Any], timeout: float = 5) -> Any:
        if op["op"] == "put":
            self.A.proc.kill()
            self.A.proc.wait()
        answers = super().unary(op, timeout)
        if op["op"] == "hashkv":
            print("hashes are", "compared" if self.cfg.same_base else "ignored")
        return answers


difftest.Tester = Tester
sys.exit(difftest.main())
