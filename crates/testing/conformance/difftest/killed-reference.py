"""Tests the tester: kills server A before each put and gateway request, and prints whether hashes are still compared afterwards.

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

    def gw(self, side: difftest.Side, op: dict[str, Any]) -> Any:
        if side is self.A:
            side.proc.kill()
            side.proc.wait()
        return super().gw(side, op)


difftest.Tester = Tester
sys.exit(difftest.main())
