"""Creates users and accounts, and allows identity providers."""

import uuid
from urllib.request import urlopen

from support.fleet import DEADLINE_SECONDS, Account, wait

PROVIDER_HOSTS = "cell.identity-provider-hosts"


def with_key(account, key_id, secret):
    """The same account, accessed with another key."""
    return Account(account.fleet, account.key | {"access_key_id": key_id, "secret_access_key": secret})


def create_user(account, name, policy=None, policy_arn=None):
    """The key is created last, so that a node that accepts the key also has the policy."""
    iam = account.client("iam")
    iam.create_user(UserName=name)
    if policy:
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy)
    if policy_arn:
        iam.attach_user_policy(UserName=name, PolicyArn=policy_arn)

    key = iam.create_access_key(UserName=name)["AccessKey"]
    return with_key(account, key["AccessKeyId"], key["SecretAccessKey"])


def accounts_in_two_cells(fleet):
    group = f"pair-{uuid.uuid4().hex[:8]}"
    accounts = [fleet.account(f"{group}-{number}", "--apart", group) for number in (1, 2)]
    assert accounts[0].cell() != accounts[1].cell()
    return accounts


def allow_identity_providers(fleet, *hosts):
    """Returns once every node has applied the setting."""
    fleet.run("setting", "set", PROVIDER_HOSTS, ",".join(hosts), "--bake-seconds", 0)
    wait_for_setting(fleet, PROVIDER_HOSTS, hosts[0])


def wait_for_setting(fleet, name, value):
    nodes = [process for process in fleet.json("node", "list") if process["role"] == "cell"]
    assert nodes

    def has_setting(node):
        with urlopen(f"http://{node['addresses']['admin']}/metrics", timeout=DEADLINE_SECONDS) as response:
            return any(name in line and value in line for line in response.read().decode().splitlines())

    wait("the setting on every node", lambda: all(map(has_setting, nodes)))
