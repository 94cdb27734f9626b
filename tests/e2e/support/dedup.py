"""Bulkhead's own S3 calls for deduplication, which boto3 does not know."""

import http.client
from contextlib import closing
from typing import NamedTuple

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.fleet import DEADLINE_SECONDS, NEAR, blueprint, wait

# On a slow machine, a rewrite of packs would change the sizes that a test compares.
# On a fast one, the load would close the cells to new accounts.
steady = blueprint(census_seconds=86_400, gets_per_second=100_000)


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


def request(account, method, path, body=b"", headers=None):
    """Signs a request and sends it once. `path` is percent-encoded and includes the query."""
    signed = AWSRequest(method, f"http://127.0.0.1:{account.fleet.port}{path}", headers, body)
    S3SigV4Auth(Credentials(account.key["access_key_id"], account.key["secret_access_key"]), "s3", NEAR).add_auth(
        signed
    )
    with closing(http.client.HTTPConnection("127.0.0.1", account.fleet.port, timeout=DEADLINE_SECONDS)) as connection:
        connection.request(method, path, body, dict(signed.headers))
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def setting(account, method, bucket, body=b""):
    """Calls `?deduplication`. Like an SDK, repeats the request while the cell is unavailable."""
    return wait(
        "the cell",
        lambda: (response := request(account, method, f"/{bucket}?deduplication", body)).status != 503 and response,
    )


def document(status):
    return f"<DeduplicationConfiguration><Status>{status}</Status></DeduplicationConfiguration>".encode()


def enable(account, bucket, status="Enabled"):
    response = setting(account, "PUT", bucket, document(status))
    assert response.status == 200, response


def is_enabled(account, bucket):
    response = setting(account, "GET", bucket)
    assert response.status == 200 and b"<DeduplicationConfiguration" in response.body, response
    return b"<Status>Enabled</Status>" in response.body


def sizes(account, bucket):
    """Returns the logical and the stored bytes of a bucket."""
    headers = account.s3.head_bucket(Bucket=bucket)["ResponseMetadata"]["HTTPHeaders"]
    return int(headers["x-bulkhead-logical-bytes"]), int(headers["x-bulkhead-stored-bytes"])
