"""A source that fails or returns wrong data, and things that cannot be imported."""

import re
import time

from imports import permissions
from imports.answers import assert_same_bucket, list_versions
from imports.command import FAILED, SKIPPED, Importer
from imports.contents import Bucket
from imports.sources import KMS_KEY_NAME, Minio
from support.errors import error
from support.files import MIB
from support.fleet import read, wait
from support.policies import allow, deny

ENTRY = rb"<(Version|DeleteMarker|Contents)>.*?</\1>"


def keep_entries(kept):
    """Returns a change that leaves only a slice of a listing's entries, without marking the listing as truncated."""

    def change(response):
        entries = [match[0] for match in re.finditer(ENTRY, response.body)]
        assert entries
        response.body = response.body.replace(b"".join(entries), b"".join(entries[kept]))

    return change


def test_shortened_or_failing_listing_deletes_nothing(root, minio, proxy, importer):
    source = minio.root()
    for bucket in (Bucket(source, "plain"), Bucket(source, "versioned", versions=True)):
        for key in ("first", "second", "second", "second", "third"):
            bucket.put(key)
        bucket.delete("third")
    importer("run")

    def contents():
        return [list_versions(root.s3, bucket) for bucket in ("plain", "versioned")]

    def run_with(change, is_affected=lambda request: request.is_listing):
        proxy.after = lambda request, response: is_affected(request) and change(response)
        report = importer("run", status=None)
        assert contents() == expected
        return report.status

    expected = contents()
    for kept in (slice(0), slice(2), slice(2, None), slice(None, None, 2)):
        run_with(keep_entries(kept))
    assert run_with(lambda response: response.fail(403, "AccessDenied")) == FAILED
    assert run_with(lambda response: response.fail(404, "NoSuchBucket")) == FAILED

    # The versions are missing from the listing, and the requests that would confirm their deletion fail.
    def shorten_and_refuse(request, response):
        if request.is_listing:
            keep_entries(slice(1))(response)
        elif request.key and request.bucket != "minio":
            response.fail(403, "AccessDenied")

    proxy.after = shorten_and_refuse
    importer("run", status=FAILED)
    importer.finish("--yes", status=FAILED)
    assert contents() == expected

    def hide_buckets(response):
        response.body = re.sub(rb"<Bucket>.*</Bucket>", b"", response.body)

    run_with(hide_buckets, lambda request: not request.bucket)

    # Temporary failures are retried.
    faults = [lambda response: response.fail(503, "SlowDown"), lambda response: setattr(response, "is_cut", True)]
    assert run_with(lambda response: faults and faults.pop()(response)) == 0
    assert not faults

    # A real deletion is copied.
    source.s3.delete_object(Bucket="plain", Key="first")
    assert importer("run")["totals"]["deleted_versions"] == 1


def test_finish_does_not_trust_a_listing_that_omits_imported_versions(minio, proxy, importer):
    bucket = Bucket(minio.root(), "data", versions=True)
    for key in ("first", "second"):
        bucket.put(key)
    importer("run")
    bucket.put("third")

    # The absence of `second` shows that the listing has ended early, so other keys may be missing as well.
    proxy.after = lambda request, response: request.is_listing and keep_entries(slice(1))(response)
    assert importer.finish("--yes", status=FAILED).states() == {"data": "open"}


def test_corrupted_bytes_are_never_stored_and_verify_notices_them(root, minio, proxy, importer):
    bucket = Bucket(minio.root(), "data", versions=True)
    bucket.put("inline")
    bucket.put("chunked", 300_000)
    bucket.put_parts("parts", {1: 5 * MIB, 2: 100})
    # The ETag of this object is not a digest of its bytes.
    bucket.put("kms", 1000, ServerSideEncryption="aws:kms", SSEKMSKeyId=KMS_KEY_NAME)
    keys = {"inline", "chunked", "parts", "kms"}

    def corrupt(request, response):
        if request.is_download and response.status < 300:
            response.body = response.body[:-1] + bytes([response.body[-1] ^ 1])

    # Only the first download of each key is corrupted. The importer may fail or download it again.
    intact = set(keys)

    def corrupt_once(request, response):
        if request.is_download and request.key in intact:
            intact.discard(request.key)
            corrupt(request, response)

    proxy.after = corrupt_once
    report = importer("run", status=None)
    assert not intact
    for key in keys:
        found = read(root.s3, "data", key)
        is_reported = found == "NoSuchKey" and report.status == FAILED and f"data/{key}" in report.subjects("error")
        assert found == read(bucket.s3, "data", key) or is_reported, key

    proxy.after = None
    importer("run")
    assert_same_bucket(bucket.s3, root.s3, "data")

    proxy.after = corrupt
    importer("verify")
    report = importer("verify", "--bytes", status=FAILED)
    assert all(f"data/{key}" in report.subjects("difference") + report.subjects("error") for key in keys)


def test_download_that_is_cut_short_is_repeated(root, minio, proxy, importer):
    bucket = Bucket(minio.root(), "data")
    bucket.put("inline")
    bucket.put("chunked", 3 * MIB)
    bucket.put_parts("parts", {1: 5 * MIB, 2: 100})
    intact = {"inline", "chunked", "parts"}

    def cut_once(request, response):
        if request.is_download and request.key in intact:
            intact.discard(request.key)
            response.is_cut = True

    proxy.after = cut_once
    importer("run")

    assert not intact
    assert_same_bucket(bucket.s3, root.s3, "data")
    assert "Uploads" not in root.s3.list_multipart_uploads(Bucket="data")


