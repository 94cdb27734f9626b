"""Policies, rules and listings that make a request costly are bounded and charged, and errors stay short."""

from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import pytest
import urllib3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import ClientError
from support.errors import INVALID, error
from support.fleet import moment, one_cell
from support.policies import allow, deny, policy
from support.sessions import credentials, keys_of

LONG_KEY = "a" * 1024


def near_misses(bucket, count, **more):
    """A policy whose patterns almost match LONG_KEY. Each takes about 5,000 steps, and 150,000 are allowed."""
    resources = [f"arn:aws:s3:::{bucket}/*{'a' * 400}?{n}*" for n in range(count)]
    return policy(deny(["s3:GetObject", "s3:DeleteObject"], resources, **more))


def charged_units(account):
    nodes = account.fleet.json("cell", "load", account.cell())["nodes"]
    return sum(entry["units"] for node in nodes for entry in node["load"]["accounts"] if entry["account"] == account.id)


def post_form(account, service, **fields):
    headers = {"content-type": "application/x-www-form-urlencoded"}
    request = AWSRequest("POST", account.fleet.s3_url + "/", headers, urlencode(fields))
    SigV4Auth(credentials(keys_of(account)), service, "us-east-1").add_auth(request)
    return urllib3.request("POST", request.url, body=request.body, headers=dict(request.headers), retries=False)


@one_cell
def test_bucket_policy_is_limited_and_charged_for_each_key(account):
    s3, at = account.s3, {"Bucket": "costly"}
    account.bucket("costly")
    assert error(s3.put_bucket_policy, **at, Policy=near_misses("costly", 44, Principal="*")) == "MalformedPolicy"

    def units_of_deletion():
        before = charged_units(account)
        assert "Errors" not in s3.delete_objects(**at, Delete={"Objects": [{"Key": LONG_KEY}] * 200})
        return charged_units(account) - before

    plain_units = units_of_deletion()
    s3.put_bucket_policy(**at, Policy=near_misses("costly", 27, Principal="*"))
    assert error(s3.get_object, **at, Key=LONG_KEY * 2) == "KeyTooLongError"
    assert units_of_deletion() >= plain_units + 200


@one_cell
def test_policies_of_a_user_are_limited_together(account):
    iam = account.client("iam")
    half = near_misses("any", 21)
    first, second = (iam.create_policy(PolicyName=name, PolicyDocument=half)["Policy"]["Arn"] for name in "ab")
    small = iam.create_policy(PolicyName="small", PolicyDocument=policy(allow("s3:*")))["Policy"]["Arn"]
    iam.create_user(UserName="ann")
    iam.attach_user_policy(UserName="ann", PolicyArn=first)
    for group, arn in {"costly": second, "cheap": small}.items():
        iam.create_group(GroupName=group)
        iam.attach_group_policy(GroupName=group, PolicyArn=arn)
    iam.add_user_to_group(GroupName="cheap", UserName="ann")

    assert error(iam.attach_user_policy, UserName="ann", PolicyArn=second) == INVALID
    assert error(iam.put_user_policy, UserName="ann", PolicyName="own", PolicyDocument=half) == INVALID
    assert error(iam.add_user_to_group, GroupName="costly", UserName="ann") == INVALID
    assert error(iam.attach_group_policy, GroupName="cheap", PolicyArn=second) == INVALID
    assert error(iam.create_policy_version, PolicyArn=small, PolicyDocument=half, SetAsDefault=True) == INVALID

    iam.update_user(UserName="ann", NewUserName="anna")
    iam.update_group(GroupName="cheap", NewGroupName="cheaper")
    iam.detach_user_policy(UserName="anna", PolicyArn=first)
    iam.add_user_to_group(GroupName="costly", UserName="anna")


