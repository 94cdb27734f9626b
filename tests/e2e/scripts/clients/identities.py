"""Every action of IAM and STS that Bulkhead has, called by a user who may do everything. Each answer is compared with botocore's model of the service."""

import json
import xml.etree.ElementTree as ElementTree
from urllib.error import HTTPError
from urllib.request import urlopen

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

PLAIN = Config(retries={"max_attempts": 1}, parameter_validation=False)
called = set()


def document(effect, action, **more):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": action, **more}]})


def check(found, shape, place):
    """Whether an element has what its shape has, and all that must be there."""
    children = {child.tag.split("}")[1] for child in found}
    if shape.type_name == "structure":
        known = {member.serialization.get("name", name): member for name, member in shape.members.items()}
        required = {shape.members[name].serialization.get("name", name) for name in shape.required_members}
        assert children <= known.keys(), f"{place} has {children - known.keys()}, which clients do not know"
        assert required <= children, f"{place} lacks {required - children}"
        for child in found:
            name = child.tag.split("}")[1]
            check(child, known[name], f"{place}.{name}")
    elif shape.type_name == "list":
        assert children <= {"member"}, f"{place} is a list of {children}"
        for child in found:
            check(child, shape.member, place)


def watch(client):
    """Compares all answers that the client gets."""

    def answered(response_dict, event_name, **_):
        name = event_name.rsplit(".", 1)[1]
        if response_dict is None or response_dict["status_code"] != 200:
            return
        called.add(name)
        root = ElementTree.fromstring(response_dict["body"])
        assert root.tag.endswith(f"}}{name}Response"), root.tag
        shape = client.meta.service_model.operation_model(name).output_shape
        result = [child for child in root if child.tag.endswith("Result")]
        assert len(result) == (shape is not None), f"{name} has {len(result)} results"
        if shape is not None:
            assert result[0].tag.endswith("}" + shape.serialization["resultWrapper"]), result[0].tag
            check(result[0], shape, name)

    client.meta.events.register("response-received", answered)
    return client


def refusal(call, **parameters):
    try:
        call(**parameters)
        return None
    except ClientError as error:
        return error.response["Error"]


root = boto3.client("iam", config=PLAIN)
# The root user names no user, so none of these calls changes anything.
served = set()
for client in (root, boto3.client("sts", config=PLAIN)):
    for name in client.meta.service_model.operation_names:
        method = next(method for method, of in client.meta.method_to_api_mapping.items() if of == name)
        error = refusal(getattr(client, method))
        if error is None or error["Code"] != "InvalidAction":
            served.add(name)
        else:
            assert name in error["Message"], error

# Whoever sees the key sees the policy, which is older.
ADMIN = {"UserName": "answers-admin"}
root.create_user(**ADMIN, Tags=[])
root.put_user_policy(**ADMIN, PolicyName="all", PolicyDocument=document("Allow", "*", Resource="*"))
key = root.create_access_key(**ADMIN)["AccessKey"]
own = {"aws_access_key_id": key["AccessKeyId"], "aws_secret_access_key": key["SecretAccessKey"]}
iam, sts = watch(boto3.client("iam", config=PLAIN, **own)), watch(boto3.client("sts", config=PLAIN, **own))

account = sts.get_caller_identity()["Account"]
reads = document("Allow", "s3:GetObject", Resource="arn:aws:s3:::answers/*")
trust = document("Allow", "sts:AssumeRole", Principal={"AWS": account})
tags = [{"Key": "team", "Value": "storage"}]

user, group, role = {"UserName": "answers-user"}, {"GroupName": "answers-group"}, {"RoleName": "answers-role"}
iam.create_user(**user, Path="/a/", Tags=tags)
iam.create_group(**group)
iam.create_role(**role, AssumeRolePolicyDocument=trust, Description="old", Tags=tags)
policy = {"PolicyArn": iam.create_policy(PolicyName="answers", PolicyDocument=reads, Description="d", Tags=tags)["Policy"]["Arn"]}
provided = {"PolicyArn": "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"}

iam.add_user_to_group(**user, **group)
iam.get_user(**user)
iam.get_group(**group)
iam.get_role(**role)
iam.list_groups_for_user(**user)
for listing in (iam.list_users, iam.list_groups, iam.list_roles, iam.list_policies):
    listing()
own_key = {**user, "AccessKeyId": iam.create_access_key(**user)["AccessKey"]["AccessKeyId"]}
iam.list_access_keys(**user)
iam.get_access_key_last_used(AccessKeyId=own_key["AccessKeyId"])
iam.update_access_key(**own_key, Status="Inactive")
iam.delete_access_key(**own_key)

