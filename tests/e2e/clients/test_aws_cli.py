"""aws-cli. Starting it takes most of a second of CPU time, so the tests use boto3 for their setup."""

import json

import pytest
from support.files import MIB, checksum, checksums, write_file, write_tree
from support.fleet import read
from support.identities import create_user, with_key
from support.policies import allow, policy
from support.tools import require, script

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint, pytest.mark.any_fleet]


def aws(account, *arguments, **options):
    return account.run("aws", *arguments, **options).stdout


def aws_error(account, *arguments):
    process = account.run("aws", *arguments, check=False)
    assert process.returncode != 0
    return process.stderr


def test_aws_cli_copies_small_and_large_objects_up_and_down(account, scratch):
    source = scratch / "source"
    for size in (0, 1 << 10, 16 << 10, (16 << 10) + 1):
        write_file(source / str(size), size)
    large = write_file(source / "large", 20 * MIB)

    aws(account, "s3", "mb", "s3://aws-copies")
    aws(account, "s3", "cp", "--recursive", source, "s3://aws-copies/some dir")
    aws(account, "s3", "cp", "--recursive", "s3://aws-copies/some dir", scratch / "downloaded")
    assert checksums(scratch / "downloaded") == checksums(source)

    aws(account, "s3", "mv", "s3://aws-copies/some dir/large", "s3://aws-copies/moved")
    aws(account, "s3", "cp", "s3://aws-copies/moved", scratch / "moved")
    assert checksum(scratch / "moved") == checksum(large)


# In CI, the guide to clients syncs a directory.
@pytest.mark.release
def test_aws_cli_syncs_lists_and_removes_small_files(account, scratch):
    source = write_tree(scratch / "source", 120)
    account.bucket("aws-syncs")

    def in_pages(*arguments):
        return aws(account, "s3", *arguments, "--page-size", 50)

    in_pages("sync", "--quiet", source, "s3://aws-syncs/tree")
    assert len(in_pages("ls", "--recursive", "s3://aws-syncs/").splitlines()) == 120
    assert in_pages("sync", source, "s3://aws-syncs/tree") == ""

    in_pages("sync", "--quiet", "s3://aws-syncs/tree", scratch / "downloaded")
    assert checksums(scratch / "downloaded") == checksums(source)

    in_pages("rm", "--quiet", "--recursive", "s3://aws-syncs/")
    assert account.s3.list_objects_v2(Bucket="aws-syncs")["KeyCount"] == 0
    aws(account, "s3", "rb", "s3://aws-syncs")


@pytest.mark.release
def test_aws_cli_acts_for_users_with_different_rights(account, scratch):
    account.bucket("aws-users")
    url = "s3://aws-users/file"
    file = scratch / "file"
    file.write_text("content")

    document = policy(allow("s3:*Object", "arn:aws:s3:::aws-users/*"))
    aws(account, "iam", "create-user", "--user-name=writer")
    aws(account, "iam", "put-user-policy", "--user-name=writer", "--policy-name=own", "--policy-document", document)
    key = json.loads(aws(account, "iam", "create-access-key", "--user-name=writer"))["AccessKey"]
    writer = with_key(account, key["AccessKeyId"], key["SecretAccessKey"])
    reader = create_user(account, "reader", policy(allow("s3:GetObject", "arn:aws:s3:::aws-users/*")))
    assert json.loads(aws(account, "iam", "list-users", "--query=Users[].UserName")) == ["reader", "writer"]

    assert "s3:PutObject" in aws_error(reader, "s3", "cp", file, url)
    aws(writer, "s3", "cp", file, url)

    for name, user in {"writer": writer, "reader": reader}.items():
        assert json.loads(aws(user, "sts", "get-caller-identity"))["Arn"].endswith(f":user/{name}")
        assert aws(user, "s3", "cp", url, "-") == "content"
        assert "AccessDenied" in aws_error(user, "s3", "ls", "s3://aws-users")

    assert "AccessDenied" in aws_error(reader, "s3", "rm", url)
    aws(writer, "s3", "rm", url)
    assert read(account.s3, "aws-users", "file") == "NoSuchKey"


def test_curl_fetches_a_url_presigned_by_aws_cli(account, scratch):
    file = write_file(scratch / "file", 3 * MIB)
    account.bucket("aws-presigns")
    account.s3.put_object(Bucket="aws-presigns", Key="a file", Body=file.read_bytes())
    url = aws(account, "s3", "presign", "--expires-in", 600, "s3://aws-presigns/a file").strip()
    curl = ("curl", "--silent", "--show-error", "--output", scratch / "downloaded")

    headers = account.run(*curl, "--fail", "--dump-header", "-", url).stdout
    assert checksum(scratch / "downloaded") == checksum(file)
    # Fluent Bit abandons an upload unless the header has exactly this spelling.
    assert "ETag:" in headers

    assert account.run(*curl, "--write-out", "%{http_code}", url.replace("a%20file", "another")).stdout == "403"


def test_aws_cli_does_not_wait_after_an_empty_object(account, scratch):
    """Unless an empty PUT gets its `100 Continue`, aws-cli 1 waits 60 s before the next body on that connection."""
    source = scratch / "source"
    for index in range(12):
        write_file(source / f"{index:02}", index % 2 * 1000)
    config = scratch / "config"
    config.write_text("[default]\ns3 =\n  max_concurrent_requests = 1\n")
    account.bucket("aws-empty")

    aws(account, "s3", "cp", "--recursive", source, "s3://aws-empty/", env={"AWS_CONFIG_FILE": config}, timeout=50)


@pytest.mark.release
def test_aws_cli_creates_keys_and_copies_with_encryption(account):
    require("aws")
    account.run(*script("clients/encryption"), "aws_cli")
