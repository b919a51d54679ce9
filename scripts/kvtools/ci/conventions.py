"""Checks the length and the wording of the source files of the crates. `scripts/lint` runs it."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

# Blank lines and comments do not count, so that the limit is never a reason to leave them out.
LINES_PER_FILE_MAX = 600

UNFINISHED = re.compile(r"todo!\(|unimplemented!\(|FIXME|XXX:")

# Retired words, each with its standard replacement (docs/reference/glossary.md). They are refused in identifiers,
# comments and strings alike.
RETIRED = {
    "reign": "epoch",
    "reigns": "epochs",
    "heir": "transfer target",
    "stranger": "unauthenticated peer",
    "strangers": "unauthenticated peers",
    "whoever": "the caller, the leader, the node …",
    "nobody": "no caller, no node …",
    "somebody": "a caller, a node …",
    "anybody": "any caller, any node …",
    "planted": "mutation",
    "doubt": "stale",
    "doubts": "is stale",
    "awake": "holds its liveness lease",
    "asleep": "suspended",
    "in touch": "holds its liveness lease",
    "out of touch": "isolated",
    "mend": "repair",
    "mends": "repairs",
    "mending": "repair",
    "company": "a second node",
    "hand over": "transfer leadership, hand off entries",
    "hands over": "transfers leadership, hands off entries",
    "handed over": "transferred, handed off",
    "lets go": "drops, releases",
    "let go": "drop, release",
    "stands still": "is halted, is paused",
    "standing still": "halted, paused",
    "fenced": "quarantined",
    "commit point": "commit index",
    "tiny log": "log index",
    "under way": "in flight",
    "losers": "siblings",
    "patience": "timeout",
}
RETIRED_PATTERN = re.compile(rf"\b(?:{'|'.join(RETIRED)})\b")

# This word is the key of a row on disk, so it cannot be renamed.
STILL_USED = {("crates/leaderless/src/rebuild_state.rs", "awake")}

WORD = re.compile(r"[A-Z]+[a-z]*|[a-z]+")


def retired_words(line: str) -> list[str]:
    """Returns the retired words of a line, including those that are part of an identifier."""
    return RETIRED_PATTERN.findall(" ".join(WORD.findall(line)).lower())


def violations(name: str, text: str) -> Iterator[str]:
    lines = text.removesuffix("\n").split("\n")
    code_lines = sum(1 for line in lines if line.strip() and not line.lstrip().startswith("//"))
    if code_lines > LINES_PER_FILE_MAX:
        yield f"{name}: it has {code_lines} lines of code, but the limit is {LINES_PER_FILE_MAX}"
    if not name.endswith(".rs"):
        return

    for number, line in enumerate(lines, 1):
        for marker in UNFINISHED.findall(line):
            yield f"{name}:{number}: `{marker}` marks unfinished work"
        for word in retired_words(line):
            if (name, word) not in STILL_USED:
                yield f"{name}:{number}: `{word}` is retired: write {RETIRED[word]}"


def main() -> int:
    root = Path(__file__).parents[3]
    found: list[str] = []
    for pattern in ["crates/**/*.rs", "testing/**/*.rs", "bench/load/**/*.rs", "crates/server/console/*.js", "crates/server/console/*.html"]:
        files = [path.relative_to(root) for path in sorted(root.glob(pattern))]
        if not files:
            found.append(f"no file matches {pattern}")
        for file in files:
            if "target" not in file.parent.parts:
                found += violations(file.as_posix(), (root / file).read_text(encoding="utf-8"))

    for violation in found:
        print(violation)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
