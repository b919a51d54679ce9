"""Builds and tests the packages. Arguments: PROGRAM DIRECTORY OLD_GLIBC (see scripts/release/package)"""

import glob
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import yaml

from kvtools.harness.checks import Checks
from kvtools.harness.network import free_ports
from kvtools.harness.paths import ROOT
from kvtools.harness.processes import kill, run
from kvtools.harness.resp import Connection
from kvtools.harness.wait import until
from kvtools.release import deb, images, licenses, redis_services
from kvtools.release.registries import Release

PACKAGING = os.path.join(ROOT, "packaging")
TARBALL_BYTES_MAX = 20 << 20
# The version of RHEL 7, which is also the oldest that Rust supports.
OLD_GLIBC = (2, 17)
# The limit for a program that is linked with the glibc of the system: the newest that Debian 12, Ubuntu 22.04 and RHEL 9 all provide.
GLIBC_MAX = (2, 34)
# The highest acceptable exposure score from `systemd-analyze security`, in tenths; 0 is best.
EXPOSURE_MAX = 20
DEB_FILES = {
    "etc/kvorum/kvorum.toml", "usr/bin/kvorum", "usr/lib/sysusers.d/kvorum.conf", "usr/lib/systemd/system/kvorum.service",
    "usr/share/bash-completion/completions/kvorum", "usr/share/fish/vendor_completions.d/kvorum.fish", "usr/share/zsh/vendor-completions/_kvorum",
    "usr/share/doc/kvorum/copyright", "usr/share/doc/kvorum/third-party-licenses.gz", "usr/share/doc/kvorum/changelog.gz",
    "usr/share/doc/kvorum/changelog.Debian.gz",
}
# Each run of a test must find an empty server. `redisdb` is the fixture of pytest-redis.
FIXTURE_TESTS = """
import pytest, redis

@pytest.mark.parametrize("run", [1, 2])
def test_fixtures(kvorum_server, redisdb, run):
    for client in redis.from_url(kvorum_server.url), redisdb:
        assert client.incr("runs") == 1 and "kvorum_version" in client.info()
"""


def expect_serving(words: list[str], environment: dict[str, str] | None = None, during: Callable[[str], None] | None = None) -> None:
    """Starts a node with the command `words`, and checks a write and a read. Then calls `during` with the
    node's address.
    """
    with tempfile.TemporaryFile("w+") as log_file:
        # Do not inherit settings from the environment.
        own = {name: value for name, value in os.environ.items() if not name.startswith("KVORUM")}
        process = subprocess.Popen(words, stdout=log_file, stderr=log_file, env=own | (environment or {}), process_group=0)

        def started() -> re.Match[str] | None:
            # The node shares the position in this file, so seeking would make it overwrite its first lines.
            text = os.pread(log_file.fileno(), 1 << 20, 0).decode()
            assert process.poll() is None, f"{words} exited: {text[-2000:]}"
            return re.search(r"^resp [^:]*:(\d+)", text, re.MULTILINE) if "\nstop with" in text else None
        try:
            port = int(until("the node serves", 60, started)[1])
            with Connection("127.0.0.1", port, timeout=10) as client:
                replies = client.pipeline(["SET", "package", "works"], ["GET", "package"])
                assert replies == ["OK", "works"], replies
            if during:
                during(f"127.0.0.1:{port}")
        finally:
            # npx runs the program through a shell, which forwards no signals.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)
            process.wait(timeout=30)


def flags(data: str) -> list[str]:
    return ["--data", data, "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"]


def glibc_needed_by(program: str) -> tuple[int, int]:
    versions = re.findall(r"GLIBC_(\d+)\.(\d+)", run("objdump", "-T", program))
    return max(OLD_GLIBC, *((int(major), int(minor)) for major, minor in versions))


