"""Real servers to import from, on loopback."""

import http.client
import os
import subprocess
import tempfile
from pathlib import Path

import botocore.config
import urllib3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.fleet import (
    DEADLINE_SECONDS,
    NEAR,
    Account,
    new_client,
    reserve_ports,
    wait,
)
from support.minio_client import Mc
from support.processes import http_request, tls_client
from support.tools import CLIENTS, require, run_tool

KMS_KEY_NAME = "source-key"
WEBHOOK_NAME = "EVENTS"


def s3_client(url, key_id, secret, region=NEAR, **options):
    """Sends no checksums unless a call requires one, like most of the applications that have filled a source."""
    config = botocore.config.Config(
        signature_version="s3v4" if key_id else botocore.UNSIGNED,
        retries={"mode": "standard"},
        s3={"addressing_style": "path"},
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
    )
    keys = {"aws_access_key_id": key_id, "aws_secret_access_key": secret}
    return new_client("s3", endpoint_url=url, region_name=region, config=config, **keys, **options)


def signed_request(account, method, path, body=b"", headers=None):
    """Sends a request that boto3 cannot make, and repeats it like an SDK while the server is unavailable."""
    credentials = Credentials(account.key["access_key_id"], account.key["secret_access_key"])

    def send():
        request = AWSRequest(method, account.fleet.s3_url + path, headers, body)
        S3SigV4Auth(credentials, "s3", NEAR).add_auth(request)
        options = {"headers": dict(request.headers), "retries": False, "timeout": DEADLINE_SECONDS}
        response = urllib3.request(method, request.url, body=body, **options)
        return response if response.status != 503 else None

    return wait(f"a response to {method} {path}", send)


class Source:
    """A server process, with the attributes of a fleet that `Account` and `Mc` need."""

    region = NEAR
    ca_file = None

    def __init__(self, key_id, secret):
        self.port, self.port_guard = reserve_ports()
        self.dir = Path(tempfile.mkdtemp(prefix="source-"))
        self.data = self.dir / "data"
        self.s3_address = f"127.0.0.1:{self.port}"
        self.key = {"account_id": None, "access_key_id": key_id, "secret_access_key": secret}
        self.process = None

    @property
    def s3_url(self):
        return f"{'https' if self.ca_file else 'http'}://{self.s3_address}"

    def root(self):
        account = Account(self, self.key)
        keys = self.key["access_key_id"], self.key["secret_access_key"]
        account.s3 = s3_client(self.s3_url, *keys, self.region, verify=self.ca_file)
        return account

    def spawn(self, command, variables):
        env = {"PATH": os.environ["PATH"], "HOME": self.dir} | variables
        with (self.dir / "log").open("a") as log:
            self.process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()
        self.port_guard.close()
        print((self.dir / "log").read_text(errors="replace")[-3000:])


class Minio(Source):
    def __init__(self, tls=False):
        super().__init__("source-root", "source-root-secret")
        self.certificates = self.dir / "certificates"
        self.certificates.mkdir()
        if tls:
            self.ca_file = str(self.certificates / "public.crt")
            options = """-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=minio
                -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"""
            files = ("-keyout", self.certificates / "private.key", "-out", self.ca_file)
            run_tool("openssl", "req", "-x509", *files, *options.split(), home=self.dir)

    def start(self):
        options = ["--quiet", "--address", self.s3_address, "--certs-dir", self.certificates]
        variables = {
            "MINIO_ROOT_USER": self.key["access_key_id"],
            "MINIO_ROOT_PASSWORD": self.key["secret_access_key"],
            "MINIO_KMS_SECRET_KEY": f"{KMS_KEY_NAME}:{'A' * 43}=",
            # Notification rules need a target, but no test reads MinIO's events.
            f"MINIO_NOTIFY_WEBHOOK_ENABLE_{WEBHOOK_NAME}": "on",
            f"MINIO_NOTIFY_WEBHOOK_ENDPOINT_{WEBHOOK_NAME}": f"{self.s3_url}/minio/health/live",
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
        }
        self.spawn([require(CLIENTS / "bin/minio"), "server", *options, self.data], variables)
        wait("MinIO to be ready", self.is_ready)

    def is_ready(self):
        """Unlike `/minio/health/ready`, this path waits until the users and the bucket settings are loaded."""
        assert self.process.poll() is None, (self.dir / "log").read_text()
        tls = self.ca_file and tls_client(self.ca_file)
        try:
            return http_request(self.s3_address, "GET", "/minio/health/cluster", tls)[0] == 200
        except (OSError, http.client.HTTPException):
            return False

    def mc(self):
        return Mc(self.root())


class Garage(Source):
    region = "garage"

    def __init__(self):
        super().__init__(f"GK{os.urandom(12).hex()}", os.urandom(32).hex())
        self.program = require(CLIENTS / "garage/bin/garage")
        self.config_file = self.dir / "garage.toml"
        self.config_file.write_text(f"""
            metadata_dir = "{self.dir}/metadata"
            data_dir = "{self.data}"
            db_engine = "sqlite"
            replication_factor = 1
            rpc_bind_addr = "127.0.0.1:{self.port + 1}"
            rpc_public_addr = "127.0.0.1:{self.port + 1}"
            rpc_secret = "{os.urandom(32).hex()}"

            [s3_api]
            s3_region = "{self.region}"
            api_bind_addr = "{self.s3_address}"
        """)

    def run(self, *words, check=True):
        return run_tool(self.program, "-c", self.config_file, *words, home=self.dir, check=check)

    def start(self):
        self.spawn([self.program, "-c", self.config_file, "server"], {"RUST_LOG": "garage=warn"})
        wait("Garage to be ready", lambda: self.run("status", check=False).returncode == 0)

        node = self.run("node", "id", "--quiet").stdout.partition("@")[0]
        self.run("layout", "assign", "--zone", "one", "--capacity", "10G", node)
        self.run("layout", "apply", "--version", 1)
        self.run("key", "import", "--yes", self.key["access_key_id"], self.key["secret_access_key"])
        self.run("key", "allow", "--create-bucket", self.key["access_key_id"])
