"""Versions, tags, object lock and lifecycle rules."""

import pytest
from support.tools import script

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint, pytest.mark.any_fleet]


def test_boto3_reads_and_deletes_versions(account):
    account.run(*script("clients/versions"), "versions")


def test_boto3_deletes_lists_of_versions(account):
    account.run(*script("clients/versions"), "deletions")


def test_boto3_tags_buckets_and_objects(account):
    account.run(*script("clients/versions"), "tags")


def test_boto3_locks_objects(account):
    account.run(*script("clients/versions"), "locks")


def test_boto3_sets_lifecycle_rules(account):
    account.run(*script("clients/versions"), "rules")
