#!/usr/bin/env python3
"""Prints or sets Skein's version.

The version is in the workspace's Cargo.toml. Helm and pip need their own copy to install from a checkout: this script writes the copies, and fails if one differs.
"""

import argparse
import pathlib
import re

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
#: The semantic versions that Debian and PEP 440 can express in the same order.
FORM = r"(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-(alpha|beta|rc)\.(0|[1-9]\d*))?"
#: Each file with the text before its versions. The first one is the source.
PLACES = {
    "Cargo.toml": r'^version = "',
    "Cargo.lock": r'^name = "skein(?:-[a-z]+)*(?<!-fuzz)"\nversion = "',
    "deploy/helm/skein/Chart.yaml": r"^(?:version|appVersion): ",
    "notebooks/pyproject.toml": r'^version = "',
}


def pattern(file: str) -> re.Pattern[str]:
    return re.compile(rf'({PLACES[file]})([^"\s]+)', re.MULTILINE)


def current() -> str:
    """Returns the version, after checking all its copies."""
    found = {file: {version for _, version in pattern(file).findall((ROOT / file).read_text())} for file in PLACES}
    version: str = min(found["Cargo.toml"])
    if stale := [file for file, versions in found.items() if versions != {version}]:
        raise SystemExit(f"{', '.join(stale)}: the version is not {version}. Run deploy/packages/version.py {version}")
    return version


def write(version: str) -> None:
    if not re.fullmatch(FORM, version):
        raise SystemExit(f"{version} is not a version such as 1.2.3 or 1.2.3-rc.1")
    for file in PLACES:
        (ROOT / file).write_text(pattern(file).sub(rf"\g<1>{version}", (ROOT / file).read_text()))


def notes(tag: str) -> str:
    """Returns the changelog's section for a release, after checking that the tag names the current version."""
    version = current()
    if tag != f"v{version}":
        raise SystemExit(f"the tag is {tag}, but Cargo.toml has version {version}")
    _, found, rest = (ROOT / "CHANGELOG.md").read_text().partition(f"\n## {version}\n")
    if not found:
        raise SystemExit(f"CHANGELOG.md has no section '## {version}'")
    return rest.split("\n## ")[0].strip()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", nargs="?", help="the new version")
    parser.add_argument("--notes", metavar="TAG", help="print the release notes for this tag")
    arguments = parser.parse_args()
    if arguments.version:
        write(arguments.version)
    print(current() if arguments.notes is None else notes(arguments.notes))


if __name__ == "__main__":
    main()
