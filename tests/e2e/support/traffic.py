"""S3 clients that never retry, so that a test sees every error."""

import os
import re
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import urllib3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.fleet import DEADLINE_SECONDS, NEAR

OK = "200"
NO_RESPONSE = "no response"


class Writer:
    """Repeats one PUT, with far less CPU time than boto3 needs. With `size=0`, `path` may be a bucket."""

    def __init__(self, url, key, path, size=1024, headers=None):
        self.url = f"{url}/{path}"
        self.credentials = Credentials(key["access_key_id"], key["secret_access_key"])
        self.body = os.urandom(size)
        self.headers = headers
        self.pool = urllib3.PoolManager(retries=False, timeout=DEADLINE_SECONDS)

    def put(self):
        """Returns the outcome: `OK`, `NO_RESPONSE`, or a status with its error code, such as "503 SlowDown"."""
        request = AWSRequest("PUT", self.url, self.headers, self.body)
        S3SigV4Auth(self.credentials, "s3", NEAR).add_auth(request)
        try:
            response = self.pool.request("PUT", self.url, body=self.body, headers=dict(request.headers))
        except urllib3.exceptions.HTTPError as error:
            print(f"PUT {self.url}: {error}")
            return NO_RESPONSE

        codes = re.findall(r"<Code>(\w+)</Code>", response.data.decode())
        assert "SlowDown" not in codes or "Retry-After" in response.headers
        return " ".join([str(response.status), *codes])

    def succeeds(self):
        return self.put() == OK

    def run(self, per_second, seconds):
        """Writes at the given rate, or more slowly if responses are late. Counts the outcomes."""
        outcomes = Counter()
        deadline = time.monotonic() + seconds
        while (sent_at := time.monotonic()) < deadline:
            outcomes[self.put()] += 1
            time.sleep(max(0, sent_at + 1 / per_second - time.monotonic()))
        return outcomes


@contextmanager
def repeating(action):
    """Calls `action` at least once, and up to 20 times a second, while the block runs. Raises its error afterwards."""
    stop = threading.Event()

    def repeat():
        action()
        while not stop.wait(0.05):
            action()

    with ThreadPoolExecutor(1) as pool:
        task = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        task.result()


def uninterrupted_writes(account):
    """A context in which the account keeps writing to a new bucket, and every write must succeed."""
    account.bucket("uninterrupted")
    writer = Writer(account.fleet.s3_url, account.key, "uninterrupted/key", size=4096)

    def write():
        assert writer.put() == OK

    return repeating(write)
