#!/usr/bin/env python3
"""Builds the packages for this machine: an archive, a Python wheel, an SBOM and, on Linux, a Debian package, with checksums and licences.

`.ci/release packages` runs this script with the Python package `wheel` installed. It also needs Rust, and dpkg-deb on Linux.
"""

import argparse
import gzip
import hashlib
import os
import pathlib
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile

import licences
import sbom
import version

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
VERSION = version.current()
#: The processor, as Rust and Python name it, with Debian's name.
MACHINE, DEBIAN = {"x86_64": ("x86_64", "amd64"), "aarch64": ("aarch64", "arm64"), "arm64": ("aarch64", "arm64")}[platform.machine()]
SYSTEM = {"Linux": "linux", "Darwin": "macos"}[platform.system()]
NAME = f"skein-{VERSION}-{MACHINE}-{SYSTEM}"
#: Where shells look for completions, below /usr/share.
COMPLETIONS = {"bash": "bash-completion/completions/skein", "zsh": "zsh/vendor-completions/_skein", "fish": "fish/vendor_completions.d/skein.fish"}


def run(*command: object, cwd: pathlib.Path | None = None) -> str:
    return subprocess.run([str(word) for word in command], check=True, text=True, stdout=subprocess.PIPE, cwd=cwd).stdout


def built() -> pathlib.Path:
    """The binary as it is published: optimised as a whole, which takes long."""
    run("cargo", "build", "--locked", "--release", "--bin", "skein", cwd=ROOT)
    return pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release/skein"


def check(binary: pathlib.Path, max_glibc: str | None) -> None:
    """Fails unless the binary is what the names of the packages promise."""
    printed = run(binary, "-version").strip()
    if printed.split()[:3] != ["skein,", "version", VERSION]:
        raise SystemExit(f"{binary} is not version {VERSION}: it prints '{printed}'")
    if max_glibc and SYSTEM == "linux" and [*map(int, glibc(binary).split("."))] > [*map(int, max_glibc.split("."))]:
        raise SystemExit(f"{binary} needs glibc {glibc(binary)}, which is newer than {max_glibc}. Build it with .ci/release compile")


def stage(binary: pathlib.Path, usr: pathlib.Path) -> None:
    """Lays the files out as they are below /usr."""
    program = usr / "bin/skein"
    program.parent.mkdir(parents=True)
    shutil.copy(binary, program)
    if SYSTEM == "linux":
        # Keep the names of functions, which backtraces show.
        run("strip", "--strip-debug", program)
    for shell, path in COMPLETIONS.items():
        write(usr / "share" / path, run(program, "completions", shell))
    run(program, "man", usr / "share/man/man1")
    documents = usr / "share/doc/skein"
    write(documents / "copyright", licences.own(ROOT) + licences.of_dependencies(ROOT))
    write(documents / "sbom.cdx.json", sbom.document(ROOT, VERSION))
    shutil.copy(ROOT / "CHANGELOG.md", documents)


