"""Tests that web servers share their Flask-Limiter limits, through the storage of the `limits` package.

Arguments: PORT…
"""

import sys

from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address

LIMIT = 5


def server(strategy: str, port: str) -> Flask:
    app = Flask(strategy)
    uri = f"redis://127.0.0.1:{port}"
    limiter = Limiter(get_remote_address, app=app, storage_uri=uri, strategy=strategy, key_prefix=strategy, headers_enabled=True)

    @app.get("/")
    @limiter.limit(f"{LIMIT}/hour")
    def index() -> str:
        return "welcome"

    return app


def refuses(strategy: str) -> None:
    clients = [server(strategy, port).test_client() for port in sys.argv[1:]]
    for used in range(1, LIMIT + 1):
        answer = clients[used % len(clients)].get("/")
        assert answer.status_code == 200, answer.status
        assert answer.headers["X-RateLimit-Remaining"] == str(LIMIT - used), answer.headers
    for client in clients:
        refused = client.get("/")
        assert refused.status_code == 429 and int(refused.headers["Retry-After"]) > 0
        # Another address has its own limit.
        assert client.get("/", environ_base={"REMOTE_ADDR": "127.0.0.2"}).status_code == 200


def main() -> None:
    for strategy in ("fixed-window", "moving-window", "sliding-window-counter"):
        refuses(strategy)


if __name__ == "__main__":
    main()
