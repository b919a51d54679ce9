"""Does the same as writer.py with django-redis. It also reads from the cache, for which django-redis uses a replica.

Arguments: NAME primary SENTINEL_ADDRESS…
"""

import sys

from django.conf import settings
from django.core.cache import cache
from django_redis import get_redis_connection

from kvtools.ci.failover.writer import key_of, parse_addresses, write_forever

NAME, _, *ADDRESSES = sys.argv[1:]
OPTIONS = {
    "CLIENT_CLASS": "django_redis.client.SentinelClient",
    "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
    "SENTINELS": parse_addresses(ADDRESSES),
    "SENTINEL_KWARGS": {"socket_timeout": 1},
    "SOCKET_TIMEOUT": 10,
    "CONNECTION_POOL_KWARGS": {"client_name": NAME},
}


def write_and_read(number: int) -> None:
    get_redis_connection().rpush(key_of(NAME), number)
    cache.set("number", number)
    assert cache.get("number") == number, "the read is stale"


settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://mymaster/0", "OPTIONS": OPTIONS}})
write_forever(write_and_read)
