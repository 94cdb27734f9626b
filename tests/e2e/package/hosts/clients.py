"""Real clients of the fleet under test."""

import os
import subprocess
import threading

import boto3
from botocore.config import Config

BUCKET = "hello"


class Tenant:
    def __init__(self, account):
        self.keys = {"aws_access_key_id": account["access_key_id"], "aws_secret_access_key": account["secret_access_key"]}
        self.written = {}

    def client(self, endpoint, attempts=10, **options):
        retries = {"mode": "standard", "total_max_attempts": attempts}
        config = Config(retries=retries, connect_timeout=2, proxies={}, s3={"addressing_style": "path"})
        return boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1", config=config, **self.keys, **options)

    def aws(self, endpoint, *arguments):
        environment = {**os.environ, **{name.upper(): key for name, key in self.keys.items()}, "AWS_DEFAULT_REGION": "us-east-1"}
        subprocess.run(["aws", "--endpoint-url", endpoint, "s3", *arguments], env=environment, check=True, stdout=subprocess.DEVNULL)

    def write(self, client):
        """One more object: in the index and in the chunk store by turns."""
        key = f"k{len(self.written)}"
        body = os.urandom([500, 200_000][len(self.written) % 2])
        client.put_object(Bucket=BUCKET, Key=key, Body=body)
        self.written[key] = body

    def works(self, client):
        for _ in range(4):
            self.write(client)
        for key in list(self.written)[-4:]:
            assert client.get_object(Bucket=BUCKET, Key=key)["Body"].read() == self.written[key], key

    def verify(self, client):
        for key, body in self.written.items():
            assert client.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body, key
        return len(self.written)


class Writing:
    """Writes all the time while something happens. An error that the SDK's own retries do not hide fails the test."""

    def __init__(self, tenant, client):
        self.tenant, self.client, self.error = tenant, client, None
        self.stop, self.thread = threading.Event(), threading.Thread(target=self.run)

    def run(self):
        try:
            while not self.stop.wait(0.2):
                self.tenant.write(self.client)
        except Exception as error:
            self.error = error

    def __enter__(self):
        self.thread.start()

    def __exit__(self, *failure):
        self.stop.set()
        self.thread.join()
        if self.error and not failure[0]:
            raise self.error
