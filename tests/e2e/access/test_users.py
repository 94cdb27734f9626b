"""The users of an account, managed through IAM and through the operator's commands."""

import json

import pytest
from support.errors import DENIED, error
from support.fleet import read, wait
from support.identities import with_key
from support.tools import script

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint, pytest.mark.any_fleet]

READER_POLICY = {
    "Statement": [
        {"Sid": "Read", "Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::explained/*"},
        {"Effect": "Deny", "Action": "s3:DeleteObject", "Resource": "*"},
    ]
}


def create_reader(fleet, account):
    fleet.run("user", "create", account.id, "reader")
    account.client("iam").put_user_policy(UserName="reader", PolicyName="own", PolicyDocument=json.dumps(READER_POLICY))
    key = fleet.json("user", "key", "create", account.id, "reader")
    return with_key(account, key["access_key_id"], key["secret_access_key"])


def test_boto3_reads_every_answer_of_iam_and_sts(account):
    account.run(*script("clients/identities"))


def test_operator_manages_a_user_and_its_key(fleet, account):
    iam = account.client("iam")
    reader = create_reader(fleet, account)
    key_id = reader.key["access_key_id"]
    assert "user with name reader already exists" in fleet.fails("user", "create", account.id, "reader")

    list_keys = ("user", "key", "list", account.id, "reader")
    listing = fleet.run(*list_keys).stdout
    assert key_id in listing
    assert reader.key["secret_access_key"] not in listing

    account.bucket("key-last-used")
    assert read(reader.s3, "key-last-used", "file") == DENIED
    wait("the key's last use", lambda: fleet.json(*list_keys)[0].get("last_used_at"))
    assert iam.get_access_key_last_used(AccessKeyId=key_id)["AccessKeyLastUsed"]["ServiceName"] == "s3"

    assert "must delete policies first" in fleet.fails("user", "delete", account.id, "reader")
    fleet.run("user", "key", "delete", account.id, "reader", key_id)
    iam.delete_user_policy(UserName="reader", PolicyName="own")
    fleet.run("user", "delete", account.id, "reader")
    assert "has no users" in fleet.run("user", "list", account.id).stdout


def test_access_explain_agrees_with_real_requests(fleet, account):
    account.bucket("explained")
    account.s3.put_object(Bucket="explained", Key="file", Body=b"content")
    reader = create_reader(fleet, account)
    explain = ("access", "explain", "--account", account.id, "--resource", "explained/file", "--action")

    def explanation(action):
        return fleet.run(*explain, action, "--user", "reader").stdout

    assert explanation("s3:GetObject") == "yes: statement Read of policy own of user reader allows it\n"
    assert read(reader.s3, "explained", "file") == b"content"

    assert explanation("s3:PutObject") == "no: no statement allows it; add one to a policy of user reader\n"
    assert error(reader.s3.put_object, Bucket="explained", Key="file", Body=b"other") == DENIED

    assert explanation("s3:DeleteObject") == "no: statement 2 of policy own of user reader denies it\n"
    assert error(reader.s3.delete_object, Bucket="explained", Key="file") == DENIED

    anonymous = fleet.json(*explain, "s3:GetObject", "--anonymous")
    assert anonymous["allowed"] is False
    assert isinstance(anonymous["decided_by"]["no_statement"], dict)

    unknown_key = fleet.fails(*explain, "s3:GetObject", "--with", "aws:SourceVpc=a")
    assert "aws:SourceVpc" in unknown_key
    assert "aws:SourceIp" in unknown_key

    fleet.run("account", "suspend", account.id)
    verdict = fleet.run(*explain, "s3:GetObject").stdout.splitlines()[0]
    assert verdict.startswith("no: account ")
    assert verdict.endswith(f" ({account.id}) is suspended")
