"""A proxy in front of a source. It lets a test act at a chosen request, and change the response."""

import http.client
import threading
from contextlib import closing
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote

from support.fleet import DEADLINE_SECONDS


class Request:
    def __init__(self, method, target):
        path, _, query = target.partition("?")
        self.method = method
        self.bucket, _, self.key = unquote(path).removeprefix("/").partition("/")
        self.query = parse_qs(query, keep_blank_values=True)

    @property
    def is_download(self):
        is_object = self.key and self.bucket != "minio"
        return bool(self.method == "GET" and is_object and self.query.keys() <= {"versionId", "partNumber"})

    @property
    def is_listing(self):
        return bool(self.query.keys() & {"versions", "list-type"})


@dataclass
class Response:
    status: int
    headers: list
    body: bytes
    # Closes the connection after half of the body.
    is_cut: bool = False

    def fail(self, status, code):
        self.status = status
        self.headers = [("Content-Type", "application/xml")]
        self.body = f"<Error><Code>{code}</Code><Message>The proxy failed the request</Message></Error>".encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        request = Request(self.command, self.path)
        self.server.run_hook(self.server.before, request)
        response = self.forward()
        self.server.run_hook(self.server.after, request, response)

        self.send_response_only(response.status)
        for name, value in response.headers:
            if name.lower() not in ("content-length", "transfer-encoding") or self.command == "HEAD":
                self.send_header(name, value)
        if self.command != "HEAD":
            self.send_header("Content-Length", len(response.body))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body[: len(response.body) // 2] if response.is_cut else response.body)
        self.close_connection |= response.is_cut

    do_HEAD = do_GET

    def forward(self):
        """Keeps the Host header, which is signed."""
        with closing(http.client.HTTPConnection(self.server.source.s3_address, timeout=DEADLINE_SECONDS)) as connection:
            connection.request(self.command, self.path, headers=dict(self.headers))
            response = connection.getresponse()
            return Response(response.status, response.getheaders(), response.read())

    def handle(self):
        try:
            super().handle()
        except (OSError, http.client.HTTPException):
            # The test has killed the importer or the source.
            self.close_connection = True

    def send_error(self, code, message=None, explain=None):
        """Called for every other method, and for a malformed request."""
        self.server.failures.append(f"the source received {self.requestline}")
        super().send_error(code, message, explain)

    def log_message(self, *_):
        pass


class Proxy(ThreadingHTTPServer):
    """Fails the test if it receives anything but GET and HEAD, or if a hook raises an exception."""

    request_queue_size = 256

    def __init__(self, source):
        super().__init__(("127.0.0.1", 0), Handler)
        self.source = source
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.failures = []
        # The hooks: `before(request)` and `after(request, response)`.
        self.before = None
        self.after = None

    def run_hook(self, hook, *arguments):
        try:
            if hook:
                hook(*arguments)
        except Exception as failure:
            self.failures.append(failure)
            raise

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
        assert not self.failures
