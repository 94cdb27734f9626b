"""Conditional deletes, storage classes, and bucket settings of which only the default is supported."""

import contextlib
import datetime
import json
import os
import subprocess

import pytest
import urllib3
from support.errors import error
from support.fleet import moment, one_cell, read, reserve_ports, wait
from support.sessions import connect
from support.tools import CLIENTS, require, run_tool

pytestmark = pytest.mark.any_endpoint

CLASSES = [
    "STANDARD",
    "REDUCED_REDUNDANCY",
    "STANDARD_IA",
    "ONEZONE_IA",
    "INTELLIGENT_TIERING",
    "GLACIER_IR",
    "GLACIER",
    "DEEP_ARCHIVE",
]
MINIO = CLIENTS / "bin/minio"
# Debian 12's rclone is too old to copy storage classes.
RCLONE = CLIENTS / "rclone/bin/rclone"


def assert_classes(s3, bucket, expected):
    """Checks every call that shows the class of a current object."""
    versions = [one for one in s3.list_object_versions(Bucket=bucket)["Versions"] if one["IsLatest"]]
    for listed in (s3.list_objects(Bucket=bucket)["Contents"], s3.list_objects_v2(Bucket=bucket)["Contents"], versions):
        assert {one["Key"]: one["StorageClass"] for one in listed} == expected, listed
    for key, name in expected.items():
        at = {"Bucket": bucket, "Key": key}
        assert s3.get_object_attributes(**at, ObjectAttributes=["StorageClass"])["StorageClass"] == name
        for response in (s3.head_object(**at), s3.get_object(**at)):
            assert response.get("StorageClass") == (None if name == "STANDARD" else name), response


@pytest.mark.shared
@pytest.mark.any_fleet
def test_a_conditional_delete_requires_a_matching_object(account):
    s3 = account.s3
    for bucket, versions in (("if-match", False), ("if-match-versions", True)):
        account.bucket(bucket, versions=versions)
        etag = s3.put_object(Bucket=bucket, Key="gone", Body=b"x")["ETag"]
        assert error(s3.delete_object, Bucket=bucket, Key="gone", IfMatch='"0"') == "PreconditionFailed"
        s3.delete_object(Bucket=bucket, Key="gone", IfMatch=etag)
        for key in ("gone", "never"):
            for condition in ("*", etag):
                assert error(s3.delete_object, Bucket=bucket, Key=key, IfMatch=condition) == "NoSuchKey"
            s3.delete_object(Bucket=bucket, Key=key, IfMatchSize=1)
        s3.put_object(Bucket=bucket, Key="there", Body=b"x")
        batch = s3.delete_objects(
            Bucket=bucket, Delete={"Objects": [{"Key": key, "ETag": etag} for key in ("gone", "there", "never")]}
        )
        assert {one["Key"]: one["Code"] for one in batch["Errors"]} == {"gone": "NoSuchKey", "never": "NoSuchKey"}
        assert [one["Key"] for one in batch["Deleted"]] == ["there"]
        markers = s3.list_object_versions(Bucket=bucket).get("DeleteMarkers", [])
        assert [one["Key"] for one in markers] == (["gone", "there"] if versions else [])


@pytest.mark.shared
@pytest.mark.any_fleet
def test_payment_and_acceleration_accept_only_their_defaults(account):
    s3, stranger = account.s3, account.fleet.account("defaults-stranger").s3
    account.bucket("defaults")
    assert "Status" not in s3.get_bucket_accelerate_configuration(Bucket="defaults")
    for setting, document, field, default, other in (
        ("request_payment", "RequestPaymentConfiguration", "Payer", "BucketOwner", "Requester"),
        ("accelerate_configuration", "AccelerateConfiguration", "Status", "Suspended", "Enabled"),
    ):
        for client, bucket, value, expected in (
            (s3, "defaults", default, None),
            (s3, "defaults", other, "NotImplemented"),
            (s3, "defaults", "Unknown", "MalformedXML"),
            (s3, "missing", default, "NoSuchBucket"),
            (stranger, "defaults", default, "AccessDenied"),
        ):
            found = error(getattr(client, f"put_bucket_{setting}"), Bucket=bucket, **{document: {field: value}})
            assert found == expected, (bucket, value, found)
        assert getattr(s3, f"get_bucket_{setting}")(Bucket="defaults")[field] == default


