"""Measures what a request costs if its signer is in another cell than the bucket.

One client sends the same requests alternately as the bucket's owner and as a guest. It signs them in advance.
"""

import argparse
import http.client
import os
import statistics
import sys
from contextlib import closing
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/e2e"))

from botocore.config import Config
from measure import MIB, alternately, compare, seconds
from support.fleet import DEV_TIMERS, Fleet, wait
from support.identities import accounts_in_two_cells
from support.policies import allow, policy
from support.sessions import connect, keys_of
from support.signed_chunks import ChunkedUpload
from transfers import BLUEPRINT

BUCKET = "shared"
SMALL_BODY = os.urandom(4096)
LARGE_BODY = os.urandom(16 * MIB)


def presigned(account, operation):
    s3 = connect(account.fleet.s3_url, keys_of(account), config=Config(signature_version="s3v4"))
    return s3.generate_presigned_url(operation, {"Bucket": BUCKET, "Key": "small"}).removeprefix(account.fleet.s3_url)


def small_put(account):
    return "PUT", presigned(account, "put_object"), SMALL_BODY


def small_get(account):
    return "GET", presigned(account, "get_object")


def large_put(account):
    upload = ChunkedUpload(account, f"/{BUCKET}/large", LARGE_BODY)
    return "PUT", upload.path, upload.body, upload.headers


def median_milliseconds(fleet, request, count):
    with closing(http.client.HTTPConnection(fleet.s3_address)) as connection:

        def send():
            connection.request(*request)
            response = connection.getresponse()
            body = response.read()
            assert response.status == 200, body

        return 1000 * statistics.median(seconds(send) for _ in range(count))


def measure(fleet, rounds):
    fleet.up(DEV_TIMERS | BLUEPRINT)
    owner, guest = accounts_in_two_cells(fleet)
    owner.bucket(BUCKET)
    owner.s3.put_bucket_policy(Bucket=BUCKET, Policy=policy(allow("s3:*", f"arn:aws:s3:::{BUCKET}/*", Principal={"AWS": guest.id})))
    wait("the guest's access", lambda: guest.s3.put_object(Bucket=BUCKET, Key="small", Body=SMALL_BODY))

    cases = [("GET 4 KiB", small_get, 200), ("PUT 4 KiB", small_put, 200), ("PUT 16 MiB with signed chunks", large_put, 5)]
    for title, build_request, count in cases:
        times = {guest: [], owner: []}
        for number in range(rounds):
            for account in alternately(times, number):
                times[account].append(median_milliseconds(fleet, build_request(account), count))
        compare(f"{title}, ms, guest against owner", times[guest], times[owner])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", help="directory with the programs to measure")
    parser.add_argument("--rounds", type=int, default=6, help="measurements of each side")
    options = parser.parse_args()

    fleet = Fleet(options.programs)
    try:
        measure(fleet, options.rounds)
    finally:
        fleet.down()


if __name__ == "__main__":
    main()
