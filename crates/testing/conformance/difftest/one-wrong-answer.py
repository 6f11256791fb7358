"""Tests the tester: falsifies the first response to a put of server A or B, once, as a race in that server would.

    python one-wrong-answer.py A|B [what difftest.py takes]
"""
import sys

SIDE = "AB".index(sys.argv.pop(1))
import difftest


class Tester(difftest.Tester):
    is_done = False

    def unary(self, op, timeout=5):
        answers = super().unary(op, timeout)
        if op["op"] == "put" and "header" in answers[SIDE] and not self.is_done:
            answers[SIDE]["header"]["revision"], self.is_done = "r-1", True
        return answers


difftest.Tester = Tester
sys.exit(difftest.main())
