"""The network outside a fleet, on loopback: a proxy, TLS in front of plain servers, and mock servers."""

import asyncio
import base64
import ssl
import subprocess
import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from support.tools import require

# Preloaded into the fleet. Every name resolves to loopback, and the directory `no-links` refuses hard links as exFAT does.
SHIM = r"""
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>
#define NEXT(name) ((decltype(&name))dlsym(RTLD_NEXT, #name))
int getaddrinfo(const char *, const char *service, const addrinfo *hints, addrinfo **found) {
    return NEXT(getaddrinfo)("127.0.0.1", service, hints, found);
}
int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) noexcept {
    return strstr(to, "/no-links/") ? (errno = EPERM, -1) : NEXT(linkat)(from_dir, from, to_dir, to, flags);
}
"""


async def relay(reader, writer, port):
    async def copy(source, sink):
        with closing(sink), suppress(OSError):
            while data := await source.read(1 << 16):
                sink.write(data)
                await sink.drain()

    with closing(writer), suppress(OSError):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, to_server), copy(from_server, writer))


class Outside:
    def __init__(self, stack, directory):
        self.stack, self.ca, key, shim = (
            stack,
            *(str(Path(directory, name)) for name in ("outside.crt", "outside.key", "shim.so")),
        )
        subprocess.run(
            [require("c++"), "-xc++", "-shared", "-fPIC", "-o", shim, "-"], input=SHIM, text=True, check=True
        )
        flags = """-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=outside -addext basicConstraints=CA:FALSE
            -addext subjectAltName=DNS:*.outside.test,DNS:*.s3.outside.test,IP:127.0.0.1"""
        subprocess.run(
            [require("openssl"), "req", "-x509", "-keyout", key, "-out", self.ca, *flags.split()],
            check=True,
            capture_output=True,
        )
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(self.ca, key)
        # The hosts that the proxy was asked for, and the ports that it allows.
        self.proxied, self.ports = set(), set()
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        proxy = f"http://fleet:pass%40word@127.0.0.1:{self.listen(self.tunnel)}"
        self.env = {
            "LD_PRELOAD": shim,
            "HTTPS_PROXY": proxy,
            "HTTP_PROXY": proxy,
            "NO_PROXY": "direct.outside.test",
            "SSL_CERT_FILE": self.ca,
        }

    def listen(self, handler, **options):
        server = asyncio.run_coroutine_threadsafe(
            asyncio.start_server(handler, "127.0.0.1", 0, **options), self.loop
        ).result()
        self.stack.callback(self.loop.call_soon_threadsafe, server.close)
        return server.sockets[0].getsockname()[1]

    async def tunnel(self, reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError):
            head = await reader.readuntil(b"\r\n\r\n")
            host, port = head.split()[1].decode().rsplit(":", 1)
            self.proxied.add(host)
            if (
                base64.b64encode(b"fleet:pass@word") not in head
                or int(port) not in self.ports
                or host.startswith("blocked.")
            ):
                writer.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
                return
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await relay(reader, writer, int(port))

    def tls(self, port):
        """Returns a port that serves TLS in front of `port`."""
        front = self.listen(lambda reader, writer: relay(reader, writer, port), ssl=self.context)
        self.ports.add(front)
        return front

    def mock(self, answer):
        """Returns the port of a server. `answer(request)` returns the status, headers and text of each response."""

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
                status, headers, text = answer(self)
                self.send_response(status)
                for name, value in (headers | {"content-length": len(text)}).items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(text.encode())

            do_PUT = do_POST = do_GET

            def log_message(self, *_):
                pass

        server = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.stack.callback(server.shutdown)
        return server.server_port
