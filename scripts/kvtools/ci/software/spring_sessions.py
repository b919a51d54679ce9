"""Sends the commands of Spring Session's indexed repository, which detects the end of a session through
keyspace events. One web server creates and uses sessions, and another listens.

Arguments: PORT…
"""

import sys
import time

import redis

# The default of the setting `spring.session.redis.namespace`.
PREFIX = "spring:session:"
EXPIRED, DELETED, CREATED = "__keyevent@0__:expired", "__keyevent@0__:del", f"{PREFIX}event:0:created:*"
USER = f"{PREFIX}index:org.springframework.session.FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME:ada"
# A session's hash outlives the session by this long, so that listeners can still read it.
AFTER_SECONDS = 300
WITHIN_SECONDS = 20


def enable_events(server: redis.Redis) -> None:
    """Enables the keyspace events that the repository needs, in addition to those already enabled."""
    wanted = str(server.config_get("notify-keyspace-events")["notify-keyspace-events"])
    server.config_set("notify-keyspace-events", "".join(sorted({*wanted, *"Egx"})))


def save(server: redis.Redis, session: str, seconds: int, changed: dict[str, bytes]) -> None:
    """Sends the commands that end each web request."""
    minute = (int(time.time()) + seconds) // 60 * 60_000 + 60_000
    server.execute_command("HMSET", f"{PREFIX}sessions:{session}", *(word for pair in changed.items() for word in pair))
    server.sadd(USER, session)
    server.sadd(f"{PREFIX}expirations:{minute}", f"expires:{session}")
    server.expire(f"{PREFIX}expirations:{minute}", seconds + AFTER_SECONDS)
    server.append(f"{PREFIX}sessions:expires:{session}", "")
    server.expire(f"{PREFIX}sessions:expires:{session}", seconds)
    server.expire(f"{PREFIX}sessions:{session}", seconds + AFTER_SECONDS)


def create(server: redis.Redis, session: str, seconds: int) -> None:
    now = b"%d" % (time.time() * 1000)
    save(server, session, seconds, {"creationTime": now, "lastAccessedTime": now, "maxInactiveInterval": b"%d" % seconds, "sessionAttr:cart": b"\xac\xed\x00\x05"})
    server.publish(f"{PREFIX}event:0:created:{session}", now)


def await_event(events: redis.client.PubSub, channel: str, of: bytes) -> None:
    """Waits for one event, and skips all others."""
    until = time.monotonic() + WITHIN_SECONDS
    while time.monotonic() < until:
        message = events.get_message(ignore_subscribe_messages=True, timeout=1)
        if message and message["channel"] == channel.encode() and (message["data"] == of or not of):
            return
    raise AssertionError(f"no {channel} of {of!r} within {WITHIN_SECONDS} s")


def main() -> None:
    here, there = (redis.Redis(port=int(port)) for port in (sys.argv[1], sys.argv[-1]))
    enable_events(here)
    events = there.pubsub()
    events.psubscribe(DELETED, EXPIRED, CREATED)
    for _ in range(3):
        assert events.get_message(timeout=WITHIN_SECONDS)

    create(here, "one", 1800)
    await_event(events, f"{PREFIX}event:0:created:one", b"")
    assert there.hgetall(f"{PREFIX}sessions:one")[b"sessionAttr:cart"] == b"\xac\xed\x00\x05"
    # A login changes the session id.
    here.rename(f"{PREFIX}sessions:one", f"{PREFIX}sessions:two")
    here.rename(f"{PREFIX}sessions:expires:one", f"{PREFIX}sessions:expires:two")
    assert 0 < there.ttl(f"{PREFIX}sessions:expires:two") <= 1800
    # A logout.
    here.delete(f"{PREFIX}sessions:expires:two")
    await_event(events, DELETED, f"{PREFIX}sessions:expires:two".encode())

    # A user leaves without logging out.
    create(here, "three", 1)
    await_event(events, EXPIRED, f"{PREFIX}sessions:expires:three".encode())
    ended = there.hgetall(f"{PREFIX}sessions:three")
    assert ended[b"maxInactiveInterval"] == b"1" and there.srem(USER, "three") == 1
    assert there.delete(f"{PREFIX}sessions:three") == 1


if __name__ == "__main__":
    main()