@pytest.mark.shared
@pytest.mark.any_fleet
def test_every_kind_of_write_sets_a_storage_class(account):
    s3, at, expected = account.s3, {"Bucket": "classes"}, {name: name for name in CLASSES}
    account.bucket("classes", versions=True)
    # The class does not count towards the limits of 64 entries and 2 KiB.
    metadata = {f"{n:02}": "x" * 30 for n in range(64)}
    for name in CLASSES:
        s3.put_object(**at, Key=name, Body=b"x", StorageClass=name, Metadata=metadata)
    assert s3.head_object(**at, Key="GLACIER")["Metadata"] == metadata
    for name in ("COLD", "glacier", "EXPRESS_ONEZONE"):
        assert error(s3.put_object, **at, Key="bad", StorageClass=name) == "InvalidStorageClass"

    s3.copy_object(**at, Key="copy", CopySource="classes/GLACIER")
    s3.copy_object(
        **at, Key="replaced", CopySource="classes/GLACIER", MetadataDirective="REPLACE", StorageClass="ONEZONE_IA"
    )
    s3.copy_object(**at, Key="GLACIER", CopySource="classes/GLACIER", StorageClass="STANDARD_IA")
    assert [one["StorageClass"] for one in s3.list_object_versions(**at, Prefix="GLACIER")["Versions"][:2]] == [
        "STANDARD_IA",
        "GLACIER",
    ]
    field = {"x-amz-storage-class": "GLACIER_IR"}
    form = s3.generate_presigned_post(**at, Key="form", Fields=field, Conditions=[field])
    assert (
        urllib3.PoolManager().request("POST", form["url"], fields=form["fields"] | {"file": ("form", b"x")}).status
        == 204
    )
    assert_classes(
        s3,
        "classes",
        expected | {"copy": "STANDARD", "replaced": "ONEZONE_IA", "GLACIER": "STANDARD_IA", "form": "GLACIER_IR"},
    )


@one_cell
def test_a_transition_changes_only_the_storage_class(account):
    s3, fleet, at = account.s3, account.fleet, {"Bucket": "cooling"}
    account.bucket("cooling", versions=True)
    account.fill("cooling", 1)
    bodies = account.fill("cooling", 1) | account.fill("cooling", 1, size=10, prefix="small")
    fleet.backup_target()
    fleet.run("backup", "start", account.id)

    def put(*steps, **more):
        rules = [{"ID": "cold", "Status": "Enabled", "Filter": {"Prefix": ""}, "Transitions": list(steps), **more}]
        s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": rules})
        assert s3.get_bucket_lifecycle_configuration(**at)["Rules"] == rules

    def versions(field):
        return [one[field] for one in s3.list_object_versions(**at)["Versions"]]

    step, date = {"Days": 0, "StorageClass": "GLACIER"}, datetime.datetime(2090, 1, 1, tzinfo=datetime.UTC)
    for steps, expected in (
        ([step, step], "InvalidRequest"),
        ([step | {"Days": -1}], "InvalidArgument"),
        ([step | {"Date": date}], "MalformedXML"),
        ([step | {"StorageClass": "WARM-TIER"}], "InvalidStorageClass"),
    ):
        assert error(put, Transitions=steps) == expected, steps
    ids, old = versions("VersionId"), [{"NoncurrentDays": 1, "StorageClass": "STANDARD_IA"}]
    put(step, {"Date": date, "StorageClass": "DEEP_ARCHIVE"}, NoncurrentVersionTransitions=old)
    fleet.run("setting", "set", "cell.lifecycle-day-seconds", 1, "--expected-version", 0, "--bake-seconds", 0)
    wait("the transitions", lambda: versions("StorageClass") == ["GLACIER", "STANDARD_IA", "STANDARD"])
    fleet.run("backup", "restore", account.id, "--bucket", "cooling")
    assert versions("VersionId") == ids, "a transition or the restore has rewritten an object"
    account.assert_holds("cooling", bodies)


