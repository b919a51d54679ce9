"""Tests django-redis as the shared cache and session store of several web servers.

Arguments: PORT…
"""

import sys
from typing import Any

import django
from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.urls import path


def visit(request: HttpRequest) -> HttpResponse:
    """Counts a visitor's visits in the session."""
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))


def leave(request: HttpRequest) -> HttpResponse:
    request.session.flush()
    return HttpResponse("bye")


urlpatterns = [path("", visit), path("leave", leave)]


def configure(ports: list[str]) -> None:
    """Configures one cache per port, each standing for a web server."""
    caches = {f"server{number}": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{port}/1"} for number, port in enumerate(ports)}
    settings.configure(
        ALLOWED_HOSTS=["*"],
        CACHES={"default": caches["server0"]} | caches,
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="of this test",
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        USE_TZ=True,
    )
    django.setup()


def cached(count: int) -> None:
    from django.core.cache import caches

    # These caches have methods that Django's cache interface lacks.
    here: Any = caches["server0"]
    there: Any = caches[f"server{count - 1}"]
    here.clear()
    page = {"title": "Kvorum", "lines": list(range(1000)), "bytes": bytes(range(256))}
    assert here.add("page", page, timeout=60) and not there.add("page", "other")
    assert there.get("page") == page and 0 < there.ttl("page") <= 60
    here.set("hits", 1, timeout=None)
    assert there.incr("hits", 41) == 42 and here.get("hits") == 42 and there.ttl("hits") is None
    here.set_many({f"item:{number}": number for number in range(100)})
    assert there.get_many(["item:1", "item:99", "none"]) == {"item:1": 1, "item:99": 99}
    assert there.get_or_set("made", lambda: "once") == here.get_or_set("made", lambda: "twice") == "once"
    assert len(list(there.iter_keys("item:*"))) == 100 and here.delete_pattern("item:*") == 100
    with here.lock("lock", timeout=30):
        assert not there.lock("lock", timeout=30).acquire(blocking=False)
    assert there.touch("made", 100) and 60 < here.ttl("made") <= 100
    assert here.delete("made") and there.get("made") is None


def sessions(count: int) -> None:
    from django.test import Client, override_settings

    def ask(client: Client, server: int, address: str = "/") -> bytes:
        with override_settings(SESSION_CACHE_ALIAS=f"server{server}"):
            return client.get(address).content

    ada, grace = Client(), Client()
    assert [ask(ada, number % count) for number in range(4)] == [b"1", b"2", b"3", b"4"]
    assert ask(grace, count - 1) == b"1"
    assert ask(ada, 0, "/leave") == b"bye" and ask(ada, count - 1) == b"1" and ask(grace, 0) == b"2"


if __name__ == "__main__":
    configure(sys.argv[1:])
    cached(len(sys.argv) - 1)
    sessions(len(sys.argv) - 1)
