"""Runs the image for users of Redis as the Compose files of well-known projects run Redis or Valkey."""

import shlex
from dataclasses import dataclass
from pathlib import Path

from kvtools.release.images import CAPABILITIES, Image

PASSWORD = "secret"


@dataclass
class Service:
    # The repository on GitHub, and the commit at which its Compose file or entry point was read.
    source: str
    command: str = ""
    # This is the project's own health check, if it has one.
    check: str = "redis-cli ping"
    variables: tuple[str, ...] = ()
    capabilities: tuple[str, ...] = CAPABILITIES
    needs_password: bool = False
    keeps_data: bool = True


SERVICES = [
    Service("immich-app/immich 0126ec8", check="sh -c 'redis-cli ping || exit 1'"),
    Service("mastodon/mastodon 004f3aa, apache/airflow 024658b, n8n-io/n8n-hosting 05356da"),
    Service("getsentry/self-hosted 005c493", check="sh -c 'redis-cli ping'"),
    Service("netbox-community/netbox-docker 013f81b", "redis-server --appendonly yes"),
    Service("goauthentik/authentik 00c1e17", "--save 60 1 --loglevel warning", "sh -c 'redis-cli ping | grep PONG'"),
    Service(
        "langgenius/dify 00c3827",
        f"redis-server --requirepass {PASSWORD}",
        f"sh -c 'redis-cli -a {PASSWORD} ping | grep -q PONG'",
        variables=(f"REDISCLI_AUTH={PASSWORD}",),
    ),
    Service("langfuse/langfuse 00e73ad", f"--requirepass {PASSWORD}", needs_password=True),
    Service(
        "chatwoot/chatwoot 0214949",
        """sh -c 'redis-server --requirepass "$REDIS_PASSWORD"'""",
        variables=(f"REDIS_PASSWORD={PASSWORD}",),
        needs_password=True,
    ),
    Service(
        "searxng/searxng-docker 0a1db38",
        "redis-server --save '' --appendonly no",
        capabilities=("SETGID", "SETUID", "DAC_OVERRIDE"),
        keeps_data=False,
    ),
    Service("twentyhq/twenty 003535f", "--maxmemory-policy noeviction"),
    Service("valkey-io/valkey-container 2a80026", variables=(f"VALKEY_EXTRA_FLAGS=--requirepass {PASSWORD}",), needs_password=True),
]


def check_service(image: Image, service: Service) -> None:
    """The service becomes healthy, accepts other containers, and keeps its data over a restart if Redis would."""
    volume = image.new_volume()
    client = ["redis-cli", *(["-a", PASSWORD] if service.needs_password else [])]

    for starts in (1, 2):
        with image.started(volume, shlex.split(service.check), shlex.split(service.command), service.variables, service.capabilities) as container:
            assert container.output(*client, "incr", "starts") == str(starts if service.keeps_data else 1), service.source
            assert container.output(*client, "config", "get", "protected-mode").split()[1] == "no", service.source
            assert not service.needs_password or "NOAUTH" in container.output("redis-cli", "get", "starts"), service.source


def check_volume_of_root(image: Image, volume: Path) -> None:
    """The server loads the append-only file in a directory of root, and does not run as root. A directive restores protected mode."""
    (volume / "appendonly.aof").write_bytes(b"*3\r\n$3\r\nSET\r\n$3\r\nold\r\n$5\r\nvalue\r\n")
    (volume / "redis.conf").write_text("appendonly yes\nprotected-mode yes\n")

    with image.started(volume, ["valkey-cli", "ping"], ["/data/redis.conf"]) as container:
        assert container.output("redis-cli", "get", "old") == "value"
        assert container.output("redis-cli", "config", "get", "protected-mode").split()[1] == "yes"
    assert (volume / "kvorum-data").stat().st_uid == 999
