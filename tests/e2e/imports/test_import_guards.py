"""Who can change a bucket during its import, and when `plan`, `finish` and `cancel` refuse."""

import json
from datetime import UTC, datetime

from imports import permissions
from imports.answers import list_versions, locks
from imports.command import FAILED, Importer
from imports.contents import OLD_LOGS, Bucket, retention
from imports.sources import WEBHOOK_NAME, signed_request
from support.errors import error
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.minio_client import Mc
from support.policies import allow, deny, policy, tags

IN_PROGRESS = "BucketImportInProgress"
FOREIGN_ID = "0a1b2c3d-0000-4000-8000-000000000001"
IMPORT_HEADERS = {"x-amz-import-version-id": FOREIGN_ID, "x-amz-import-date": "1500000000000"}


def bucket_names(account):
    return [bucket["Name"] for bucket in account.s3.list_buckets()["Buckets"]]


def set_import_state(caller, bucket, source, is_open):
    body = json.dumps({"source": source, "is_open": is_open}).encode()
    return signed_request(caller, "PUT", f"/{bucket}?import-state", body).status


def import_state(account, bucket):
    return signed_request(account, "GET", f"/{bucket}?import-state").json()


def assert_cannot_change(s3, version_id):
    bucket = {"Bucket": "data"}
    current = bucket | {"Key": "file"}
    version = current | {"VersionId": version_id}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    until = retention("COMPLIANCE")["ObjectLockRetainUntilDate"]
    deny_all = policy(deny("s3:*", "arn:aws:s3:::data/*", Principal="*"))
    requests = [
        (s3.put_object, current),
        (s3.copy_object, bucket | {"Key": "copy", "CopySource": "data/file"}),
        (s3.create_multipart_upload, current),
        (s3.delete_object, current),
        (s3.delete_object, version),
        (s3.put_object_tagging, version | {"Tagging": {"TagSet": tags(a="b")}}),
        (s3.delete_object_tagging, version),
        (s3.put_object_retention, version | {"Retention": {"Mode": "COMPLIANCE", "RetainUntilDate": until}}),
        (s3.put_object_legal_hold, version | {"LegalHold": {"Status": "ON"}}),
        (s3.put_bucket_versioning, bucket | {"VersioningConfiguration": {"Status": "Enabled"}}),
        (s3.put_object_lock_configuration, bucket | {"ObjectLockConfiguration": lock}),
        (s3.put_bucket_lifecycle_configuration, bucket | {"LifecycleConfiguration": {"Rules": [OLD_LOGS]}}),
        (s3.put_bucket_tagging, bucket | {"Tagging": {"TagSet": tags(a="b")}}),
        (s3.put_bucket_policy, bucket | {"Policy": deny_all}),
        (s3.delete_bucket_lifecycle, bucket),
        (s3.delete_bucket, bucket),
    ]
    codes = [(call.__name__, error(call, **parameters)) for call, parameters in requests]
    assert [(name, code) for name, code in codes if code != IN_PROGRESS] == []

    # This call can report a refusal either as a whole or for each key. The caller checks that nothing was deleted.
    error(s3.delete_objects, **bucket, Delete={"Objects": [{"Key": "file"}, {"Key": "file", "VersionId": version_id}]})


def assert_cannot_import(caller, bucket, source):
    before = import_state(caller, bucket), list_versions(caller.s3, bucket)
    for is_open in (True, False):
        assert set_import_state(caller, bucket, source, is_open) in (403, 409)
    for method in ("PUT", "DELETE"):
        assert signed_request(caller, method, f"/{bucket}/forged", headers=IMPORT_HEADERS).status in (400, 403, 409)
    assert (import_state(caller, bucket), list_versions(caller.s3, bucket)) == before


def assert_cannot_complete_with_import_headers(caller, bucket):
    target = {"Bucket": bucket, "Key": "forged"}
    upload_id = caller.s3.create_multipart_upload(**target)["UploadId"]
    etag = caller.s3.upload_part(**target, UploadId=upload_id, PartNumber=1, Body=b"part")["ETag"]
    body = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"

    path = f"/{bucket}/forged?uploadId={upload_id}"
    assert b"<Error>" in signed_request(caller, "POST", path, body.encode(), IMPORT_HEADERS).data
    assert read(caller.s3, bucket, "forged") == "NoSuchKey"
    assert b"<Error>" not in signed_request(caller, "POST", path, body.encode()).data