@one_cell
def test_long_rules_and_policies_are_charged_when_changed_and_tested(account):
    s3, at = account.s3, {"Bucket": "watched"}
    account.bucket("watched")
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="watched")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]

    def units(call, **arguments):
        before = charged_units(account)
        call(**arguments)
        return charged_units(account) - before

    def rule(number):
        key_filter = {"FilterRules": [{"Name": "prefix", "Value": f"{number}/{'a' * 900}"}]}
        return {"QueueArn": arn, "Events": ["s3:ObjectRemoved:*"], "Filter": {"Key": key_filter}}

    document = policy(allow("sqs:SendMessage", [arn] * 200, Principal={"Service": "s3.amazonaws.com"}))
    assert units(sqs.set_queue_attributes, QueueUrl=url, Attributes={"Policy": document}) >= 1_000

    deletion = {"Delete": {"Objects": [{"Key": "k"}] * 200}}
    plain_units = units(s3.delete_objects, **at, **deletion)
    rules = {"QueueConfigurations": [rule(number) for number in range(30)]}
    assert units(s3.put_bucket_notification_configuration, **at, NotificationConfiguration=rules) >= 1_000
    assert units(s3.delete_objects, **at, **deletion) >= plain_units + 100


@pytest.mark.release
@one_cell
def test_listing_of_the_past_skips_newer_keys_in_stages(account):
    s3 = account.s3
    account.bucket("grown")
    for key in ("a", "m/old", "z"):
        s3.put_object(Bucket="grown", Key=key, Body=b"")
    past = f"grown-{moment().lower().replace('-', '').replace(':', '')}-s3alias"
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: s3.put_object(Bucket="grown", Key=f"m/{n}", Body=b""), range(2_001)))

    def listing(**more):
        page = s3.list_objects_v2(Bucket=past, **more)
        prefixes = [entry["Prefix"] for entry in page.get("CommonPrefixes", [])]
        return [entry["Key"] for entry in page["Contents"]] + prefixes, page["IsTruncated"]

    assert listing() == (["a", "m/old", "z"], False)
    assert listing(Delimiter="/") == (["a", "z", "m/"], False)
    before = charged_units(account)
    assert listing(MaxKeys=2) == (["a", "m/old"], True)
    assert charged_units(account) >= before + 100


@one_cell
def test_errors_do_not_repeat_long_input(account):
    long_name = "x" * 1_000_000
    queue = account.client("sqs").create_queue(QueueName="short-errors")["QueueUrl"]
    topic = account.client("sns").create_topic(Name="short-errors")["TopicArn"]
    for service, fields in [
        ("sqs", {"Action": long_name}),
        ("sns", {"Action": long_name}),
        ("iam", {"Action": long_name[:60_000]}),
        ("sqs", {"Action": "GetQueueAttributes", "QueueUrl": queue, "AttributeName.1": long_name}),
        ("sns", {"Action": "SetTopicAttributes", "TopicArn": topic, "AttributeName": long_name, "AttributeValue": "1"}),
    ]:
        response = post_form(account, service, **fields)
        assert response.status >= 400 and len(response.data) < 5_000, (service, response.status, len(response.data))

    attributes = {long_name[:100_000]: {"DataType": "String", "StringValue": "1"}}
    entries = [{"Id": "a", "Message": "b", "MessageAttributes": attributes}]
    [failed] = account.client("sns").publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)["Failed"]
    assert len(failed["Message"]) < 5_000

    account.bucket("short-errors")
    with pytest.raises(ClientError) as failure:
        account.s3.put_bucket_tagging(Bucket="short-errors", Tagging={"TagSet": [{"Key": long_name, "Value": ""}]})
    assert len(failure.value.response["Error"]["Message"]) < 5_000


@one_cell
def test_iam_refuses_a_policy_that_is_not_utf8(account):
    account.client("iam").create_user(UserName="zoe")
    document = policy(deny("s3:GetObject", "arn:aws:s3:::docs/KEY/*")).replace("KEY", "privé")
    fields = {"Action": "PutUserPolicy", "UserName": "zoe", "PolicyName": "own"}
    assert post_form(account, "iam", **fields, PolicyDocument=document.encode("latin-1")).status == 400
    assert post_form(account, "iam", **fields, PolicyDocument=document).status == 200
