"""A client of the console's listener, and the additional servers that its tests need."""

import base64
import contextlib
import http.client
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import urlencode

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.acme_servers import listens
from support.fleet import DEADLINE_SECONDS, NEAR, wait


def sessions_in(link):
    return json.loads(base64.urlsafe_b64decode(link.split("/#/sign-in?session=")[1] + "=="))


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


class Console:
    def __init__(self, port, tenant=None, tls=None):
        self.port, self.tls = port, tls
        self.key = tenant and [tenant[name] for name in ("accessKeyId", "secretAccessKey", "sessionToken")]

    def request(self, method, path, body=None, headers=None):
        if self.tls:
            connection = http.client.HTTPSConnection("localhost", self.port, timeout=DEADLINE_SECONDS, context=self.tls)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_SECONDS)
        with contextlib.closing(connection):
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            content = response.read()
        parsed = json.loads(content) if response.headers["Content-Type"] == "application/json" else None
        return SimpleNamespace(status=response.status, headers=response.headers, body=content, json=parsed)

    def get(self, path, headers=None):
        return self.request("GET", path, headers=headers)

    def s3(self, method, target, body=b"", signed=None, unsigned=None):
        request = AWSRequest(method, f"http://console.invalid{target}", signed, body)
        S3SigV4Auth(Credentials(*self.key), "s3", NEAR).add_auth(request)
        headers = {**request.headers, "x-console-target": target, **(unsigned or {})}
        return self.request(method, "/api/s3", body, headers)

    def put(self, target, body=b"", **headers):
        response = self.s3("PUT", target, body, **headers)
        assert response.status in (200, 204), response

    def deny_reads(self, bucket, keys, *conditions):
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject"}
        deny["Resource"] = f"arn:aws:s3:::{bucket}/{keys}"
        statements = [deny | {"Condition": condition} for condition in conditions] or [deny]
        self.put(f"/{bucket}?policy", json.dumps({"Version": "2012-10-17", "Statement": statements}).encode())

    def zip(self, bucket, prefix="", headers=None, **overrides):
        form = dict(zip(("access_key_id", "secret_access_key", "session_token"), self.key))
        form |= {"bucket": bucket, "prefix": prefix}
        return self.request("POST", "/api/zip", urlencode(form | overrides), headers)


def router_command(site, tables, control_planes=None):
    """Writes the configuration of an additional router, and returns the command that starts it."""
    fleet, s3 = site.fleet, next(site.ports)
    config = f"""
        data = "{fleet.dir}/router-{s3}"
        s3 = "127.0.0.1:{s3}"
        admin = "127.0.0.1:{next(site.ports)}"
        control_plane = {json.dumps([f"127.0.0.1:{port}" for port in control_planes or [fleet.port + 2]])}
        control_plane_token_file = "{fleet.data}/machine.token"
        {tables.replace("S3_PORT", str(s3))}
    """
    return [f"{fleet.programs}/bulkhead-router", "--config", site.write(f"router-{s3}.toml", config)]


def start_router(site, settings, control_planes=None):
    """Starts a router with these lines in `[console]`, and returns the console's port."""
    port = next(site.ports)
    command = router_command(site, f'[console]\nlisten = "127.0.0.1:{port}"\n{settings}', control_planes)
    process, log = site.spawn(f"console-{port}", command)
    wait("the console", lambda: process.poll() is not None or listens(f"127.0.0.1:{port}"))
    assert process.poll() is None, log.read_text()
    return port


class Mock(ThreadingHTTPServer):
    """Records requests for the paths in `responses`. A response is (status, JSON), or None to drop the connection."""

    def __init__(self, site):
        self.port, self.responses, self.requests = next(site.ports), {}, []
        super().__init__(("127.0.0.1", self.port), MockHandler)
        site.serve(self)


class MockHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if self.path in self.server.responses:
            self.server.requests.append(SimpleNamespace(path=self.path, headers=self.headers, body=body))
        if response := self.server.responses.get(self.path):
            self.send_response(response[0])
            self.send_header("Content-Type", "text/html")
            self.send_header("Set-Cookie", "name=value")
            self.end_headers()
            with contextlib.suppress(ConnectionError):
                self.wfile.write(json.dumps(response[1]).encode())

    do_POST = do_PUT = do_GET

    def log_message(self, *_):
        pass
