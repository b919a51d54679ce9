"""Assembles the Debian package."""

import email.utils
import gzip
import hashlib
import os
import subprocess
from pathlib import Path
from string import Template

from kvtools.harness.paths import ROOT

PACKAGING = Path(ROOT, "packaging")
# The project has no public address. Distributors set DEBEMAIL.
MAINTAINER = f"The Kvorum developers <{os.environ.get('DEBEMAIL') or 'maintainers@kvorum.example.org'}>"
SETTINGS = "etc/kvorum/kvorum.toml"
SCRIPTS = ("postinst", "prerm", "postrm")


def contents(program: Path, generated: Path, version: str) -> dict[str, bytes]:
    """Returns the installed files by their path."""
    sources = {
        SETTINGS: PACKAGING / "kvorum.toml",
        "usr/bin/kvorum": program,
        "usr/lib/systemd/system/kvorum.service": PACKAGING / "kvorum.service",
        "usr/lib/sysusers.d/kvorum.conf": PACKAGING / "kvorum.sysusers",
        "usr/share/bash-completion/completions/kvorum": generated / "kvorum",
        "usr/share/fish/vendor_completions.d/kvorum.fish": generated / "kvorum.fish",
        "usr/share/zsh/vendor-completions/_kvorum": generated / "_kvorum",
        "usr/share/doc/kvorum/changelog.gz": Path(ROOT, "CHANGELOG.md"),
        "usr/share/doc/kvorum/copyright": generated / "copyright",
        "usr/share/doc/kvorum/third-party-licenses.gz": generated / "third-party-licenses",
    } | {f"usr/share/man/man1/{page.name}.gz": page for page in (generated / "man").iterdir()}
    files = {name: source.read_bytes() for name, source in sources.items()}
    entry = f"kvorum ({version}) unstable; urgency=medium\n\n  * See changelog.gz.\n\n -- {MAINTAINER}  {email.utils.formatdate(localtime=True)}\n"
    files["usr/share/doc/kvorum/changelog.Debian.gz"] = entry.encode()
    return {name: gzip.compress(data, mtime=0) if name.endswith(".gz") else data for name, data in files.items()}


def build(program: Path, generated: Path, version: str, glibc: tuple[int, int], work: Path, target: Path) -> None:
    """Writes the package to the directory `target`. `generated` holds the completions, manual pages and
    licences, and `work` is an empty directory.
    """
    files = contents(program, generated, version)
    control = Template((PACKAGING / "debian/control").read_text()).substitute(
        version=version,
        architecture=subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip(),
        maintainer=MAINTAINER,
        size=sum(len(data) // 1024 + 1 for data in files.values()),
        # dpkg-shlibdeps would ask for the glibc of this machine.
        libraries=f"libc6 (>= {glibc[0]}.{glibc[1]}), libgcc-s1 | libgcc1",
    )
    sums = "".join(f"{hashlib.md5(data).hexdigest()}  {name}\n" for name, data in sorted(files.items()) if name != SETTINGS)
    scripts = {f"DEBIAN/{name}": (PACKAGING / "debian" / name).read_bytes() for name in SCRIPTS}
    files |= scripts | {"DEBIAN/control": control.encode(), "DEBIAN/md5sums": sums.encode(), "DEBIAN/conffiles": f"/{SETTINGS}\n".encode()}
    root = work / "root"
    for name, data in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)
    for path in [root, *root.rglob("*")]:
        path.chmod(0o755 if path.is_dir() or str(path.relative_to(root)) in [*scripts, "usr/bin/kvorum"] else 0o644)
    subprocess.run(["dpkg-deb", "--root-owner-group", "-Zxz", "-z1", "--build", root, target], check=True, stdout=subprocess.DEVNULL)