def write(path: pathlib.Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def archive(usr: pathlib.Path, out: pathlib.Path, level: int) -> None:
    """The files without a package manager. They can be copied to /usr/local as they are."""

    def root(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = "root"
        return entry

    with tarfile.open(out / f"{NAME}.tar.gz", "w:gz", compresslevel=level) as packed:
        packed.add(usr, NAME, filter=root)
        for file in ("skein.service", "skein.yaml"):
            packed.add(HERE / file, f"{NAME}/share/skein/{file}", filter=root)


def debian(usr: pathlib.Path, out: pathlib.Path, level: int) -> None:
    """A package that starts Skein as a service of systemd."""
    with tempfile.TemporaryDirectory() as folder:
        root = pathlib.Path(folder) / "root"
        shutil.copytree(usr, root / "usr")
        for page in (root / "usr/share/man/man1").iterdir():
            (page.parent / f"{page.name}.gz").write_bytes(gzip.compress(page.read_bytes(), mtime=0))
            page.unlink()
        for file, target in (("skein.service", "usr/lib/systemd/system"), ("skein.yaml", "etc/skein")):
            (root / target).mkdir(parents=True)
            shutil.copy(HERE / file, root / target)
        control = root / "DEBIAN"
        shutil.copytree(HERE / "debian", control)
        size = sum(file.stat().st_size for file in root.rglob("*") if file.is_file()) // 1024
        text = (control / "control").read_text()
        # In Debian, a tilde sorts a pre-release before its release.
        for name, value in {"VERSION": VERSION.replace("-", "~"), "ARCHITECTURE": DEBIAN, "SIZE": size, "GLIBC": glibc(usr / "bin/skein")}.items():
            text = text.replace(f"@{name}@", str(value))
        (control / "control").write_text(text)
        run("chmod", "-R", "u+w,go=rX", root)
        run("dpkg-deb", "--root-owner-group", "-Zgzip", f"-z{level}", "--build", root, out / f"skein_{VERSION}_{DEBIAN}.deb")


def wheel(usr: pathlib.Path, out: pathlib.Path) -> None:
    """The Python package together with the binary."""
    with tempfile.TemporaryDirectory() as folder:
        run(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", folder, ROOT / "notebooks")
        (plain,) = pathlib.Path(folder).glob("*.whl")
        run(sys.executable, "-m", "wheel", "unpack", "--dest", folder, plain)
        plain.unlink()
        (unpacked,) = pathlib.Path(folder).iterdir()
        scripts = unpacked / f"{unpacked.name}.data/scripts"
        scripts.mkdir(parents=True)
        shutil.copy(usr / "bin/skein", scripts)
        write(unpacked / f"{unpacked.name}.dist-info/licenses/copyright", (usr / "share/doc/skein/copyright").read_text())
        tag = f"manylinux_{glibc(usr / 'bin/skein').replace('.', '_')}_{MACHINE}" if SYSTEM == "linux" else f"macosx_11_0_{platform.machine()}"
        metadata = unpacked / f"{unpacked.name}.dist-info/WHEEL"
        metadata.write_text(metadata.read_text().replace("-none-any", f"-none-{tag}"))
        run(sys.executable, "-m", "wheel", "pack", "--dest-dir", out, unpacked)


def glibc(binary: pathlib.Path) -> str:
    """The oldest version of the C library with which the binary runs."""
    versions = re.findall(rb"GLIBC_(\d+)\.(\d+)", binary.read_bytes())
    return ".".join(map(str, max((int(major), int(minor)) for major, minor in versions)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--out", type=pathlib.Path, default=ROOT / "target/release-files", help="where the files go; other files there stay (default: %(default)s)")
    parser.add_argument("--binary", type=pathlib.Path, help="a prebuilt binary")
    parser.add_argument("--max-glibc", metavar="VERSION", help="fail if the binary needs a newer glibc")
    parser.add_argument("--fast", action="store_true", help="compress little")
    arguments = parser.parse_args()
    out, level = arguments.out.resolve(), 1 if arguments.fast else 9
    if arguments.binary and not arguments.binary.is_file():
        parser.error(f"--binary: there is no file {arguments.binary}")
    binary = (arguments.binary or built()).resolve()
    check(binary, arguments.max_glibc)
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        usr, made = pathlib.Path(folder) / "usr", pathlib.Path(folder) / "made"
        made.mkdir()
        stage(binary, usr)
        archive(usr, made, level)
        shutil.copy(usr / "share/doc/skein/sbom.cdx.json", made / f"{NAME}.cdx.json")
        if SYSTEM == "linux":
            debian(usr, made, level)
        wheel(usr, made)
        files = sorted(made.iterdir())
        sums = "".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
        for file in files:
            shutil.copy(file, out)
    (out / "SHA256SUMS").write_text(sums)
    print(sums, end="")


if __name__ == "__main__":
    main()
