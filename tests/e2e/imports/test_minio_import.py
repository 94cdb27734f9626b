"""An import from a MinIO that stays in use, while the importer, a node and MinIO are killed."""

import random
import signal
import threading
from urllib.parse import urlsplit

import pytest
import urllib3
from imports import permissions
from imports.answers import assert_same_bucket, bucket_settings, list_versions
from imports.command import Importer
from imports.contents import QUOTA_BYTES, fill_minio, in_days
from imports.sources import s3_client, signed_request
from support.fleet import one_cell
from support.policies import tags
from support.processes import processes, wait_for_leader, wait_until_ready

# The writer and the importer meet more often if there are few keys.
WRITER_KEYS = [f"busy/{number}" for number in range(3)]
WRITES_PER_PASS = 40
VICTIMS = ["importer", "node", "minio"]


class Writer:
    """Writes, deletes and tags versions at random. It leaves the objects of `fill_minio` as they are."""

    def __init__(self, buckets, seed):
        self.buckets = buckets
        self.random = random.Random(seed)

    def step(self):
        bucket = self.random.choice(self.buckets)
        key = self.random.choice(WRITER_KEYS)
        listing = bucket.s3.list_object_versions(Bucket=bucket.name, Prefix=key)
        versions = [one["VersionId"] for one in listing.get("Versions", [])]
        markers = [one["VersionId"] for one in listing.get("DeleteMarkers", [])]

        action = self.random.choice(["put", "put", "put", "delete", "delete version", "tag", "untag"])
        if action == "put" or not versions:
            bucket.put(key, self.random.choice([0, 100, 100, 70_000]))
        elif action == "delete":
            bucket.delete(key)
        elif action == "delete version":
            bypass = {"BypassGovernanceRetention": True} if bucket.name == "locked" else {}
            bucket.delete(key, VersionId=self.random.choice(versions + markers), **bypass)
        else:
            self.change(bucket, action, Bucket=bucket.name, Key=key, VersionId=self.random.choice(versions))

    def change(self, bucket, action, **version):
        if action == "tag":
            bucket.s3.put_object_tagging(**version, Tagging={"TagSet": tags(number=str(self.random.randrange(100)))})
        elif bucket.name == "locked":
            retention = {"Mode": "GOVERNANCE", "RetainUntilDate": in_days(self.random.randrange(1, 100))}
            bucket.s3.put_object_retention(**version, Retention=retention, BypassGovernanceRetention=True)
        else:
            bucket.s3.delete_object_tagging(**version)


class BusyImport:
    """The importer's downloads drive the writes and the kills, so neither depends on the speed of the machine."""

    def __init__(self, importer, minio, writer, kills):
        self.importer = importer
        self.minio = minio
        self.writer = writer
        # The victims by the size of `downloaded` at which they are killed.
        self.kills = kills
        self.nodes = processes(importer.fleet, cell=importer.account.cell())
        self.lock = threading.Lock()
        # The versions that the importer has requested, except those of the writer.
        self.downloaded = set()
        self.writes_left = 0
        self.process = None
        self.dead_node = None

    def before_request(self, request):
        if not request.is_download:
            return
        with self.lock:
            if request.key not in WRITER_KEYS:
                self.downloaded.add((request.bucket, request.key, *request.query.get("versionId", [])))
            if self.writes_left:
                self.writes_left -= 1
                self.writer.step()
            if victim := self.kills.pop(len(self.downloaded), None):
                print(f"killing the {victim} at {request.bucket}/{request.key}")
                self.kill(victim)

    def kill(self, victim):
        if victim == "importer":
            self.process.kill()
        elif victim == "minio":
            self.minio.kill()
            self.minio.start()
        else:
            self.restart_node()
            self.dead_node = wait_for_leader(self.nodes)
            self.importer.fleet.run("node", "kill", self.dead_node.name)

    def restart_node(self):
        if self.dead_node:
            self.importer.fleet.run("node", "start", self.dead_node.name)
            wait_until_ready(self.nodes)
            self.dead_node = None

    def run_pass(self):
        """A pass must succeed unless it is killed, although the source changes and both sides fail."""
        with self.lock:
            for _ in range(WRITES_PER_PASS):
                self.writer.step()
            self.writes_left = WRITES_PER_PASS
            self.process = self.importer.spawn("run", "--parallel", 4)
        assert self.importer.wait(self.process) in (0, -signal.SIGKILL)