def test_tenants_cannot_change_an_open_bucket_or_choose_ids_and_dates(server, root, minio, importer):
    version_id = Bucket(minio.root(), "data", lock=True).put("file")
    root.bucket("own", versions=True)
    tenants = [root, create_user(root, "administrator", policy(allow()))]
    importer("run")
    source = import_state(root, "data")["source"]
    imported = list_versions(root.s3, "data")

    for tenant in tenants:
        assert_cannot_change(tenant.s3, version_id)
        assert_cannot_import(tenant, "data", source)
        assert_cannot_import(tenant, "own", source)
        assert read(tenant.s3, "data", "file") == read(minio.root().s3, "data", "file")
    assert list_versions(root.s3, "data") == imported

    mc = Mc(root)
    keys = ("--access-key", "bulkhead-import-0123456789abcdef", "--secret-key", "a-tenant-secret")
    assert "bulkhead-import-" in mc.fails("admin", "user", "svcacct", "add", "s3", root.key["access_key_id"], *keys)
    assert "bulkhead-import-" in mc.fails("admin", "user", "add", "s3", *keys[1::2])

    importer.finish("--yes")
    for tenant in tenants:
        assert_cannot_import(tenant, "data", source)
        tenant.s3.put_object(Bucket="data", Key="file", Body=b"new")
    assert_cannot_complete_with_import_headers(root, "data")
    assert "bulkhead-import-" not in server.run("key", "list", root.id).stdout


def test_source_user_with_the_id_of_an_import_key_is_not_imported(server, root, minio, importer):
    name = "bulkhead-import-0123456789abcdef"
    Bucket(minio.root(), "data").put("file")
    permissions.load_identities(minio, {}, {name: ["readwrite"]})

    report = importer("run", status=None)

    assert report.status != 0 and name in report.subjects("skipped") + report.subjects("error")
    assert not permissions.is_allowed(permissions.client(server, name).list_objects_v2, Bucket="data")


def test_plan_changes_nothing_and_reports_conflicts(server, root, minio, importer):
    for name in ("free", "foreign", "filled"):
        Bucket(minio.root(), name).put("file", 1000)
    permissions.load_identities(minio, {}, {"reader": ["readonly"]})
    server.account("neighbour").bucket("foreign")
    root.bucket("filled")
    own = root.fill("filled", 1, size=10)

    def state():
        keys = [key["access_key_id"] for key in server.json("key", "list", root.id)]
        return bucket_names(root), import_state(root, "filled"), keys, root.client("iam").list_users()["Users"]

    before = state()
    report = importer("plan", status=FAILED)
    assert report.states() == {"filled": "blocked", "foreign": "blocked", "free": "new"}
    assert "filled" in report.subjects("error") and "foreign" in report.subjects("error")

    report = importer("plan", "--bucket", "free")
    assert (report["totals"]["versions"], report["totals"]["bytes"]) == (1, 1000)
    assert report["estimate"].keys() == {"copy_seconds", "pause_seconds"}
    assert any("scan-drives" in finding["message"] for finding in report["findings"])
    assert state() == before

    assert importer("run", status=FAILED).states() == {"filled": "blocked", "foreign": "blocked", "free": "open"}
    assert [version.key for version in list_versions(root.s3, "filled")] == list(own)


def test_plan_does_not_take_a_bucket_without_data_for_an_empty_one(root, minio, importer):
    for name in ("empty", "markers", "zero-bytes"):
        Bucket(minio.root(), name).put("file")
        root.bucket(name)
    root.s3.put_bucket_versioning(Bucket="markers", VersioningConfiguration={"Status": "Enabled"})
    root.s3.delete_object(Bucket="markers", Key="gone")
    root.s3.put_object(Bucket="zero-bytes", Key="nothing")

    assert importer("plan", status=FAILED).states() == {"empty": "new", "markers": "blocked", "zero-bytes": "blocked"}


def test_change_of_only_a_header_that_minio_does_not_list_is_copied(root, minio, importer):
    bucket = Bucket(minio.root(), "data")
    file = {"Bucket": "data", "Key": "file"}
    bucket.put("file", ContentType="text/plain", Expires=datetime(2040, 1, 1, tzinfo=UTC))
    importer("run")
    assert importer("run", "--trust-listings").changes() == 0

    changed = {"ContentType": "text/plain", "Expires": datetime(2041, 1, 1, tzinfo=UTC)}
    bucket.s3.copy_object(**file, CopySource=file, MetadataDirective="REPLACE", **changed)
    assert "data/file" in importer.finish("--yes", status=FAILED).subjects("difference")

    importer("run")
    importer("verify")
    assert root.s3.head_object(**file)["Expires"] == changed["Expires"]


def test_rehearsal_of_a_compliance_bucket_can_be_cancelled(root, minio, importer):
    bucket = Bucket(minio.root(), "records", lock=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 7}}}
    bucket.s3.put_object_lock_configuration(Bucket="records", ObjectLockConfiguration=lock)
    bucket.put("retained")
    bucket.put("held", ObjectLockLegalHoldStatus="ON")
    bucket.delete("held")

    importer("run")
    importer("run", "--locks", status=FAILED)
    importer("cancel", "--bucket", "records", status=FAILED)
    assert len(list_versions(root.s3, "records")) == 3

    importer("cancel", "--bucket", "records", "--yes")
    assert bucket_names(root) == []

    importer.complete()
    importer("cancel", "--bucket", "records", "--yes", status=FAILED)
    assert list_versions(root.s3, "records") == list_versions(bucket.s3, "records")