@pytest.mark.shared
@pytest.mark.any_fleet
def test_an_archived_object_counts_as_restored(account):
    s3, at = account.s3, {"Bucket": "archived", "Key": "k"}
    account.bucket("archived", versions=True)
    version = s3.put_object(**at, Body=b"x", StorageClass="DEEP_ARCHIVE")["VersionId"]
    s3.put_object(Bucket="archived", Key="standard")
    request = {"Days": 1, "GlacierJobParameters": {"Tier": "Bulk"}}
    for parameters, expected in (
        ({}, None),
        ({"VersionId": version, "RestoreRequest": request}, None),
        ({"Key": "missing"}, "NoSuchKey"),
        ({"Key": "standard"}, "InvalidObjectState"),
        ({"RestoreRequest": {"Days": 0}}, "InvalidArgument"),
        ({"RestoreRequest": {"Type": "SELECT"}}, "NotImplemented"),
    ):
        assert error(s3.restore_object, **at | parameters) == expected, parameters
    assert error(account.fleet.account("archived-stranger").s3.restore_object, **at) == "AccessDenied"
    assert s3.head_object(**at)["Restore"] == 'ongoing-request="false", expiry-date="Fri, 01 Jan 2100 00:00:00 GMT"'
    listed = s3.list_objects_v2(Bucket="archived", OptionalObjectAttributes=["RestoreStatus"])["Contents"]
    assert listed[0]["RestoreStatus"]["IsRestoreInProgress"] is False


@contextlib.contextmanager
def minio(directory):
    """Runs MinIO, and yields a client for it."""
    port, guard = reserve_ports()
    settings = {
        "ROOT_USER": "source",
        "ROOT_PASSWORD": "source-secret",
        "CI_CD": "on",
        "UPDATE": "off",
        "BROWSER": "off",
    }
    env = {f"MINIO_{name}": value for name, value in settings.items()} | {"HOME": directory}
    command = [require(MINIO), "server", "--quiet", "--address", f"127.0.0.1:{port}", f"{directory}/minio"]
    with guard, subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL) as server:
        try:
            s3 = connect(f"http://127.0.0.1:{port}", {"AccessKeyId": "source", "SecretAccessKey": "source-secret"})
            wait("MinIO", s3.list_buckets)
            yield s3
        finally:
            server.kill()


