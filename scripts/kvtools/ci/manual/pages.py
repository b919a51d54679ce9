"""Extracts the examples from a page of the manual, and compares output with what the page shows.

    sh        one command on each line, which must succeed
    console   commands after `$ `, each followed by its output; a command without output must succeed
    python    definitions, which later blocks of the page can use
    pycon     statements after `>>> ` and `... `, each followed by its output
    js        a module; the `text` block after it is its output
    toml      a file, which a comment in its first line names; likewise yaml

Any other block is an error, so that no example is skipped by accident. In output, `…` matches any text within
a line, and a line that consists of `…` matches any number of lines. Blank lines and the width of spaces are ignored.
"""

import doctest
import re
import shlex
from dataclasses import dataclass
from typing import Literal

Language = Literal["shell", "python", "pycon", "js"]


@dataclass
class Example:
    line: int
    language: Language
    code: str
    # None if the page does not show the output.
    output: str | None


def examples(page: str) -> list[Example]:
    """Returns the examples of a page in order."""
    found: list[Example] = []
    for block in re.finditer(r"^ *```(\w*)\n(.*?)^ *```$", page, re.MULTILINE | re.DOTALL):
        kind, text = block.groups()
        first = page.count("\n", 0, block.start(2)) + 1
        if kind == "sh":
            found += [Example(number, "shell", line, None) for number, line in enumerate(text.splitlines(), first) if line]
        elif kind in ("toml", "yaml") and text.startswith("# "):
            found.append(Example(first, "shell", f"printf %s {shlex.quote(text)} > {text.split()[1]}", None))
        elif kind == "console" and text.startswith("$ "):
            for command in re.finditer(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", text, re.MULTILINE):
                found.append(Example(first + text.count("\n", 0, command.start()), "shell", command[1], command[2]))
        elif kind == "python":
            found.append(Example(first, "python", text, ""))
        elif kind == "pycon" and text.startswith(">>> "):
            found += [Example(first + one.lineno, "pycon", one.source, one.want) for one in doctest.DocTestParser().get_examples(text)]
        elif kind == "js":
            found.append(Example(first, "js", text, None))
        elif kind == "text" and found and found[-1].language == "js" and found[-1].output is None:
            found[-1].output = text
        else:
            raise ValueError(f"line {first - 1}: cannot run this `{kind}` block")
    return found


def normalized_lines(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def matches(shown: str, printed: str) -> bool:
    """Returns whether `printed` is the output that a page shows."""
    pattern = "".join(r"(?:.*\n)*" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + r"\n" for line in normalized_lines(shown))
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in normalized_lines(printed))) is not None
