"""Roles are assumed after a failover, before the revocation that forbids it has arrived."""

import pytest
from support.errors import OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import allow_identity_providers, create_user
from support.policies import allow, policy
from support.sessions import assume, client, issuer, role, tenant
from support.unsent import bring_back_first_cell, fail_over_unnoticed

pytestmark = [pytest.mark.release, one_cell]
BODY = b"secret"


def test_role_sessions_end_if_a_late_revocation_would_have_prevented_them(fleet):
    account = tenant(fleet, "data")
    account.s3.put_object(Bucket="data", Key="k", Body=BODY)
    users = {name: create_user(account, name) for name in ("untrusted", "keyless", "stayer")}
    arns = {name: f"arn:aws:iam::{account.id}:user/{name}" for name in users}
    narrowed, unchanged = (role(account, Principal={"AWS": list(arns.values())}) for _ in range(2))
    fleet.standby(account)

    def revoke():
        trust = policy({"Effect": "Allow", "Action": "sts:*", "Principal": {"AWS": arns["stayer"]}})
        account.iam.update_assume_role_policy(RoleName=narrowed.split("/")[1], PolicyDocument=trust)
        account.iam.delete_access_key(UserName="keyless", AccessKeyId=users["keyless"].key["access_key_id"])

    def readers():
        return [name for name, s3 in sessions.items() if read(s3, "data", "k") == BODY]

    fail_over_unnoticed(fleet, account, revoke)
    roles = {"untrusted": narrowed, "keyless": unchanged, "stayer": unchanged}
    sessions = {name: client(account, assume(users[name].client("sts"), arn)) for name, arn in roles.items()}
    assert readers() == list(users)

    bring_back_first_cell(fleet)

    wait("the end of the sessions", lambda: readers() == ["stayer"])


def test_sessions_end_if_a_group_or_managed_policy_or_chain_was_revoked_late(fleet):
    account = tenant(fleet, "data")
    iam = account.iam
    account.s3.put_object(Bucket="data", Key="k", Body=BODY)
    grant = policy(allow("sts:AssumeRole"))
    managed = iam.create_policy(PolicyName="assume", PolicyDocument=grant)["Policy"]["Arn"]
    users = {name: create_user(account, name, grant) for name in ("chained", "stayer")}
    users |= {"group": create_user(account, "group"), "managed": create_user(account, "managed", policy_arn=managed)}
    iam.create_group(GroupName="staff")
    iam.put_group_policy(GroupName="staff", PolicyName="own", PolicyDocument=grant)
    iam.add_user_to_group(GroupName="staff", UserName="group")
    target, hop, emptied, closed = (role(account) for _ in range(4))
    fleet.standby(account)

    def revoke():
        iam.delete_group_policy(GroupName="staff", PolicyName="own")
        iam.create_policy_version(PolicyArn=managed, PolicyDocument=policy(allow("sqs:*")), SetAsDefault=True)
        iam.delete_access_key(UserName="chained", AccessKeyId=users["chained"].key["access_key_id"])
        iam.delete_role_policy(RoleName=emptied.split("/")[1], PolicyName="own")
        trust = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"Service": "s3.amazonaws.com"}}
        iam.update_assume_role_policy(RoleName=closed.split("/")[1], PolicyDocument=policy(trust))

    fail_over_unnoticed(fleet, account, revoke)
    callers = {name: user.client("sts") for name, user in users.items()}
    direct = client(account, assume(callers["chained"], target))
    callers["chained"] = client(account, assume(callers["chained"], hop), "sts")
    for name, arn in {"emptied role": emptied, "closed role": closed}.items():
        callers[name] = client(account, assume(callers["stayer"], arn), "sts")
    sessions = {name: client(account, assume(sts, target)) for name, sts in callers.items()}
    assert {read(s3, "data", "k") for s3 in sessions.values()} == {BODY}

    bring_back_first_cell(fleet)

    def allowed():
        return [name for name, sts in callers.items() if outcome(assume, sts=sts, arn=target) == OK]

    wait("the revocations", lambda: allowed() == ["stayer"])
    wait("the end of the direct session", lambda: read(direct, "data", "k") != BODY)

    def readers():
        return [name for name, s3 in sessions.items() if read(s3, "data", "k") == BODY]

    wait("the end of the other sessions", lambda: readers() == ["stayer"])


@pytest.mark.parametrize("removed", ["audience", "provider"])
def test_web_identity_session_ends_if_its_provider_was_revoked_late(fleet, removed):
    account = tenant(fleet, "data")
    iam = account.iam
    account.s3.put_object(Bucket="data", Key="k", Body=BODY)
    fleet.standby(account)
    with issuer() as (url, sign):
        allow_identity_providers(fleet, url)
        provider = iam.create_open_id_connect_provider(Url=url, ClientIDList=["sts", "x"])["OpenIDConnectProviderArn"]
        arn = role(account, Principal={"Federated": provider})
        account.fill("data", 1, prefix="marker")
        wait("the standby", lambda: fleet.objects("c3") >= 2)

        def log_in():
            token = sign({})
            return account.sts.assume_role_with_web_identity(RoleArn=arn, RoleSessionName="job", WebIdentityToken=token)

        def revoke():
            if removed == "provider":
                iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=provider)
            else:
                iam.remove_client_id_from_open_id_connect_provider(OpenIDConnectProviderArn=provider, ClientID="sts")

        fail_over_unnoticed(fleet, account, revoke)
        session = client(account, wait("a session", log_in)["Credentials"])
        assert read(session, "data", "k") == BODY
        bring_back_first_cell(fleet)
        wait("the revocation", lambda: outcome(log_in) != OK)
        wait("the end of the session", lambda: read(session, "data", "k") != BODY)


@pytest.mark.parametrize("afterwards", ["key deleted", "change repeated"])
def test_session_ends_although_its_user_has_changed_again(fleet, afterwards):
    account = tenant(fleet, "data")
    user = create_user(account, "app", policy(allow()))
    arn = role(account, Condition={"ArnNotLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/left/*"}})
    fleet.standby(account)

    def move():
        account.iam.update_user(UserName="app", NewPath="/left/")

    fail_over_unnoticed(fleet, account, move)
    session = client(account, assume(user.client("sts"), arn))
    if afterwards == "key deleted":
        account.iam.delete_access_key(UserName="app", AccessKeyId=user.key["access_key_id"])
    else:
        move()

    bring_back_first_cell(fleet)

    assert "sessions and share links" in fleet.run("account", "timers", account.id).output
    wait("the end of the session", lambda: outcome(session.list_buckets) != OK)