@pytest.mark.shared
@pytest.mark.any_fleet
def test_rclone_copies_storage_classes_from_minio(account):
    directory = account.fleet.dir
    classes = {"usual": "STANDARD", "small": "REDUCED_REDUNDANCY", "parts": "REDUCED_REDUNDANCY"}
    bodies = {key: os.urandom(200_000 if key == "parts" else 10) for key in classes}
    account.bucket("from-minio")
    with minio(directory) as source:
        source.create_bucket(Bucket="photos")
        for key, name in classes.items():
            source.put_object(Bucket="photos", Key=key, Body=bodies[key], StorageClass=name)
        env = {}
        for remote, *values in (
            ("MINIO", "s3", "Minio", source.meta.endpoint_url, "source", "source-secret"),
            (
                "BULKHEAD",
                "s3",
                "Other",
                account.s3.meta.endpoint_url,
                account.key["access_key_id"],
                account.key["secret_access_key"],
            ),
        ):
            names = ("TYPE", "PROVIDER", "ENDPOINT", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY")
            env |= {f"RCLONE_CONFIG_{remote}_{name}": value for name, value in zip(names, values, strict=True)}
        command = [
            RCLONE,
            "sync",
            "minio:photos",
            "bulkhead:from-minio",
            "--metadata",
            "--s3-upload-cutoff=100k",
            "--retries=1",
            "--quiet",
        ]
        run_tool(*command, home=directory, env=env)
    account.assert_holds("from-minio", bodies)
    assert_classes(account.s3, "from-minio", classes)


def replicas_and_copies(account, expected):
    """Writes objects to the bucket `files`, and checks their replicas and their copies in another cell."""
    s3, overrides = account.s3, {"same": None, "standard": "STANDARD", "archive": "DEEP_ARCHIVE"}
    for bucket in overrides:
        account.bucket(bucket, versions=True)
    role = account.replicate("files", "same")
    rule = s3.get_bucket_replication(Bucket="files")["ReplicationConfiguration"]["Rules"][0]
    rules = [
        rule
        | {
            "ID": bucket,
            "Priority": n,
            "Destination": {"Bucket": f"arn:aws:s3:::{bucket}"} | ({"StorageClass": name} if name else {}),
        }
        for n, (bucket, name) in enumerate(overrides.items())
    ]
    s3.put_bucket_replication(Bucket="files", ReplicationConfiguration={"Role": role, "Rules": rules})
    assert s3.get_bucket_replication(Bucket="files")["ReplicationConfiguration"]["Rules"] == rules
    for key, name in expected.items():
        s3.put_object(Bucket="files", Key=key, Body=os.urandom(50_000 if key == "large" else 10), StorageClass=name)
    wait(
        "the replicas",
        lambda: all(s3.head_object(Bucket="files", Key=key)["ReplicationStatus"] == "COMPLETED" for key in expected),
    )
    for bucket, override in overrides.items():
        assert_classes(s3, bucket, {key: override or name for key, name in expected.items()})

    other = account.fleet.account("other")
    if other.cell() == account.cell():
        account.fleet.run("account", "move", other.id, "--to", other.other_cell())
    allow = {
        "Effect": "Allow",
        "Principal": {"AWS": other.id},
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::files/*",
    }
    s3.put_bucket_policy(Bucket="files", Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    other.bucket("copies")
    other.s3.copy_object(Bucket="copies", Key="default", CopySource="files/small")
    other.s3.copy_object(Bucket="copies", Key="named", CopySource="files/small", StorageClass="ONEZONE_IA")
    assert_classes(other.s3, "copies", {"default": "STANDARD", "named": "ONEZONE_IA"})


def test_a_storage_class_stays_with_its_object(fleet):
    account = fleet.account("tenant")
    s3, expected = account.s3, {"small": "GLACIER", "large": "STANDARD_IA"}
    account.bucket("files", versions=True)
    s3.put_bucket_accelerate_configuration(Bucket="files", AccelerateConfiguration={"Status": "Suspended"})
    replicas_and_copies(account, expected)

    upload = {"Bucket": "files", "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, StorageClass="ONEZONE_IA")["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]
    fleet.run("account", "move", account.id, "--to", account.other_cell())
    assert s3.list_parts(**upload)["StorageClass"] == "ONEZONE_IA"
    assert s3.list_multipart_uploads(Bucket="files")["Uploads"][0]["StorageClass"] == "ONEZONE_IA"
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    expected["parts"] = "ONEZONE_IA"
    assert_classes(s3, "files", expected)

    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    for command in (
        ("account", "rewind", account.id, "--at", moment(), "--yes"),
        ("backup", "restore", account.id, "--bucket", "files"),
    ):
        for key in expected:
            s3.copy_object(Bucket="files", Key=key, CopySource=f"files/{key}", StorageClass="STANDARD")
        fleet.run(*command)
        assert_classes(s3, "files", expected)

    fleet.standby(account)
    fleet.run("account", "failover", account.id, "--yes")
    assert account.cell() == "c3"
    assert read(s3, "files", "parts") == b"x"
    assert_classes(s3, "files", expected)
    assert s3.get_bucket_accelerate_configuration(Bucket="files")["Status"] == "Suspended"
