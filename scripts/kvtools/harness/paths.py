"""Finds the checkout and the program under test."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))


def kvorum_program() -> str:
    """Returns the binary in KVORUM, or else that of scripts/release/dist, which is built if it is missing."""
    named = os.environ.get("KVORUM")
    path = os.path.abspath(named or TARGET / "dist/kvorum")
    if not os.access(path, os.X_OK):
        if named:
            sys.exit(f"KVORUM={named} is not an executable")
        if not shutil.which("cargo"):
            sys.exit(f"{path} is missing and cargo is not installed: set KVORUM=path")
        subprocess.run([ROOT / "scripts/release/dist"], cwd=ROOT, check=True)
    return path