def test_skipped_objects_are_listed_and_give_a_non_zero_status(root):
    # MinIO accepts SSE-C only over TLS.
    with Minio(tls=True) as minio:
        bucket = Bucket(minio.root(), "data")
        bucket.put("ordinary")
        bucket.put("customer-key", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
        bucket.put("much-metadata", Metadata={f"m{number}": "v" for number in range(80)})
        Importer(root, minio.s3_url, minio.key)("plan", status=FAILED)
        importer = Importer(root, minio.s3_url, minio.key, "--source-ca-bundle", minio.ca_file)

        for command, status, state in [
            ("plan", SKIPPED, "new"),
            ("run", SKIPPED, "open"),
            ("verify --bytes", SKIPPED, "open"),
            ("finish --yes --accept-unscanned-drives", FAILED, "open"),
            ("finish --yes --accept-unscanned-drives --accept-skipped", SKIPPED, "finished"),
        ]:
            report = importer(*command.split(), status=status)
            skipped = report.subjects("skipped")
            assert "data/customer-key" in skipped and "data/much-metadata" in skipped, command
            assert report.states() == {"data": state}

    assert [version.key for version in list_versions(root.s3, "data")] == ["ordinary"]


def test_deny_that_cannot_be_expressed_disables_the_key(server, minio, importer):
    Bucket(minio.root(), "data").put("file")
    everything = allow(["s3:*"], permissions.EVERYTHING)
    # Only MinIO knows this condition key. The user has no such claim, so the Deny applies.
    condition = {"StringNotEquals": {"jwt:preferred_username": ["alice"]}}
    policies = {"only-alice": [everything, deny(["s3:GetObject"], permissions.EVERYTHING, Condition=condition)]}
    users = {"restricted": ["readwrite"], "ordinary": ["readwrite"]}
    jobs = {"restricted-job": ("restricted", None), "session-job": ("ordinary", policies["only-alice"])}

    def readers(service):
        keys = ("restricted", "restricted-job", "session-job", "ordinary")
        return [key for key in keys if not error(permissions.client(service, key).head_object, Bucket="data", Key="file")]

    permissions.load_identities(minio, {}, users, service_accounts={"restricted-job": jobs["restricted-job"]})
    importer("run")
    assert readers(server) == ["restricted", "restricted-job", "ordinary"]

    permissions.load_identities(minio, policies, users | {"restricted": ["readwrite", "only-alice"]}, {}, jobs)
    assert readers(minio) == ["ordinary"]
    skipped = importer("run", status=SKIPPED).subjects("skipped")
    assert "restricted" in skipped and "session-job" in skipped
    assert "session-job" not in readers(server)
    # The node has cached the keys that were just used, and a revocation takes up to a second to reach them.
    wait("the revocation of the cached keys", lambda: readers(server) == ["ordinary"])


def test_bandwidth_limit_slows_the_copy(root, minio, importer):
    bucket = Bucket(minio.root(), "data")
    for number in range(8):
        bucket.put(f"file-{number}", MIB // 2)

    started_at = time.monotonic()
    assert importer("run", "--bandwidth", "1MiB")["totals"]["copied_bytes"] == 4 * MIB

    # The limit may allow a burst of one second.
    assert time.monotonic() - started_at >= 3


def test_finish_refuses_a_scan_that_is_older_than_a_write(root, minio, importer):
    bucket = Bucket(minio.root(), "data")
    importer.scan_drives(minio.data)
    bucket.put("a")
    bucket.put("a/hidden")
    importer("run")
    assert importer.finish("--yes", status=FAILED).subjects("error") == "hidden keys"

    importer.scan_drives(minio.data)
    importer.complete()
    assert read(root.s3, "data", "a/hidden") == read(bucket.s3, "data", "a/hidden")


def test_object_that_only_seems_to_be_replaced_is_an_error(minio, proxy, importer):
    Bucket(minio.root(), "data").put("file")

    proxy.after = lambda request, response: request.is_download and response.fail(412, "PreconditionFailed")
    assert importer("run", status=FAILED).subjects("error") == "data/file"


def test_locks_that_a_policy_hides_below_one_prefix_are_an_error(root, minio):
    bucket = Bucket(minio.root(), "data", lock=True)
    bucket.put("open")
    bucket.put("secret/held", ObjectLockLegalHoldStatus="ON")
    admin = {"Effect": "Allow", "Action": ["admin:*"]}
    hide_holds = deny(["s3:GetObjectLegalHold"], ["arn:aws:s3:::data/secret/*"])
    policies = {"no-holds": [admin, allow(["s3:*"], permissions.EVERYTHING), hide_holds]}
    permissions.load_identities(minio, policies, {"importer": ["no-holds"]})
    key = {"access_key_id": "importer", "secret_access_key": permissions.secret_of("importer")}
    importer = Importer(root, minio.s3_url, key, "--no-identities")

    assert importer("run", "--locks", "--yes", status=FAILED).subjects("error") == "data/secret/held"


def test_identities_need_a_choice_once_only_some_buckets_are_finished(minio, importer):
    for name in ("first", "second"):
        Bucket(minio.root(), name)
    importer("run")
    importer.finish("--bucket", "first", "--yes")

    assert importer.finish("--yes", status=FAILED).subjects("skipped") == "users and keys"
    assert importer.finish("--yes", "--identities").states() == {"first": "finished", "second": "finished"}
