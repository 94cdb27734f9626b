"""Transfers that need several GiB. They have a fleet of their own, so that the space is freed afterwards."""

import pytest
from support.files import checksum, write_file

pytestmark = [pytest.mark.release, pytest.mark.any_endpoint, pytest.mark.any_fleet]


def test_aws_cli_copies_one_gibibyte(account, scratch):
    file = write_file(scratch / "file", 1 << 30)
    expected = checksum(file)
    account.bucket("large")

    account.run("aws", "s3", "cp", "--quiet", file, "s3://large/file")
    file.unlink()
    account.run("aws", "s3", "cp", "--quiet", "s3://large/file", file)

    assert checksum(file) == expected
