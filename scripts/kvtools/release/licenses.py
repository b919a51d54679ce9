"""Collects the licences of the code that the program is built from."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

from kvtools.harness.paths import ROOT

LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)(?!.*\.rs$)", re.IGNORECASE)


def output(*words: str) -> str:
    return subprocess.check_output(words, cwd=ROOT, text=True)


def dependencies() -> list[dict[str, Any]]:
    """Returns the metadata of the program's crates. Build dependencies count, because some contain C libraries."""
    tree = output("cargo", "tree", "--locked", "--package", "kvorum", "--edges", "normal,build,no-proc-macro", "--prefix", "none")
    used = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    host = output("rustc", "--print", "host-tuple").strip()
    crates = json.loads(output("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", host))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], crate["version"]) in used]


def third_party_texts(crates: list[dict[str, Any]]) -> str:
    """Returns each distinct licence text, after the names of the files that contain it."""
    sources: dict[str, list[str]] = {}
    for crate in crates:
        directory = Path(crate["manifest_path"]).parent
        for file in sorted(directory.rglob("*")):
            if file.is_file() and (LICENSE_FILE.match(file.name) or file.match("lua-5.1*/lua.h")):
                text = file.read_text(errors="replace")
                # Lua has its licence in the last comment of its header.
                text = text[text.rindex("/*****"):text.rindex("#endif")] if file.name == "lua.h" else text
                sources.setdefault(text.strip(), []).append(str(file.relative_to(directory.parent)))
    return "".join("=" * 79 + "\n" + "\n".join(files) + f"\n\n{text}\n\n" for text, files in sources.items())


def copyright_text(crates: list[dict[str, Any]]) -> str:
    """Returns Kvorum's own licence, and the list of its dependencies."""
    return (
        "Kvorum is licensed under the MIT licence below or, at your option, the Apache\n"
        "License 2.0, which Debian systems have in /usr/share/common-licenses/Apache-2.0.\n\n"
        + Path(ROOT, "LICENSE-MIT").read_text()
        + "\nThe program is built from the Rust standard library (The Rust Project\n"
        "Contributors, MIT OR Apache-2.0) and the following crates. Their copyright\n"
        "notices and licences, and those of the C libraries in them, are in the file\n"
        "third-party-licenses next to this one.\n\n"
        + "".join(f"  {crate['name']} {crate['version']}: {crate['license']}\n" for crate in crates)
    )
