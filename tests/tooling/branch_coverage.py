"""Prints the branch coverage of each package, from the JSON report of `make coverage`."""

import json
import sys
from collections import Counter
from pathlib import Path


def main(report: Path) -> None:
    taken, branches = Counter(), Counter()
    for name, file in json.loads(report.read_text())["files"].items():
        package = Path(*Path(name).parent.parts[:2])
        taken[package] += file["summary"]["covered_branches"]
        branches[package] += file["summary"]["num_branches"]
    for package, count in sorted((+branches).items()):
        print(f"{package!s:22}{taken[package]:6,} of {count:5,} branches  {taken[package] / count:6.1%}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
