"""Assembles the packages for PyPI and npm. Neither has the names of Redis, which would hide an installed one."""

import json
import os
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

from kvtools.harness.paths import ROOT
from kvtools.harness.processes import run

SUMMARY = "A distributed key-value database that speaks the Redis protocol"
LICENSE = "MIT OR Apache-2.0"
NPM_ARCHITECTURES = {"x86_64": "x64", "aarch64": "arm64"}


@dataclass
class Release:
    program: Path
    version: str
    third_party_licenses: Path
    # The directory for the packages.
    target: Path

    def copy_licenses(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        for path in (Path(ROOT, "LICENSE-APACHE"), Path(ROOT, "LICENSE-MIT"), self.third_party_licenses):
            shutil.copy(path, directory)

    def build_wheel(self, work: Path, glibc: tuple[int, int]) -> Path:
        name = f"kvorum-{self.version}"
        tag = f"py3-none-manylinux_{glibc[0]}_{glibc[1]}_{os.uname().machine}"
        shutil.copytree(Path(ROOT, "packaging/python/kvorum"), work / "kvorum", ignore=shutil.ignore_patterns("__pycache__"))
        scripts = work / f"{name}.data/scripts"
        scripts.mkdir(parents=True)
        shutil.copy(self.program, scripts / "kvorum")

        info = work / f"{name}.dist-info"
        self.copy_licenses(info / "licenses")
        (info / "METADATA").write_text(
            f"Metadata-Version: 2.4\nName: kvorum\nVersion: {self.version}\nSummary: {SUMMARY}\nLicense-Expression: {LICENSE}\nRequires-Python: >=3.9\n"
        )
        (info / "WHEEL").write_text(f"Wheel-Version: 1.0\nGenerator: kvtools\nRoot-Is-Purelib: false\nTag: {tag}\n")
        (info / "entry_points.txt").write_text("[pytest11]\nkvorum = kvorum.pytest_plugin\n")

        run(sys.executable, "-m", "wheel", "pack", "--dest-dir", self.target, work)
        return self.target / f"{name}-{tag}.whl"

    def build_npm_packages(self, work: Path) -> list[Path]:
        """Returns the launcher, and the package with the program for this platform."""
        architecture = NPM_ARCHITECTURES[os.uname().machine]
        name = f"kvorum-linux-{architecture}"
        launcher = Path(ROOT, "packaging/npm/launcher.mjs")
        programs = {f"kvorum-linux-{each}": self.version for each in NPM_ARCHITECTURES.values()}
        launcher_fields: dict[str, object] = {
            "bin": {"kvorum": launcher.name},
            "engines": {"node": ">=26"},
            "optionalDependencies": programs,
        }
        return [
            self._pack(work / "kvorum", launcher, launcher_fields),
            self._pack(work / name, self.program, {"os": ["linux"], "cpu": [architecture], "libc": ["glibc"]}),
        ]

    def _pack(self, directory: Path, file: Path, fields: dict[str, object]) -> Path:
        self.copy_licenses(directory)
        shutil.copy(file, directory)
        manifest = {"name": directory.name, "version": self.version, "description": SUMMARY, "license": LICENSE, **fields}
        (directory / "package.json").write_text(json.dumps(manifest, indent=2))

        run("npm", "pack", "--pack-destination", self.target.absolute(), cwd=directory)
        return self.target / f"{directory.name}-{self.version}.tgz"