def test_finish_refuses_until_nothing_differs_and_later_runs_delete_nothing(root, minio, importer):
    bucket = Bucket(minio.root(), "data", lock=True)
    old = bucket.put("file")
    bucket.put("file")
    locked = {"Bucket": "data", "Key": "locked", "VersionId": bucket.put("locked", **retention("COMPLIANCE"))}

    def assert_refused(subject):
        before = list_versions(root.s3, "data")
        report = importer.finish("--yes", "--accept-skipped", status=FAILED)
        assert subject in report.subjects("difference")
        assert import_state(root, "data")["is_open"]
        assert list_versions(root.s3, "data") == before

    importer("run")
    assert_refused("data/locked")
    assert locks(root.s3, **locked) == (None, False)

    importer("run", "--locks", "--yes")
    bucket.put("new")
    assert_refused("data/new")

    tagging = {"Tagging": {"TagSet": tags(a="b")}}
    for subject, change in [
        ("data/file", lambda: bucket.s3.put_object_tagging(Bucket="data", Key="file", VersionId=old, **tagging)),
        ("data/file", lambda: bucket.delete("file", VersionId=old)),
        ("data/locked", lambda: bucket.s3.put_object_legal_hold(**locked, LegalHold={"Status": "ON"})),
        ("data", lambda: bucket.s3.put_bucket_tagging(Bucket="data", **tagging)),
        ("latecomer", lambda: permissions.load_identities(minio, {}, {"latecomer": ["readonly"]})),
    ]:
        importer("run", "--locks", "--yes")
        change()
        assert_refused(subject)

    importer("run", "--locks", "--yes")
    assert importer("run", "--locks", "--yes").changes() == 0
    importer.finish(status=FAILED)
    assert import_state(root, "data")["is_open"]
    importer.finish("--yes")
    assert error(root.s3.delete_object, **locked) == "AccessDenied"

    root.s3.put_object(Bucket="data", Key="after-the-cutover")
    root.s3.put_object(Bucket="data", Key="file")
    user = create_user(root, "after-the-cutover", policy(allow()))
    bucket.put("too-late")
    before = list_versions(root.s3, "data")
    assert importer("run", "--locks", "--yes").states() == {"data": "finished"}
    assert list_versions(user.s3, "data") == before


def create_event_queue(account):
    """Returns a function that receives messages and returns the keys that have been announced so far."""
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName=WEBHOOK_NAME)["QueueUrl"]
    keys = set()

    def receive():
        for message in sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages", []):
            keys.update(record["s3"]["object"]["key"] for record in json.loads(message["Body"]).get("Records", []))
        return keys

    return receive


@one_cell
def test_lifecycle_events_and_default_retention_wait_for_finish(fleet, account, minio):
    # The rule is due in Bulkhead within seconds, but not in MinIO.
    fleet.run("setting", "set", "cell.lifecycle-day-seconds", 1, "--expected-version", 0, "--bake-seconds", 0)
    rules = {"LifecycleConfiguration": {"Rules": [OLD_LOGS | {"Expiration": {"Days": 1}}]}}
    bucket = Bucket(minio.root(), "data", lock=True)
    bucket.put("logs/old", 1000)
    unlocked = {"Bucket": "data", "Key": "unlocked", "VersionId": bucket.put("unlocked")}
    bucket.delete("marker")
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 1}}}
    bucket.s3.put_object_lock_configuration(Bucket="data", ObjectLockConfiguration=lock)
    bucket.s3.put_bucket_lifecycle_configuration(Bucket="data", **rules)
    events = {"QueueArn": f"arn:minio:sqs::{WEBHOOK_NAME}:webhook", "Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]}
    notifications = {"QueueConfigurations": [events]}
    bucket.s3.put_bucket_notification_configuration(Bucket="data", NotificationConfiguration=notifications)

    announced = create_event_queue(account)
    account.bucket("witness")
    account.s3.put_bucket_lifecycle_configuration(Bucket="witness", **rules)
    importer = Importer(account, minio.s3_url, minio.key)
    importer("run", "--locks", "--yes")

    # Each pass visits `data` first, and the second one begins after the object there was due.
    for _ in range(2):
        account.s3.put_object(Bucket="witness", Key="logs/old")
        wait("a lifecycle pass", lambda: read(account.s3, "witness", "logs/old") == "NoSuchKey")
    assert list_versions(account.s3, "data") == list_versions(bucket.s3, "data")

    expirations = importer.finish("--yes", "--accept-no-receiver", WEBHOOK_NAME)["expirations"]["data"][OLD_LOGS["ID"]]
    assert (expirations["current_objects"], expirations["example_keys"]) == (1, ["logs/old"])
    wait("the expiration", lambda: read(account.s3, "data", "logs/old") == "NoSuchKey")

    new = {"Bucket": "data", "Key": "new"}
    account.s3.put_object(**new)
    assert locks(account.s3, **new)[0]["Mode"] == "GOVERNANCE"
    assert locks(account.s3, **unlocked) == (None, False)
    wait("the event", lambda: "new" in announced())
    assert announced() == {"new"}