def assert_same_permissions(minio, fleet):
    expected = permissions.permissions(minio)
    assert ("get version", "versioned/alice/file") in expected["editor-report"]
    assert ("get version", "versioned/secret/file") not in expected["member"]
    assert ("get", "public/page") in expected[permissions.ANONYMOUS]
    assert not expected["disabled"] | expected["job-of-disabled"] | expected["disabled-job"] | expected["former-member"]

    found = permissions.permissions(fleet)
    gained = {key: extra for key in expected if (extra := found[key] - expected[key])}
    assert not gained

    def is_ordinary(name, path):
        # MinIO does not apply the Deny of a bucket policy to signed requests, but Bulkhead does.
        return name in permissions.ORDINARY_REQUESTS and path != "public/drafts/page"

    lost = {key: [request for request in expected[key] - found[key] if is_ordinary(*request)] for key in expected}
    assert not {key: requests for key, requests in lost.items() if requests}


@one_cell
@pytest.mark.parametrize(
    ("seed", "rounds"), [(1, 1), *(pytest.param(seed, 3, marks=pytest.mark.release) for seed in (2, 3, 4))]
)
def test_import_from_a_busy_minio_survives_kills_and_changes_no_answer(fleet, account, minio, proxy, seed, rounds):
    source = minio.root().s3
    buckets, hidden = fill_minio(minio)
    permissions.add_identities(minio)
    importer = Importer(account, proxy.url, minio.key)
    importer.scan_drives(minio.data)

    # Every object with a body must be downloaded, so each of these points is reached.
    bodies = sum(bool(version.size) for bucket in buckets for version in list_versions(source, bucket.name))
    victims = VICTIMS * rounds
    kills = dict(zip(random.Random(seed).sample(range(1, bodies), len(victims)), victims, strict=True))
    busy = BusyImport(importer, minio, Writer(buckets, seed), kills)
    proxy.before = busy.before_request
    # The last two passes find a destination that is complete but outdated.
    for _ in range(rounds + 2):
        busy.run_pass()
    proxy.before = None
    with busy.lock:
        assert not busy.kills
        busy.restart_node()

    # These keys were imported while they still worked.
    permissions.revoke_some_access(minio.mc())
    importer.scan_drives(minio.data)
    assert set(importer.complete().states().values()) == {"finished"}
    assert "bulkhead-import-" not in fleet.run("key", "list", account.id).stdout

    destination = permissions.client(fleet, "source-root")
    names = [bucket["Name"] for bucket in source.list_buckets()["Buckets"]]
    assert [bucket["Name"] for bucket in destination.list_buckets()["Buckets"]] == names
    for name in names:
        assert bucket_settings(destination, name) == bucket_settings(source, name)
        assert_same_bucket(source, destination, name, hidden.get(name), has_locks=name == "locked")
    assert f"<Bytes>{QUOTA_BYTES}</Bytes>".encode() in signed_request(account, "GET", "/plain?bucket-quota").data

    parent, _ = permissions.SERVICE_ACCOUNTS[permissions.EXPIRING_KEY]
    keys = fleet.json("user", "key", "list", account.id, parent)
    expiries = {key["access_key_id"]: key["expires_at"] for key in keys if key["expires_at"]}
    assert expiries == {permissions.EXPIRING_KEY: permissions.EXPIRY.timestamp() * 1000}
    assert_same_permissions(minio, fleet)

    # The old version of `deleted` is behind a delete marker.
    [version] = [one for one in list_versions(source, "versioned") if one.key == "deleted" and not one.is_marker]
    parameters = {"Bucket": "versioned", "Key": "deleted", "VersionId": version.id}
    signer = s3_client(minio.s3_url, "editor-job", permissions.secret_of("editor-job"))
    url = urlsplit(signer.generate_presigned_url("get_object", parameters))
    body = source.get_object(**parameters)["Body"].read()
    for server in (minio, fleet):
        response = urllib3.request("GET", f"{server.s3_url}{url.path}?{url.query}", headers={"Host": url.netloc})
        assert (response.status, response.data) == (200, body)
