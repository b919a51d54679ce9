"""Tests Django's own RedisCache as the shared cache of two web servers. Arguments: PORT…"""

import sys

from django.conf import settings
from django.core.cache.backends.redis import RedisCache
from redis import Redis

DATABASE = 2
ITEMS = {f"item:{number}": number for number in range(100)}


def main() -> None:
    settings.configure()
    here, there = (RedisCache(f"redis://127.0.0.1:{port}/{DATABASE}", {}) for port in (sys.argv[1], sys.argv[-1]))
    store = Redis(port=int(sys.argv[1]), db=DATABASE)
    page = {"title": "Kvorum", "bytes": bytes(range(256))}
    assert here.add("page", page, timeout=60) and not there.add("page", "other")
    assert there.get("page") == page
    here.set("hits", 1, timeout=None)
    assert there.incr("hits", 41) == 42 and here.decr("hits") == 41
    assert there.get_or_set("made", lambda: "once") == here.get_or_set("made", lambda: "twice") == "once"
    assert there.touch("page", None) and store.ttl(here.make_key("page")) == -1

    # `set_many` is one transaction, with an MSET of all keys and an EXPIRE for each.
    here.set_many(ITEMS, timeout=600)
    assert there.get_many([*ITEMS, "none"]) == ITEMS
    assert all(0 < int(str(store.ttl(here.make_key(key)))) <= 600 for key in ITEMS)
    there.delete_many(list(ITEMS)[1:])
    assert here.get_many(ITEMS) == {"item:0": 0}
    there.clear()
    assert not here.has_key("page") and store.dbsize() == 0


if __name__ == "__main__":
    main()