for kind, holder in (("user", user), ("group", group), ("role", role)):
    act = lambda name: getattr(iam, name.format(kind))
    named = {**holder, "PolicyName": "own"}
    act("put_{}_policy")(**named, PolicyDocument=reads)
    act("get_{}_policy")(**named)
    act("list_{}_policies")(**holder)
    act("delete_{}_policy")(**named)
    for attached in (policy, provided):
        act("attach_{}_policy")(**holder, **attached)
    found = act("list_attached_{}_policies")(**holder)["AttachedPolicies"]
    assert {one["PolicyArn"] for one in found} == {policy["PolicyArn"], provided["PolicyArn"]}, found
iam.list_entities_for_policy(**policy)
for kind, holder in (("user", user), ("group", group), ("role", role)):
    for attached in (policy, provided):
        getattr(iam, f"detach_{kind}_policy")(**holder, **attached)

iam.update_role(**role, MaxSessionDuration=7200)
assert iam.update_role_description(**role, Description="new")["Role"]["Description"] == "new"
iam.update_role(**role, Description="")
assert "Description" not in iam.get_role(**role)["Role"]
iam.update_assume_role_policy(**role, PolicyDocument=trust)
iam.list_instance_profiles_for_role(**role)
for name, holder in (("user", user), ("role", role), ("policy", policy)):
    getattr(iam, f"tag_{name}")(**holder, Tags=tags)
    assert getattr(iam, f"list_{name}_tags")(**holder)["Tags"] == tags
    getattr(iam, f"untag_{name}")(**holder, TagKeys=["team"])

iam.create_policy_version(**policy, PolicyDocument=reads)
iam.list_policy_versions(**policy)
iam.get_policy_version(**policy, VersionId="v2")
iam.set_default_policy_version(**policy, VersionId="v2")
iam.delete_policy_version(**policy, VersionId="v1")
iam.get_policy(**policy)
print("users, groups, roles and policies are as clients know them")

for nothing in ("mfa_devices", "ssh_public_keys", "signing_certificates", "service_specific_credentials"):
    getattr(iam, f"list_{nothing}")(**user)
iam.list_virtual_mfa_devices(AssignmentStatus="Any")
for absent in (iam.get_login_profile, iam.delete_login_profile):
    assert refusal(absent, **user)["Code"] == "NoSuchEntity"
    called.add("GetLoginProfile" if absent == iam.get_login_profile else "DeleteLoginProfile")

sts.get_session_token()
if "GetFederationToken" in served:
    sts.get_federation_token(Name="answers")
temporary = sts.assume_role(RoleArn=iam.get_role(**role)["Role"]["Arn"], RoleSessionName="answers")["Credentials"]
session = {
    "aws_access_key_id": temporary["AccessKeyId"],
    "aws_secret_access_key": temporary["SecretAccessKey"],
    "aws_session_token": temporary["SessionToken"],
}
for keys, arn in ((own, ":user/answers-admin</Arn>"), (session, ":assumed-role/answers-role/answers</Arn>")):
    for method in ({}, {"HttpMethod": "GET"}):
        url = boto3.client("sts", **keys).generate_presigned_url("get_caller_identity", ExpiresIn=60, **method)
        with urlopen(url) as answer:
            assert arn in answer.read().decode()
print("a signed URL proves who one is")

iam.remove_user_from_group(**user, **group)
iam.update_user(**user, NewUserName="answers-renamed")
iam.delete_user(UserName="answers-renamed")
iam.update_group(**group, NewGroupName="answers-" + "n" * 120)
iam.delete_group(GroupName="answers-" + "n" * 120)
iam.delete_role(**role)
iam.delete_policy(**policy)

unknown = {"aws_access_key_id": "AKIAAAAAAAAAAAAAAAAA", "aws_secret_access_key": "x"}
for service, call in (("iam", "list_users"), ("sts", "get_caller_identity")):
    error = refusal(getattr(boto3.client(service, config=PLAIN, **unknown), call))
    assert error["Code"] == "InvalidClientTokenId", error
try:
    urlopen(root.meta.endpoint_url + "/", b"Action=AssumeRoleWithSAML&RoleArn=x")
    raise AssertionError("an action that is not built is accepted")
except HTTPError as error:
    assert "The action AssumeRoleWithSAML is not implemented." in error.read().decode()

# The others need an identity provider, which is not here.
served = {name for name in served if "OpenIDConnect" not in name and name != "AssumeRoleWithWebIdentity"}
assert served == called, f"served but not compared: {served - called}; refused: {called - served}"
print(f"{len(served)} actions are compared, all others are refused by name")
