"""Objects in memory behind the XML API that S3 and Google Cloud Storage share. It verifies no signature."""

import itertools
import threading
from email.utils import formatdate
from urllib.parse import parse_qs, unquote, urlsplit

from kvtools.harness.web import Request, Response


def refusal(status: int, code: str) -> Response:
    return Response(status, body=f"<?xml version='1.0'?><Error><Code>{code}</Code></Error>".encode())


def header(request: Request, name: str) -> str:
    return next((value for key, value in request.headers.items() if key.lower() == name), "")


class Imitation:
    """A rule for the proxy. Like Google's, its listings lack Amazon's XML namespace."""

    def __init__(self, root: str) -> None:
        self.root, self.generations, self.lock = root, itertools.count(1), threading.Lock()
        self.objects: dict[str, tuple[bytes, dict[str, str]]] = {}
        self.parts: dict[str, dict[int, bytes]] = {}

    def __call__(self, request: Request) -> Response:
        url = urlsplit(request.path)
        query = {name: values[0] for name, values in parse_qs(url.query, keep_blank_values=True).items()}
        with self.lock:
            response = self.respond(request, unquote(url.path).removeprefix(self.root).lstrip("/"), query)
        response.headers = response.headers | {"date": formatdate(usegmt=True)}
        return response

    def store(self, name: str, body: bytes) -> dict[str, str]:
        generation = str(next(self.generations))
        self.objects[name] = body, {"etag": f'"{generation}"', "x-goog-generation": generation, "last-modified": formatdate(usegmt=True)}
        return self.objects[name][1]

    def respond(self, request: Request, name: str, query: dict[str, str]) -> Response:
        if "prefix" in query:
            row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>"
            rows = "".join(row.format(key, len(body)) for key, (body, _) in sorted(self.objects.items()) if key.startswith(query["prefix"]))
            return Response(200, body=f"<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'>{rows}</ListBucketResult>".encode())
        if "uploads" in query:
            self.parts[name] = {}
            return Response(200, body=b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
        if "partNumber" in query:
            self.parts[name][int(query["partNumber"])] = request.body
            return Response(200, headers={"etag": '"part"'})
        if request.method == "POST":
            headers = self.store(name, b"".join(part for _, part in sorted(self.parts.pop(name).items())))
            return Response(200, headers=headers, body=b"<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>")
        body, headers = self.objects.get(name, (b"", {}))
        if request.method == "PUT":
            expected = header(request, "x-goog-if-generation-match") or header(request, "if-match").strip('"') or header(request, "if-none-match").replace("*", "0")
            if expected not in ("", headers.get("x-goog-generation", "0")):
                return refusal(412, "PreconditionFailed")
            return Response(200, headers=self.store(name, request.body))
        if not headers:
            return refusal(404, "NoSuchKey")
        if request.method == "DELETE":
            del self.objects[name]
            return Response(204)
        if span := header(request, "range").removeprefix("bytes="):
            first, last = map(int, span.split("-"))
            return Response(206, headers=headers | {"content-range": f"bytes {span}/{len(body)}"}, body=body[first : last + 1])
        return Response(200, headers=headers, body=body)
