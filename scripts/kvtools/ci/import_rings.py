"""Checks the imports between the files of each crate.

    scripts/ci/import-rings [--list] [ROOT]     ROOT is another checkout to compare with; it is reported but not checked

Fails if more than four files import each other in a ring, if a folder imports one that comes later in its crate's
order, or if a crate with ordered folders has an unlisted file outside them. An import counts for the file that defines
the name, not for one that re-exports it. Tests are ignored.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from kvtools.harness.options import argument_parser

# The maximum number of files in a ring.
RING_MAX = 4

# The folders of a crate, in order. Each may import only the folders before it.
FOLDERS = {
    "execute": "base namespaces counters functions pubsub cache evaluate history search shard_scan".split(),
    "node": "manage runtime orphans eviction repair available route backup admin".split(),
    "server": "base memory net acl clients observe execute blocking status session resp sentinel http listen".split(),
}

# The only files that these crates may have outside their folders. They hold the state that the folders share, or export
# the crate's API, so the order does not apply to them.
LOOSE_FILES = {
    "execute": "local_store session settings".split(),
    "node": "node fuzz".split(),
    "server": "shared settings fuzz".split(),
}

TEST_MODULE = re.compile(r"#\[cfg\(test\)\]\n(?:#\[.*\]\n)*(?:pub(?:\([^)]*\))? )?mod \w+ \{\n.*?^\}\n", re.M | re.S)
TEST_FILE = re.compile(r"#\[cfg\(test\)\]\n(?:#\[.*\]\n)*(?:pub(?:\([^)]*\))? )?mod \w+;")
MODULE = re.compile(r'(?:#\[path = "([^"]+)"\]\s*)?^(?:pub(?:\([^)]*\))? )?mod (\w+);', re.M)
USE = re.compile(r"^\s*(pub(?:\([^)]*\))? )?use ([^;]+);", re.M)
PATH = re.compile(r"(?<![\w:])\w+(?:::\w+)+")

Name = tuple[str, ...]


class Module:
    """A source file with its submodules, re-exports and imports."""

    def __init__(self, name: Name, file: Path) -> None:
        self.name, self.file = name, file
        text = file.read_text()
        text = TEST_FILE.sub("", TEST_MODULE.sub("", text))
        text = re.sub(r"//.*", "", text)
        self.children = [(child, path) for path, child in MODULE.findall(text)]
        self.reexports: dict[str, Name] = {}
        self.scope: dict[str, Name] = {}
        self.globs: list[Name] = []
        for public, tree in USE.findall(text):
            for path, alias in leaves(re.sub(r"\s+", " ", tree.strip())):
                if path[-1] == "*":
                    self.globs.append(path[:-1])
                    continue
                self.scope[alias] = path
                if public:
                    self.reexports[alias] = path
        self.body = USE.sub("", text)


def leaves(tree: str, before: Name = ()) -> Iterator[tuple[Name, str]]:
    """Expands the braces of a `use` tree into single paths, each with the name that it binds."""
    head, brace, rest = tree.partition("{")
    path = before + tuple(part.strip() for part in head.split("::") if part.strip())
    if not brace:
        *front, last = path
        last, _, alias = last.partition(" as ")
        path = tuple(front) if last == "self" and front else (*front, last)
        yield path, alias.strip() or path[-1]
        return
    depth, begun = 0, 0
    inner = rest.rstrip().removesuffix("}") + ","
    for at, char in enumerate(inner):
        depth += {"{": 1, "}": -1}.get(char, 0)
        if char == "," and depth == 0:
            if part := inner[begun:at].strip():
                yield from leaves(part, path)
            begun = at + 1


class Crate:
    def __init__(self, folder: Path) -> None:
        self.modules: dict[Name, Module] = {}
        root = next(file for file in (folder / "src/lib.rs", folder / "src/main.rs") if file.exists())
        self.read((), root)

    def read(self, name: Name, file: Path) -> None:
        module = self.modules[name] = Module(name, file)
        own = file.parent if file.name in ("lib.rs", "main.rs", "mod.rs") else file.with_suffix("")
        for child, path in module.children:
            places = [file.parent / path] if path else [own / f"{child}.rs", own / child / "mod.rs"]
            if found := next((place for place in places if place.exists()), None):
                self.read((*name, child), found)

    def define(self, at: Name, path: Name, seen: frozenset[tuple[Name, Name]] = frozenset()) -> Name | None:
        """Returns the module that defines `path` as seen from the module `at`, or None if another crate defines it."""
        if (at, path) in seen:
            return None
        seen |= {(at, path)}
        first, *rest = path
        if first == "crate":
            here: Name = ()
        elif first == "self":
            here = at
        elif first == "super":
            here = at[:-1]
        elif (*at, first) in self.modules:
            here = (*at, first)
        elif self.modules[at].scope.get(first, (first,))[0] == first:
            # The name is another crate's, even if an import has the same name, as in `use smallvec::smallvec`.
            return None
        elif (at, self.modules[at].scope[first]) not in seen:
            return self.define(at, (*self.modules[at].scope[first], *rest), seen)
        else:
            return None
        while rest and rest[0] == "super":
            here, rest = here[:-1], rest[1:]
        while rest and (*here, rest[0]) in self.modules:
            here, rest = (*here, rest[0]), rest[1:]
        if not rest:
            return here
        module = self.modules[here]
        if rest[0] in module.reexports:
            return self.define(here, (*module.reexports[rest[0]], *rest[1:]), seen) or here
        return here

    def imports(self, module: Module) -> set[Name]:
        paths = [path for name, path in module.scope.items() if name not in module.reexports or re.search(rf"\b{name}\b", module.body)]
        paths += module.globs
        paths += [tuple(path.split("::")) for path in PATH.findall(module.body)]
        found = {self.define(module.name, path) for path in paths}
        return {name for name in found if name is not None and name != module.name}

    def rings(self) -> list[list[Name]]:
        """Strongly connected components of more than one file, the largest first: two files are in one ring if each reaches the other."""
        edges = {name: self.imports(module) for name, module in self.modules.items()}
        reached = {name: reach(edges, name) for name in edges}
        rings, placed = [], set[Name]()
        for name in edges:
            ring = [other for other in reached[name] if name in reached[other]]
            if name not in placed and len(ring) > 1:
                rings.append(sorted(ring))
                placed.update(ring)
        return sorted(rings, key=len, reverse=True)

    def layout_faults(self, order: list[str], loose_files: list[str]) -> list[str]:
        """Describes the imports that go against the order of the folders, and the modules that the order does not cover."""
        unlisted = {name[0] for name in self.modules if name} - set(order) - set(loose_files)
        faults = [f"{name} is not in a known folder: move it into one, or add it to FOLDERS" for name in sorted(unlisted)]
        ranks = {folder: rank for rank, folder in enumerate(order)}
        for name, module in self.modules.items():
            for other in sorted(self.imports(module)) if name and name[0] in ranks else []:
                if other and ranks.get(other[0], -1) > ranks[name[0]]:
                    faults.append(f"{'::'.join(name)} imports {'::'.join(other)}, whose folder comes after its own")
        return faults


def reach(edges: dict[Name, set[Name]], start: Name) -> set[Name]:
    found, open_ends = set[Name](), [start]
    while open_ends:
        for name in edges[open_ends.pop()] - found:
            found.add(name)
            open_ends.append(name)
    return found


def main() -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("--list", action="store_true", help="list the files of each ring")
    parser.add_argument("root", nargs="?", type=Path)
    options = parser.parse_args()
    root = options.root or Path(__file__).resolve().parents[3]
    faults = 0
    print(f"{'crate':<14}{'files':>6}{'lines':>8}  rings")
    for folder in sorted([*root.glob("crates/*"), *root.glob("testing/*")]):
        if not (folder / "src").is_dir():
            continue
        crate = Crate(folder)
        rings = crate.rings()
        lines = sum(len(module.file.read_text().splitlines()) for module in crate.modules.values())
        sizes = " ".join(str(len(ring)) for ring in rings) or "none"
        is_too_large = max(map(len, rings), default=0) > RING_MAX
        wrong = crate.layout_faults(FOLDERS[folder.name], LOOSE_FILES[folder.name]) if folder.name in FOLDERS else []
        faults += is_too_large + len(wrong)
        print(f"{folder.name:<14}{len(crate.modules):>6}{lines:>8}  {sizes}" + (f"  (at most {RING_MAX} are allowed)" if is_too_large else ""))
        for fault in wrong:
            print(f"    {fault}")
        if options.list:
            for ring in rings:
                print("    " + " ".join("::".join(name) or "lib" for name in ring))
    return 1 if faults and options.root is None else 0


if __name__ == "__main__":
    sys.exit(main())
