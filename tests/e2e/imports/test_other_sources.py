"""Imports from Garage and from another Bulkhead."""

from imports.answers import (
    assert_same_bucket,
    assert_same_object,
    bucket_settings,
    list_objects,
)
from imports.command import FAILED, Importer
from imports.contents import (
    OLD_LOGS,
    fill_locked,
    fill_plain,
    fill_suspended,
    fill_versioned,
)
from imports.sources import Garage
from support.policies import tags
from support.standalone import Server

CORS_RULES = [{"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.org"]}]


def test_import_from_garage(root):
    with Garage() as garage:
        bucket = fill_plain(garage.root())
        source = bucket.s3
        source.put_bucket_cors(Bucket="plain", CORSConfiguration={"CORSRules": CORS_RULES})
        source.put_bucket_lifecycle_configuration(Bucket="plain", LifecycleConfiguration={"Rules": [OLD_LOGS]})
        importer = Importer(root, garage.s3_url, garage.key, "--source-region", garage.region)
        importer("plan")
        importer("run")

        bucket.put("chunked", 200_000)
        bucket.delete("with space")
        importer.complete()

        objects = list_objects(source, "plain")
        assert list_objects(root.s3, "plain") == objects
        for key, *_ in objects:
            assert_same_object(source, root.s3, Bucket="plain", Key=key, has_tags=False)

    assert root.s3.get_bucket_cors(Bucket="plain")["CORSRules"] == CORS_RULES
    assert bucket_settings(root.s3, "plain")["lifecycle"] == [OLD_LOGS]


def test_import_from_another_bulkhead(server, root):
    other = Server(server.programs)
    server.others.append(other)
    other.start()
    source = other.account("source")
    buckets = [fill(source) for fill in (fill_plain, fill_versioned, fill_suspended, fill_locked)]
    source.s3.put_bucket_lifecycle_configuration(Bucket="versioned", LifecycleConfiguration={"Rules": [OLD_LOGS]})
    importer = Importer(root, other.s3_url, source.key)
    importer("run")

    # After a change of DNS, the source's address leads to the destination.
    Importer(root, server.s3_url, root.key, "--source-name", other.s3_url)("finish", "--yes", status=FAILED)

    source.s3.put_object_tagging(Bucket="versioned", Key="only-null", Tagging={"TagSet": tags(added="later")})
    source.s3.delete_object(Bucket="versioned", Key="null-in-the-middle", VersionId="null")
    importer.complete()

    for bucket in buckets:
        assert bucket_settings(root.s3, bucket.name) == bucket_settings(source.s3, bucket.name)
        assert_same_bucket(source.s3, root.s3, bucket.name, has_locks=bucket.name == "locked")
