"""rclone and s3cmd."""

from functools import partial

import pytest
from support.files import MIB, checksum, checksums, write_file, write_tree
from support.fleet import dev_options, one_cell


@pytest.fixture
def rclone(account):
    env = {
        "RCLONE_CONFIG": "",
        "RCLONE_S3_PROVIDER": "Other",
        "RCLONE_S3_ENV_AUTH": "true",
        "RCLONE_S3_ENDPOINT": account.fleet.s3_url,
    }
    return partial(account.run, "rclone", env=env)


@pytest.mark.shared
@pytest.mark.any_endpoint
@pytest.mark.any_fleet
def test_rclone_syncs_and_checks(rclone, scratch):
    source = write_tree(scratch / "source", 300)
    write_file(source / "large", 12 * MIB)
    bucket = ":s3:rclone-syncs"

    rclone("mkdir", bucket)
    rclone("sync", source, f"{bucket}/tree")
    rclone("check", source, f"{bucket}/tree")
    rclone("check", "--download", source, f"{bucket}/tree")

    rclone("sync", f"{bucket}/tree", scratch / "downloaded")
    assert checksums(scratch / "downloaded") == checksums(source)
    rclone("purge", bucket)


@pytest.mark.shared
@pytest.mark.any_endpoint
@pytest.mark.any_fleet
def test_rclone_reads_and_removes_old_versions(rclone, scratch):
    bucket = ":s3:rclone-versions"
    rclone("mkdir", bucket)
    assert rclone("backend", "versioning", bucket, "Enabled").stdout.strip() == "Enabled"
    for size in (1000, 2000):
        write_file(scratch / "source/file", size)
        rclone("copy", scratch / "source", bucket)

    rclone("copy", "--s3-versions", bucket, scratch / "downloaded")
    assert sorted(file.stat().st_size for file in (scratch / "downloaded").iterdir()) == [1000, 2000]

    rclone("backend", "cleanup-hidden", bucket)
    assert rclone("lsf", "--s3-versions", bucket).stdout == "file\n"
    rclone("purge", bucket)


@one_cell
@dev_options("--tls")
def test_rclone_uploads_parts_with_every_kind_of_encryption(fleet, account, rclone, scratch):
    """rclone compares ETags with MD5s unless the encryption changes them. It sends SSE-C keys only over TLS."""
    source = scratch / "source"
    write_file(source / "small", 1000)
    write_file(source / "in parts", 5 * MIB + 1)
    account.bucket("encrypted")
    allow_sse_c = {"Rules": [{"BlockedEncryptionTypes": {"EncryptionType": ["NONE"]}}]}
    account.s3.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration=allow_sse_c)

    tls = (f"--s3-endpoint=https://{fleet.addresses('router-1')['s3-tls']}", f"--ca-cert={fleet.data}/tls/s3-ca.crt")
    copy = partial(rclone, "copy", *tls, "--retries=1", "--s3-upload-cutoff=5M")
    kinds = {
        "sse-s3": ["--s3-server-side-encryption=AES256"],
        "sse-kms": ["--s3-server-side-encryption=aws:kms"],
        "sse-c": ["--s3-sse-customer-algorithm=AES256", "--s3-sse-customer-key=0123456789abcdefghijklmnopqrstuv"],
    }
    for kind, options in kinds.items():
        copy(*options, source, f":s3:encrypted/{kind}")
        copy(*options, f":s3:encrypted/{kind}", scratch / kind)
        assert checksums(scratch / kind) == checksums(source)


@pytest.mark.shared
@pytest.mark.any_endpoint
@pytest.mark.any_fleet
def test_s3cmd_puts_lists_gets_and_deletes(fleet, account, scratch):
    config = scratch / "s3cfg"
    config.write_text(
        "[default]\n"
        f"access_key = {account.key['access_key_id']}\n"
        f"secret_key = {account.key['secret_access_key']}\n"
        f"host_base = {fleet.s3_address}\n"
        f"host_bucket = {fleet.s3_address}\n"
        "use_https = False\n"
        "bucket_location = us-east-1\n"
    )
    s3cmd = partial(account.run, "s3cmd", "--config", config)
    file = write_file(scratch / "file", 20 * MIB)
    bucket = "s3://s3cmd-bucket"

    s3cmd("mb", bucket)
    s3cmd("put", file, f"{bucket}/file")
    assert f"{bucket}/file" in s3cmd("ls", bucket).stdout

    s3cmd("get", f"{bucket}/file", scratch / "downloaded")
    assert checksum(scratch / "downloaded") == checksum(file)

    s3cmd("del", f"{bucket}/file")
    s3cmd("rb", bucket)
