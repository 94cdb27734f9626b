"""What surrounds the three servers: DNS names, a certificate, a backup store, blank disks and a client."""

import os
import subprocess
import threading
import uuid

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from machines import OWN, sh, until

DOMAIN = "s3.example.org"
BACKUP_HOST = "backups.example.org"
BUCKET = "data"


def resolve_domain_to(work, machines):
    """Sets the addresses of the fleet's DNS name, as this script sees them."""
    hosts = work / "hosts"
    is_mounted = hosts.exists()
    entries = [("127.0.0.1", "localhost"), (OWN, BACKUP_HOST), *((machine.address, DOMAIN) for machine in machines)]
    hosts.write_text("".join(f"{address} {name}\n" for address, name in entries))
    if not is_mounted:
        sh(f"mount --bind {hosts} /etc/hosts")


def create_certificate(certificate, key, name):
    sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN={name} \
           -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{name},DNS:*.{name} \
           -keyout {key} -out {certificate} 2>/dev/null""")


def connect(url, certificate, key_id, secret):
    """Returns a client with the SDK's default retries."""
    config = Config(connect_timeout=2, proxies={}, s3={"addressing_style": "path"})
    keys = {"aws_access_key_id": key_id, "aws_secret_access_key": secret}
    return boto3.client("s3", endpoint_url=url, region_name="us-east-1", verify=str(certificate), config=config, **keys)


def start_backup_store(work):
    """Starts MinIO with the bucket `bulkhead`, and returns its certificate. It ends with this script's namespaces."""
    certificate = work / "store/public.crt"
    certificate.parent.mkdir()
    create_certificate(certificate, work / "store/private.key", BACKUP_HOST)

    settings = {"ROOT_USER": "store", "ROOT_PASSWORD": "store-secret", "CI_CD": "on", "UPDATE": "off", "BROWSER": "off"}
    env = os.environ | {f"MINIO_{name}": value for name, value in settings.items()}
    command = ["minio", "server", "--quiet", "--certs-dir", certificate.parent, "--address", f"{OWN}:443"]
    subprocess.Popen([*command, work / "backups"], env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def create_bucket():
        try:
            return connect(f"https://{BACKUP_HOST}", certificate, "store", "store-secret").create_bucket(Bucket="bulkhead")
        except (BotoCoreError, ClientError):
            return None

    until("the backup store runs", create_bucket)
    return certificate


class Disk:
    """A blank loop device, which the kernel frees when this script and all machines have ended."""

    def __init__(self, work):
        image = work / f"{uuid.uuid4()}.img"
        sh(f"truncate -s 16G {image}")
        device = subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip()
        self.descriptor = os.open(device, os.O_RDONLY)
        sh(f"losetup --detach {device}")
        self.path = device

    def plug_into(self, machine):
        number = os.fstat(self.descriptor).st_rdev
        machine.run(f"mknod {self.path} b {os.major(number)} {os.minor(number)}")


class Client:
    """Writes and reads all the time. Any error that the SDK's retries do not hide fails the test."""

    def __init__(self, s3):
        self.s3 = s3
        self.written = {}
        self.errors = []
        self.is_cell_full = False
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

        s3.create_bucket(Bucket=BUCKET)
        self.write(500)
        self.thread.start()

    def write(self, size):
        """Writes one object and reads it back. Returns False if the cell is full, provided that this is expected."""
        key = uuid.uuid4().hex
        body = os.urandom(size)
        was_cell_full = self.is_cell_full
        try:
            self.s3.put_object(Bucket=BUCKET, Key=key, Body=body)
        except ClientError as error:
            if error.response["Error"]["Code"] == "InsufficientStorage" and (was_cell_full or self.is_cell_full):
                return False
            raise

        self.written[key] = body
        self.read(key)
        return True

    def read(self, key):
        assert self.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == self.written[key], key

    def run(self):
        # A higher rate would use up the headroom of the small cell, and `health` would warn.
        while not self.stop.wait(1):
            try:
                if not self.write([500, 30_000][len(self.written) % 2]):
                    self.read(next(iter(self.written)))
            except (AssertionError, BotoCoreError, ClientError) as error:
                self.errors.append(error)

    def check(self):
        assert self.thread.is_alive() and not self.errors, self.errors

    def finish(self):
        self.check()
        self.stop.set()
        self.thread.join()
        for key in self.written:
            self.read(key)
        assert not self.errors, self.errors
