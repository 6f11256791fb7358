"""Prints the slowest, flaky and failed tests of cargo-nextest's JUnit report."""

import sys
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

SLOWEST = 15
LOG_LINES = 40
LINE_WIDTH = 300


def name(test: Element) -> str:
    program = test.attrib["classname"].rpartition("::")[2]
    return f"{program} {test.attrib['name']}"


def seconds(test: Element) -> float:
    return float(test.attrib["time"])


def print_log(attempt: Element) -> None:
    """Starts shortly before the first panic, because the logs of the servers follow it."""
    lines = attempt.findtext("system-err", "").splitlines()
    panic = next((at for at, line in enumerate(lines) if "panicked at" in line), None)
    shown = (
        lines[-LOG_LINES:] if panic is None else lines[max(panic - 5, 0) :][:LOG_LINES]
    )
    for line in shown:
        print(f"    {line[:LINE_WIDTH]}")


def main() -> None:
    tests = list(ElementTree.parse(sys.argv[1]).iter("testcase"))

    if len(tests) > SLOWEST:
        print(f"\nSlowest of {len(tests)} tests:")
        for test in sorted(tests, key=seconds, reverse=True)[:SLOWEST]:
            print(f"{seconds(test):6.0f} s  {name(test)}")

    flaky = [
        (test, attempt)
        for test in tests
        for attempt in test
        if attempt.tag in ("flakyFailure", "flakyError")
    ]
    print(f"\nFlaky tests: {len(flaky) or 'none'}")
    for test, attempt in flaky:
        print(f"FLAKY {name(test)}; its first attempt:")
        print_log(attempt)

    for test in tests:
        if any(result.tag in ("failure", "error") for result in test):
            print(f"\nFAILED {name(test)}")
            print_log(test)


if __name__ == "__main__":
    main()
