#!/usr/bin/env python3
"""Measures which lines of raft-replica the randomized simulation reaches, without the unit tests and the scenarios.

Prints the lines that no seed reaches, the lines that fewer than one seed in a hundred reach, and a summary. It needs
`llvm-cov` and `llvm-profdata` in the version that `rustc -vV` names, such as those of conda-forge's `llvm-tools`.
"""

import argparse
import collections
import concurrent.futures
import itertools
import json
import math
import os
import pathlib
import re
import subprocess
import sys
import tempfile

CRATE = pathlib.Path(__file__).resolve().parent.parent / "crates" / "raft-replica"
TEST = "histories_are_linearizable"
PARTS = ["consensus", "engine", "machine", "backup", "storage"]
TEST_FILES = re.compile(r"/(tests|simulated|forgery)[/.]")

# A report for each seed would take much longer than the seed itself, so the seeds run in groups.
GROUP = 50


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=2000, help="the number of seeds")
    args = parser.parse_args()

    shares = measure(build(), args.seeds)

    for path in {path for path, _ in shares}:
        for number in test_lines(path):
            shares.pop((path, number), None)
    missed = {line for line, share in shares.items() if share == 0}
    rare = {line for line, share in shares.items() if 0 < share < 0.01}
    print_lines("No seed reaches these lines", missed)
    print_lines("Fewer than one seed in a hundred reach these lines", rare)
    print_summary(shares.keys(), missed, rare)


def build():
    """Builds the unit tests with counters, and returns the path of their program."""
    cargo = ["cargo", "rustc", "--lib", "--profile=test", "--message-format=json-render-diagnostics"]
    output = subprocess.check_output([*cargo, "--", "-Copt-level=2", "-Cinstrument-coverage"], cwd=CRATE)
    messages = [json.loads(line) for line in output.splitlines()]
    return next(message["executable"] for message in messages if message.get("executable"))


def measure(program, count):
    """Returns the share of the seeds that reach each line."""
    firsts = range(0, count, GROUP)
    groups = collections.Counter()
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        for lines in pool.map(lambda first: run_group(program, first), firsts):
            groups.update(lines)
    # A line that a seed reaches with the probability p is missed by a group with the probability (1 - p) ^ GROUP.
    return {line: 1 - math.pow(1 - hits / len(firsts), 1 / GROUP) for line, hits in groups.items()}


def run_group(program, first):
    """Runs some seeds. Returns 1 for each line that they reach, and 0 for the others."""
    with tempfile.TemporaryDirectory() as folder:
        raw = f"{folder}/counters.profraw"
        merged = f"{folder}/counters.profdata"
        # The counters are not atomic, so a process must run one seed at a time.
        settings = {"SIMULATION_SEED": str(first), "SIMULATION_SEEDS": str(GROUP), "SIMULATION_THREADS": "1"}
        environment = os.environ | settings | {"LLVM_PROFILE_FILE": raw}
        run = subprocess.run([program, TEST], cwd=CRATE, env=environment, capture_output=True, text=True)
        if run.returncode != 0:
            print(run.stdout, file=sys.stderr)
        subprocess.run(["llvm-profdata", "merge", "--sparse", raw, "--output", merged], check=True)
        sources = [CRATE / "src" / name for part in PARTS for name in (part, f"{part}.rs")]
        export = ["llvm-cov", "export", "--format=lcov", "--skip-functions", f"--instr-profile={merged}"]
        return parse_lcov(subprocess.check_output([*export, program, *sources], text=True))


def parse_lcov(report):
    lines = {}
    for record in report.splitlines():
        kind, _, value = record.partition(":")
        if kind == "SF":
            path = value
        elif kind == "DA" and not TEST_FILES.search(path.removeprefix(str(CRATE))):
            number, count = value.split(",")
            lines[path, int(number)] = int(count != "0")
    return lines


def test_lines(path):
    """Yields the numbers of the lines in items with `#[cfg(test)]`. It relies on rustfmt's indentation."""
    end = None
    for number, line in enumerate(read(path), start=1):
        if attribute := re.match(r"( *)#\[cfg\(test\)\]", line):
            end = re.compile(attribute[1] + r"(\}|[^ /#].*[;,]$)")
        elif end:
            yield number
            if end.match(line):
                end = None


def print_lines(title, lines):
    print(f"\n# {title}")
    for path, numbers in itertools.groupby(sorted(lines), key=lambda line: line[0]):
        print(f"\n{relative(path)}")
        source = read(path)
        for _, number in numbers:
            print(f"{number:5} {source[number - 1].strip()}")


def print_summary(lines, missed, rare):
    print("\n| part | lines | missed | rare | reached |\n|---|---|---|---|---|")
    for part in PARTS:
        own = {line for line in lines if relative(line[0]).startswith(part)}
        reached = 1 - len(own & missed) / len(own)
        print(f"| {part} | {len(own)} | {len(own & missed)} | {len(own & rare)} | {reached:.1%} |")


def relative(path):
    return str(pathlib.Path(path).relative_to(CRATE / "src"))


def read(path):
    return pathlib.Path(path).read_text().splitlines()


if __name__ == "__main__":
    main()
