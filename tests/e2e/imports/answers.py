"""Compares what two services answer to the same reads, without the help of `bulkhead import verify`."""

import hashlib
from datetime import datetime, timedelta
from typing import NamedTuple
from urllib.parse import unquote_plus
from xml.etree import ElementTree

from botocore.exceptions import ClientError
from imports.contents import GAPS_KEY
from support.fleet import code

FIELDS = [
    *("ContentLength", "ContentRange", "ETag", "LastModified", "Metadata", "PartsCount"),
    *("CacheControl", "ContentDisposition", "ContentEncoding", "ContentLanguage", "Expires"),
    *("ObjectLockMode", "ObjectLockRetainUntilDate"),
]


class Version(NamedTuple):
    key: str
    id: str
    is_marker: bool
    is_latest: bool
    date: datetime
    etag: str | None
    size: int | None


def parse_version(element):
    def text(name):
        return element.findtext(f"{{*}}{name}")

    is_marker = element.tag.endswith("DeleteMarker")
    return Version(
        key=unquote_plus(text("Key")),
        id=text("VersionId"),
        is_marker=is_marker,
        is_latest=text("IsLatest") == "true",
        # Like S3, Bulkhead lists whole seconds.
        date=datetime.fromisoformat(text("LastModified")).replace(microsecond=0),
        etag=None if is_marker else text("ETag"),
        size=None if is_marker else int(text("Size")),
    )


def list_versions(s3, bucket, page_size=1000):
    """Reads the XML, because boto3 separates versions from delete markers and so loses their order."""
    versions = []

    def collect(http_response, **_):
        if http_response.status_code == 200:
            page = ElementTree.fromstring(http_response.content)
            versions.extend(parse_version(element) for element in page if element.find("{*}IsLatest") is not None)

    s3.meta.events.register("after-call.s3.ListObjectVersions", collect)
    try:
        list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket, MaxKeys=page_size))
    finally:
        s3.meta.events.unregister("after-call.s3.ListObjectVersions", collect)
    return versions


def list_objects(s3, bucket):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    entries = (entry for page in pages for entry in page.get("Contents", []))
    return [(one["Key"], one["ETag"], one["Size"], one["LastModified"].replace(microsecond=0)) for one in entries]


def round_up(value):
    """Bulkhead keeps the end of a retention in whole seconds. It must not be earlier than in the source."""
    if isinstance(value, datetime) and value.microsecond:
        return value.replace(microsecond=0) + timedelta(seconds=1)
    return value


def read_answer(call, **parameters):
    """The parts of the response to GET or HEAD that an application can depend on."""
    try:
        response = call(**parameters)
    except ClientError as failure:
        return {"status": failure.response["ResponseMetadata"]["HTTPStatusCode"], "code": code(failure)}

    answer = {name: round_up(response.get(name)) for name in FIELDS}
    answer["VersionId"] = response.get("VersionId", "null")
    answer["is held"] = response.get("ObjectLockLegalHoldStatus") == "ON"
    # Garage omits the header if the upload had none.
    answer["ContentType"] = response.get("ContentType", "binary/octet-stream")
    if "Body" in response:
        answer["digest"] = hashlib.sha256(response["Body"].read()).hexdigest()
    return answer


def locks(s3, **version):
    """Returns the retention or None, and whether the version has a legal hold."""

    def setting(call, name):
        try:
            return call(**version)[name]
        except ClientError as failure:
            if code(failure) != "NoSuchObjectLockConfiguration":
                raise
            return {}

    retention = setting(s3.get_object_retention, "Retention")
    is_held = setting(s3.get_object_legal_hold, "LegalHold").get("Status") == "ON"
    return {name: round_up(value) for name, value in retention.items()} or None, is_held


def tag_set(response):
    return {tag["Key"]: tag["Value"] for tag in response["TagSet"]}


def object_answers(s3, has_tags=True, has_locks=False, **target):
    """Reads an object or a version in every way."""
    answers = {"GET": read_answer(s3.get_object, **target), "HEAD": read_answer(s3.head_object, **target)}
    if "status" in answers["GET"]:
        return answers

    _, _, part_count = answers["GET"]["ETag"].strip('"').partition("-")
    # MinIO's own answers for part numbers are wrong if the numbers of the upload had gaps.
    if part_count and target["Key"] != GAPS_KEY:
        for number in range(1, int(part_count) + 1):
            answers[f"part {number}"] = read_answer(s3.get_object, **target, PartNumber=number)
    if has_tags:
        answers["tags"] = tag_set(s3.get_object_tagging(**target))
    if has_locks:
        answers["locks"] = locks(s3, **target)
    return answers


def assert_same_object(source, destination, **options):
    expected = object_answers(source, **options)
    found = object_answers(destination, **options)
    for request, answer in expected.items():
        assert found.get(request) == answer, f"{request} of {options}"


def assert_same_bucket(source, destination, bucket, hidden=None, has_locks=False):
    """`hidden` has the version ids of the keys that the source does not list, newest first."""
    hidden = hidden or {}
    expected = list_versions(source, bucket)
    # Small pages make imported ids the markers of a listing.
    found = list_versions(destination, bucket, page_size=7)
    assert [version for version in found if version.key not in hidden] == expected
    assert {key: [version.id for version in found if version.key == key] for key in hidden} == hidden
    assert [entry for entry in list_objects(destination, bucket) if entry[0] not in hidden] == list_objects(source, bucket)

    for version in found:
        target = {"Bucket": bucket, "Key": version.key, "has_locks": has_locks}
        assert_same_object(source, destination, **target, VersionId=version.id)
        if version.is_latest:
            assert_same_object(source, destination, **target)


def bucket_settings(s3, bucket):
    def setting(call, extract):
        try:
            return extract(call(Bucket=bucket))
        except ClientError as failure:
            if failure.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
                raise
            return None

    return {
        "versioning": setting(s3.get_bucket_versioning, lambda response: response.get("Status")),
        "lock": setting(s3.get_object_lock_configuration, lambda response: response["ObjectLockConfiguration"]),
        "tags": setting(s3.get_bucket_tagging, tag_set),
        "lifecycle": setting(s3.get_bucket_lifecycle_configuration, lambda response: response["Rules"]),
    }
