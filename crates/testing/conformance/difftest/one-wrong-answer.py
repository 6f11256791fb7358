"""Tests the tester: falsifies server A's or B's first response to a put or a HashKV, as a race in that server would.

    python one-wrong-answer.py A|B put|hashkv [what difftest.py takes]
"""
import sys

SIDE = "AB".index(sys.argv.pop(1))
OP = sys.argv.pop(1)
import difftest


class Tester(difftest.Tester):
    is_done = False

    def unary(self, op, timeout=5):
        answers = super().unary(op, timeout)
        if op["op"] == OP and "header" in answers[SIDE] and not self.is_done:
            self.is_done = True
            if OP == "hashkv":
                answers[SIDE]["hash"] += 1
            else:
                answers[SIDE]["header"]["revision"] = "r-1"
        return answers


difftest.Tester = Tester
sys.exit(difftest.main())