class Packages:
    def __init__(self, program: str, folder: str, work: str, sysroot: Path):
        shutil.rmtree(folder, ignore_errors=True)
        os.makedirs(folder)
        self.folder, self.work = folder, work
        self.sysroot = sysroot
        self.glibc = glibc_needed_by(program)
        with open(os.path.join(ROOT, "Cargo.toml"), "rb") as manifest:
            self.version = tomllib.load(manifest)["workspace"]["package"]["version"]
        self.machine = os.uname().machine
        self.made = os.path.join(work, "generated")
        os.makedirs(self.made)
        self.program = os.path.join(work, "kvorum")
        run("strip", "-o", self.program, program)
        self.symbols = os.path.join(work, "kvorum.debug")
        run("objcopy", "--only-keep-debug", program, self.symbols)
        run("objcopy", f"--add-gnu-debuglink={self.symbols}", self.program)
        for shell, name in (("bash", "kvorum"), ("zsh", "_kvorum"), ("fish", "kvorum.fish")):
            with open(os.path.join(self.made, name), "w") as script:
                script.write(run(self.program, "completions", shell))
        self.pages = os.path.join(self.made, "man")
        run(self.program, "man", self.pages)
        crates = licenses.dependencies()
        Path(self.made, "copyright").write_text(licenses.copyright_text(crates))
        Path(self.made, "third-party-licenses").write_text(licenses.third_party_texts(crates))
        self.release = Release(Path(self.program), self.version, Path(self.made, "third-party-licenses"), Path(folder).absolute())

    def data(self) -> str:
        return tempfile.mkdtemp(dir=self.work)

    def completions(self) -> None:
        """bash completes a subcommand. fish and zsh, if installed, can parse their completion scripts."""
        script = os.path.join(self.made, "kvorum")
        ask = f"source {script}; COMP_WORDS=(kvorum clu); COMP_CWORD=1; _kvorum kvorum clu kvorum; echo ${{COMPREPLY[@]}}"
        assert run("bash", "-c", ask).split() == ["cluster"], "bash does not complete `kvorum clu`"
        for shell, name in (("zsh", "_kvorum"), ("fish", "kvorum.fish")):
            if shutil.which(shell):
                run(shell, "-n", os.path.join(self.made, name))

    def manual(self) -> None:
        """Each subcommand has a manual page, and `man` reports no warnings."""
        names = {os.path.basename(page) for page in glob.glob(f"{self.pages}/*")}
        assert {"kvorum.1", "kvorum-serve.1", "kvorum-cluster.1", "kvorum-cluster-status.1"} <= names, names
        for page in glob.glob(f"{self.pages}/*"):
            done = subprocess.run(["man", "--warnings", "-l", page], capture_output=True, text=True, env=os.environ | {"MANWIDTH": "120", "LC_ALL": "C.UTF-8"})
            assert done.returncode == 0 and not done.stderr and "kvorum" in done.stdout, f"{page}: {done.stderr}"

    def unit(self) -> None:
        """The service is confined, and its filter allows all system calls of a load, backup and checkpoint.
        """
        unit = os.path.join(PACKAGING, "kvorum.service")
        run("systemd-analyze", "security", "--offline=true", f"--threshold={EXPOSURE_MAX}", unit)
        trace = os.path.join(self.work, "trace")

        def load(resp: str) -> None:
            run(self.program, "bench", "--resp", resp, "--seconds", "1")
            run(self.program, "backup", os.path.join(self.data(), "backup"), "--http", http)
            with Connection("127.0.0.1", int(resp.rpartition(":")[2]), timeout=30) as client:
                # strace does not forward signals.
                client.send(["BGSAVE"], ["SHUTDOWN"])
                client.input.read()
        [port] = free_ports(1)
        http = f"127.0.0.1:{port}"
        words = [self.program, "--data", self.data(), "--resp", "127.0.0.1:0", "--http", http]
        expect_serving(["strace", "-f", "-c", "-U", "name", "-o", trace, *words], during=load)
        with open(trace) as lines:
            made = {line.strip() for line in lines if re.fullmatch(r"\w+", line.strip())} - {"syscall", "total"}
        allowed = calls("@system-service") - calls("@privileged") - calls("@resources")
        assert len(made) > 30 and not made - allowed, f"{len(made)} calls, forbidden: {sorted(made - allowed)}"

    def notification(self) -> None:
        """The node notifies systemd when it is ready to serve."""
        path = os.path.join(self.work, "notify")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.bind(path)
            manager.settimeout(60)
            expect_serving([self.program, *flags(self.data())], {"NOTIFY_SOCKET": path})
            assert manager.recv(100) == b"READY=1"

    def debian(self) -> None:
        """The package has the expected files, and its unit's command works with another data directory."""
        deb.build(Path(self.program), Path(self.made), f"{self.version}-1", self.glibc, Path(self.data()), Path(self.folder))
        [package] = glob.glob(f"{self.folder}/*.deb")
        if shutil.which("lintian"):
            print(run("lintian", "--allow-root", "--fail-on", "error", package), end="")
        root = os.path.join(self.work, "debian")
        run("dpkg-deb", "--extract", package, root)
        files = {os.path.relpath(os.path.join(folder, name), root) for folder, _, names in os.walk(root) for name in names}
        pages = {name for name in files if name.startswith("usr/share/man/man1/kvorum")}
        assert files - pages == DEB_FILES and len(pages) == len(os.listdir(self.pages)), sorted(files ^ DEB_FILES)
        with open(f"{root}/usr/lib/systemd/system/kvorum.service") as unit:
            start = re.findall(r"^ExecStart=(.*)$", unit.read(), re.MULTILINE)[0].split()
        expect_serving([word if word.startswith("--") else root + word for word in start] + flags(self.data()))

    def notices(self) -> None:
        """The licences include those of the bundled C libraries: Lua, mimalloc and BoringSSL."""
        texts = Path(self.made, "third-party-licenses").read_text()
        for holder in ("PUC-Rio", "Microsoft Corporation", "BoringSSL", "Tokio Contributors"):
            assert holder in texts, holder

    def maintainer_scripts(self) -> None:
        """An upgrade restarts the service, and a removal stops it. The tools of systemd are replaced by stubs."""
        stubs = self.data()
        for tool in ("systemctl", "systemd-sysusers", "deb-systemd-helper", "deb-systemd-invoke"):
            Path(stubs, tool).symlink_to("/bin/echo" if tool == "deb-systemd-invoke" else "/bin/true")
        for call, expected in (
            ("postinst configure", ""), ("prerm upgrade 2", ""), ("postrm upgrade 2", ""), ("postinst configure 1", "try-restart kvorum.service"),
            ("prerm remove", "stop kvorum.service"), ("postrm remove", ""), ("postrm purge", ""),
        ):
            script = Path(PACKAGING, "debian", call.split()[0]).read_text().replace("/run/systemd/system", stubs)
            assert run("/bin/sh", "-c", script, *call.split(), env={"PATH": stubs}).strip() == expected, call

    def reload(self) -> None:
        """A reload fails if the environment file has changed since the start, because it cannot be applied."""
        started, secrets = self.data(), Path(self.data(), "secrets")
        [check] = re.findall(r"^ExecReload=/bin/sh -c '(.*)'$", Path(PACKAGING, "kvorum.service").read_text(), re.MULTILINE)
        check = check.replace("/etc/kvorum/secrets", str(secrets)).replace("/run/kvorum", started)
        run("sh", "-c", check)
        secrets.touch()
        for seconds_later, status in ((-10, 0), (10, 1)):
            os.utime(secrets, (0, os.path.getmtime(started) + seconds_later))
            assert subprocess.run(["sh", "-c", check], capture_output=True).returncode == status

    def tarball(self) -> None:
        """The tarball is small, and its program starts. That of a release also starts with the old glibc."""
        name = f"kvorum-{self.version}-{self.machine}-linux-gnu"
        staged = os.path.join(self.work, name)
        shutil.copytree(self.made, os.path.join(staged, "share"))
        shutil.copytree(PACKAGING, os.path.join(staged, "packaging"))
        shutil.copy(self.program, staged)
        shutil.copytree(os.path.join(ROOT, "docs"), os.path.join(staged, "docs"))
        for file in ("LICENSE-APACHE", "LICENSE-MIT", "README.md", "CHANGELOG.md", "SECURITY.md"):
            shutil.copy(os.path.join(ROOT, file), staged)
        tarball = os.path.join(self.folder, f"{name}.tar.gz")
        run("tar", "-C", self.work, "-czf", tarball, name)
        run("tar", "-C", self.work, "-czf", os.path.join(self.folder, f"{name}-debug.tar.gz"), os.path.basename(self.symbols))
        if not os.environ.get("TEST_BUILD"):
            assert os.path.getsize(tarball) <= TARBALL_BYTES_MAX, f"{os.path.getsize(tarball)} bytes"
        unpacked = self.data()
        run("tar", "-C", unpacked, "-xzf", tarball)
        program = os.path.join(unpacked, name, "kvorum")
        expect_serving([program, *flags(self.data())])

        assert self.glibc <= GLIBC_MAX, f"the program needs glibc {self.glibc}"
        if self.glibc > OLD_GLIBC:
            assert os.environ.get("KVORUM"), f"the program of the release needs glibc {self.glibc}"
            return
        [loader] = self.sysroot.glob("lib64/ld-2.*.so")
        # conda-forge installs libgcc outside the sysroot.
        libraries = f"{self.sysroot}/lib64:{self.sysroot.parents[1]}/lib"
        expect_serving([str(loader), "--library-path", libraries, program, *flags(self.data())])

    def wheel(self) -> None:
        """uvx runs the wheel. Once it is installed, its fixture works, and so does pytest-redis with its program."""
        wheel = self.release.build_wheel(Path(self.data()), self.glibc)
        uvx = str(Path(sys.executable).with_name("uvx"))
        environment = {"UV_CACHE_DIR": self.data(), "UV_OFFLINE": "1", "UV_PYTHON": sys.executable}
        expect_serving([uvx, str(wheel), *flags(self.data())], environment)

        prefix = Path(self.data())
        run(sys.executable, "-m", "pip", "install", "--no-index", "--prefix", prefix, wheel)
        (prefix / "redis-server").symlink_to("bin/kvorum")
        (prefix / "test_fixtures.py").write_text(FIXTURE_TESTS)
        [packages] = prefix.glob("lib*/*/site-packages")
        run(sys.executable, "-m", "pytest", f"--redis-exec={prefix}/redis-server", cwd=prefix, env=os.environ | {"PYTHONPATH": str(packages)})

    def npm(self) -> None:
        """npx runs the packages."""
        packages = [f"--package={path}" for path in self.release.build_npm_packages(Path(self.data()))]
        expect_serving(["npx", "--yes", "--offline", f"--cache={self.data()}", *packages, "kvorum", *flags(self.data())])

    def build_image(self, stage: str, name: str) -> images.Image:
        archive = Path(self.folder, f"{name}-{self.version}-{self.machine}-oci.tar")
        images.build(stage, self.program, self.version, archive, Path(self.data()))
        return images.Image(stage, archive, self.version, Path(self.data()))

    def image(self) -> None:
        """The image serves without any capability, passes its health check, and keeps its data in the volume."""
        image = self.build_image("kvorum", "kvorum")
        volume = image.new_volume()
        for starts in ("1", "2"):
            with image.started(volume, image.instructions["HEALTHCHECK"], capabilities=()) as container:
                assert container.output("redis-cli", "incr", "starts") == starts

    def redis_image(self) -> None:
        image = self.build_image("redis", "kvorum-redis")
        redis_services.check_volume_of_root(image, Path(self.data()))
        for service in redis_services.SERVICES:
            redis_services.check_service(image, service)

    def compose(self) -> None:
        """The services of compose.yaml form a cluster when they run as processes on loopback."""
        with open(os.path.join(PACKAGING, "compose.yaml")) as file:
            services = yaml.safe_load(file)["services"]
        shell = {"KVORUM_REQUIREPASS": "secret", "KVORUM_CLUSTER_SECRET": "the secret of this test"}
        ports = {name: free_ports(3) for name in services}
        nodes = []
        for name, service in services.items():
            resp, http, peer = (f"127.0.0.1:{port}" for port in ports[name])
            settings = images.environment("kvorum") | service["environment"]
            assert "secrets" not in service, "Compose cannot copy a secret into a read-only container"
            for variable in shell:
                assert settings[variable].startswith(f"${{{variable}:?"), f"compose.yaml must require {variable}"
            for other, (_, _, port) in ports.items():
                settings["KVORUM_PEERS"] = settings["KVORUM_PEERS"].replace(f"={other}:7379", f"=127.0.0.1:{port}")
            settings |= {"KVORUM_DATA": self.data(), "KVORUM_RESP": resp, "KVORUM_HTTP": http, "KVORUM_PEER": peer, "KVORUM_ADVERTISE": "127.0.0.1",
                         "KVORUM_MEMORY": "64MiB"} | shell
            log = open(os.path.join(self.work, f"{name}.log"), "w")
            nodes.append((subprocess.Popen([self.program], env=settings, stdout=log, stderr=log), settings))

        def whole() -> bool:
            status = subprocess.run([self.program, "cluster", "status"], env=nodes[0][1], capture_output=True, text=True).stdout
            return "serves reads and writes" in status and all(re.search(rf"^{name} +up ", status, re.MULTILINE) for name in services)
        try:
            until("three nodes form a cluster", 60, whole, every=0.3)
        finally:
            for process, _ in nodes:
                kill(process)


def calls(group: str) -> set[str]:
    """Returns the system calls in a systemd group, including those of nested groups."""
    words = [line.strip() for line in run("systemd-analyze", "syscall-filter", group).splitlines()[1:]]
    found = {word for word in words if word and not word.startswith(("#", "@"))}
    return found.union(*(calls(word) for word in words if word.startswith("@")))


def main(program: str, folder: str, sysroot: str) -> None:
    checks = Checks()
    with tempfile.TemporaryDirectory(prefix="kvorum-package-") as work:
        packages = Packages(program, folder, work, Path(sysroot))
        for step in (
            packages.completions, packages.manual, packages.unit, packages.notification, packages.debian, packages.notices,
            packages.maintainer_scripts, packages.reload, packages.tarball, packages.wheel, packages.npm, packages.image, packages.redis_image,
            packages.compose,
        ):
            checks.run(step.__name__, step)
    for name in sorted(os.listdir(folder)):
        print(f"  {name}: {os.path.getsize(os.path.join(folder, name)) / 1e6:.1f} MB")
    checks.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])
