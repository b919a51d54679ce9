"""Sends HTTP requests."""

import http.client
from contextlib import closing
from dataclasses import dataclass, field


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class Request:
    address: str
    method: str
    path: str
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)

    def send(self, timeout: float = 120) -> Response:
        """Sends the complete request on a new connection, and only then reads the response."""
        with closing(http.client.HTTPConnection(self.address, timeout=timeout)) as connection:
            connection.request(self.method, self.path, self.body or None, self.headers)
            response = connection.getresponse()
            return Response(response.status, response.read(), {name.lower(): value for name, value in response.getheaders()})

    def attempt(self, timeout: float) -> tuple[int, str]:
        """Returns the status and the body, or 0 and the reason if there was no response."""
        try:
            response = self.send(timeout)
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)
        return response.status, response.body.decode(errors="replace").strip()
