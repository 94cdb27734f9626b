"""Runs `bulkhead archive` as a tenant, and compares and disturbs its work."""

import hashlib
import http.client
import json
import os
import random
import stat
import subprocess
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from support.fleet import DEADLINE_SECONDS

# Root could read every file.
UNPRIVILEGED = (
    ["setpriv", "--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all"] if os.geteuid() == 0 else []
)


class Tenant:
    def __init__(self, account, bucket):
        self.account = account
        self.bucket = bucket
        self.fleet = account.fleet
        self.s3 = account.s3
        self.endpoint = self.fleet.s3_url
        self.env = {name: value for name, value in account.environment().items() if "REGION" not in name}
        self.home = Path(self.fleet.dir, "home")

        self.home.mkdir()
        account.bucket(bucket)
        self.json(f"dedup enable s3://{bucket}")

    def run(self, line, status=0, env=None, prefix=UNPRIVILEGED):
        command = [*prefix, f"{self.fleet.programs}/bulkhead", *line.split()]
        env = {"HOME": str(self.home), "PATH": os.environ["PATH"]} | (self.env if env is None else env)
        done = subprocess.run(
            command,
            check=False,
            env=env,
            cwd=self.home,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_SECONDS,
        )
        assert done.returncode == status, f"{line}: {done.returncode} {done.stdout} {done.stderr}"
        return done

    def json(self, line, status=0):
        return json.loads(self.run(f"{line} --json", status).stdout)

    def fails(self, line, message, env=None):
        assert message in (error := self.run(line, 1, env).stderr), error

    def problems(self, line):
        return sorted(problem["path"] for problem in self.json(line, 1)["problems"])

    def states(self, url):
        return {
            row["url"].removeprefix(f"s3://{self.bucket}/"): row["state"] for row in self.json(f"archive list {url}")
        }

    def keys(self, prefix):
        return [
            found["Key"] for found in self.s3.list_objects_v2(Bucket=self.bucket, Prefix=prefix).get("Contents", [])
        ]

    def write(self, directory, files):
        for name, content in files.items():
            (path := self.home / directory / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
        return self.home / directory

    def assert_restores(self, url, source):
        target = "restored-" + url[5:].replace("/", "-")
        self.json(f"archive restore {url} {target}")
        difference = snapshot(self.home / target).items() ^ snapshot(source).items()
        assert not difference, difference


def snapshot(top):
    found = {}
    for parent, directories, files, fd in os.fwalk(top):
        for name in [".", *directories, *files]:
            status, content = os.lstat(name, dir_fd=fd), None
            if stat.S_ISLNK(status.st_mode):
                content = os.readlink(name, dir_fd=fd)
            elif stat.S_ISREG(status.st_mode):
                with open(os.open(name, os.O_RDONLY, dir_fd=fd), "rb") as file:
                    content = status.st_nlink, hashlib.sha256(file.read()).hexdigest()
            found[os.path.relpath(f"{parent}/{name}", top)] = (
                status.st_mode,
                status.st_uid,
                status.st_gid,
                status.st_mtime_ns,
                content,
            )
    return found


@contextmanager
def relay(tenant, decide):
    """Yields an option that sends requests through `decide(method, path)`, which may return "refuse", or "lose" to drop the response."""

    class Handler(BaseHTTPRequestHandler):
        def forward(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            if (decision := decide(self.command, self.path)) == "refuse":
                self.send_error(403)
                return
            with closing(http.client.HTTPConnection(tenant.fleet.s3_address)) as router:
                router.request(self.command, self.path, body, dict(self.headers))
                body = (response := router.getresponse()).read()
            if decision != "lose":
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    if name.lower() not in ("transfer-encoding", "connection"):
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"--endpoint-url http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def once(part_of_path, action):
    """A decision that runs `action` before the first matching request."""
    first = threading.Lock()
    return lambda _, path: part_of_path in path and first.acquire(blocking=False) and action()


def noise(seed, size):
    return random.Random(seed).randbytes(size)
