"""Applies, re-plans, upgrades and destroys the modules against moto. docs/reference/aws.md says what this proves.

moto enforces few of AWS's limits, so the tests check them on the resources that the provider created.
"""

import base64
import gzip
import hashlib
import json
import re
import subprocess
from fnmatch import fnmatch

import pytest
from support.moto_account import REGION, Environment, start
from support.tools import REPOSITORY

# Each test takes minutes of CPU time. In CI, `terraform test` covers the same modules with a mocked provider.
pytestmark = pytest.mark.release

BLUEPRINT = REPOSITORY / "terraform/environments/example/blueprints/aws-small.json"
BUILDS = "s3://example-storage-builds-123456789012-eu-west-1"
STATES = "example-storage-states-123456789012-eu-west-1"
VAULT = {"from": "cell", "cidr": "10.20.0.0/24", "port": 8200}
# Attributes that moto does not return as they were sent.
LOST_BY_MOTO = {
    "aws_autoscaling_group": {"service_linked_role_arn"},
    "aws_launch_template": {"tag_specifications"},
    "aws_vpc_endpoint": {"service_region"},
    "aws_vpc_security_group_egress_rule": {"description"},
    "aws_vpc_security_group_ingress_rule": {"description"},
}


@pytest.fixture
def aws(scratch):
    with start(scratch) as account:
        yield account


def sha256(text):
    return hashlib.sha256(text.strip().encode()).hexdigest()


def secrets(aws, prefix, *names):
    return {
        name: aws.client("secretsmanager").create_secret(Name=f"{prefix}/{name}", SecretString="test")["ARN"]
        for name in names
    }


def fleet_variables(aws):
    return {
        "new_fleet": True,
        "image": aws.ec2.describe_images(Owners=["amazon"])["Images"][0]["ImageId"],
        "builds": {"version": "0.1.0", "source": f"{BUILDS}/bulkhead"}
        | {f"{name}_sha256": sha256(name) for name in ["cell", "router", "control_plane"]},
        "kms_key_arn": aws.client("kms").create_key()["KeyMetadata"]["Arn"],
        "certificate_arn": aws.client("acm").request_certificate(DomainName="s3.example.org")["CertificateArn"],
        "domains": ["s3.example.org"],
        "client_cidrs": ["10.8.0.0/16"],
        "operator_cidrs": ["10.9.0.0/24"],
        "secrets": secrets(aws, "production", "admin_token", "machine_token", "peer_token", "certify_key", "authority"),
        "cells": {},
    }


def boot_script(aws, instance):
    data = base64.b64decode(
        aws.ec2.describe_instance_attribute(InstanceId=instance, Attribute="userData")["UserData"]["Value"]
    )
    assert len(data) <= 16384, len(data)
    script = gzip.decompress(data).decode()
    subprocess.run(["bash", "-n"], input=script, text=True, check=True)
    assert script.count("\nStartLimitIntervalSec=0\n") == script.count("\n[Service]\n")
    return script


def inline_policies(aws):
    iam = aws.client("iam")
    for role in [role["RoleName"] for role in iam.list_roles()["Roles"]]:
        yield [
            iam.get_role_policy(RoleName=role, PolicyName=name)["PolicyDocument"]
            for name in iam.list_role_policies(RoleName=role)["PolicyNames"]
        ]


def filled(value):
    """A value without its empty parts, which the provider reports either as null or as empty."""
    if isinstance(value, list):
        value = dict(enumerate(value))
    if isinstance(value, dict):
        value = {name: filled(part) for name, part in value.items() if filled(part)}
    return value or None


def check_second_plan(plan):
    for address, change in plan.items():
        before = change["before"]
        after = change["after"]
        assert before and after, (address, change["actions"])
        changed = {path[0] for path in change.get("replace_paths", [])} or {
            name for name in after if filled(after[name]) != filled(before[name])
        }
        assert changed <= LOST_BY_MOTO.get(change["type"], set()), (address, changed)
        if "security_group" in change["type"]:
            assert re.fullmatch(r"[a-zA-Z0-9. _:/()#,@\[\]+=&;{}!$*-]{0,255}", after["description"]), (
                f"EC2 refuses the description of {address}"
            )


def check_limits(aws):
    for policies in inline_policies(aws):
        assert len(json.dumps(policies, separators=(",", ":"))) <= 10240, policies
    for instance in aws.instances():
        boot_script(aws, instance)


def check_connections(aws, fleet):
    """Both ends must allow each connection of a cell's node, and those from the control plane to routers."""
    rules = aws.rules()
    network = fleet["network"]

    def allowed(groups, egress, peers, port):
        return any(
            rule["GroupId"] in groups and rule["IsEgress"] == egress and rule["FromPort"] <= port <= rule["ToPort"]
            for rule in rules
            if (rule.get("CidrIpv4") or rule.get("ReferencedGroupInfo", {}).get("GroupId")) in peers
        )

    router = [fleet["router_security_group_id"]]
    control = [fleet["control_plane"]["security_group_id"]]
    for port in (9000, 9001):
        assert allowed(control, True, router, port) and allowed(router, False, control, port), port
    for subnet in network["subnets"]["cell"].values():
        interface = aws.ec2.describe_network_interfaces(Filters=[{"Name": "subnet-id", "Values": [subnet["id"]]}])[
            "NetworkInterfaces"
        ][0]
        node = [subnet["cidr"]] + [group["GroupId"] for group in interface["Groups"]]
        for source, target, port in [
            (router, node, 9000),
            (control, node, 9000),
            (control, node, 9001),
            (node, node, 9002),
            (node, control, 9002),
            (node, [network["secrets_security_group_id"]], 443),
        ]:
            assert allowed(source, True, target, port) and allowed(target, False, source, port), (source, target, port)
        assert allowed(node, True, [VAULT["cidr"]], VAULT["port"])
        assert not allowed(node, False, [subnet["cidr"]], 9002), "another cell can reach the node"


def check_permissions(aws, log):
    """The control plane's policy must name every action that the provider called for a cell."""
    found = re.findall(
        r'^(?=.*rpc\.service=("[^"]+"|\w+))(?=.*rpc\.method=(\w+))', re.sub(r"\n\s+", " ", log), re.MULTILINE
    )
    called = {re.sub(r"\W", "", service).lower() + ":" + method for service, method in found}
    assert {"ec2:RunInstances", "secretsmanager:DeleteSecret"} <= called, called
    # The provider calls these two to find the account's id.
    # The first needs no permission, and the second is allowed to fail.
    granted = ["sts:GetCallerIdentity", "iam:GetUser"]
    for policy in max(inline_policies(aws), key=len):
        for action in [statement["Action"] for statement in policy["Statement"]]:
            granted += [action] if isinstance(action, str) else action
    missing = [action for action in called if not any(fnmatch(action, pattern) for pattern in granted)]
    assert not missing, f"the stamping policy lacks {missing}"


def test_fleet_and_stamped_cell_are_applied_and_destroyed(aws):
    aws.client("s3").create_bucket(Bucket=STATES, CreateBucketConfiguration={"LocationConstraint": REGION})
    fleet = Environment(
        aws,
        "example",
        fleet_variables(aws)
        | {
            "outbound": [VAULT],
            "session_manager": True,
            "tls_to_routers": True,
            "fleet_file": {
                "path": str(REPOSITORY / "terraform/tests/fleet-files/fleet.toml"),
                "secrets": secrets(aws, "fleet", "sso.secret", "backup.key", "backup.credentials"),
            },
            "stamping": {
                "loadtest_sha256": sha256("loadtest"),
                "archive_sha256": sha256("archive"),
                "terraform": {"version": "1.13.0", "source": f"{BUILDS}/terraform", "sha256": sha256("terraform")},
                "states": {"bucket": STATES, "prefix": "cells"},
                "headroom": {"floor_percent": 50, "cells_max": 100, "blueprint": "aws-small"},
            },
        },
    )
    fleet.apply()

    # The cell gets the variables that the control plane's instances received.
    scripts = "".join(boot_script(aws, instance) for instance in aws.instances())
    common = json.loads(base64.b64decode(re.search(r"fleet\.json <<'END'\n(.*)", scripts)[1]))
    own = {
        "cell": "c1",
        "region": REGION,
        "blueprint_file": str(BLUEPRINT),
        "blueprint_hash": sha256(BLUEPRINT.read_text()),
    }
    backend = [
        f"bucket={STATES}",
        "key=cells/c1.tfstate",
        f"region={REGION}",
        "use_lockfile=true",
        "use_path_style=true",
        "skip_metadata_api_check=true",
    ]
    cell = Environment(aws, "cell", common | own, backend)
    log = aws.home / "calls.log"
    cell.env |= {"TF_LOG_PROVIDER": "debug", "TF_LOG_PATH": str(log)}
    before = aws.rules()
    cell.apply()
    assert len({rule["GroupId"] for rule in aws.rules() if rule not in before}) == 1, (
        "the cell added rules to shared groups"
    )
    assert len(aws.instances()) == 3 + 3 + 9
    check_limits(aws)
    check_connections(aws, common["fleet"])
    key = aws.client("secretsmanager").get_secret_value(SecretId="bulkhead/c1/cell-key")["SecretString"]
    assert key not in aws.client("s3").get_object(Bucket=STATES, Key="cells/c1.tfstate")["Body"].read().decode()

    check_second_plan(fleet.plan() | cell.plan())
    cell.destroy()
    check_permissions(aws, log.read_text())
    fleet.destroy()
    assert not aws.instances() and not aws.client("iam").list_roles()["Roles"]
    assert all(vpc["IsDefault"] for vpc in aws.ec2.describe_vpcs()["Vpcs"])


def test_upgrade_keeps_every_instance_and_rule(aws):
    older = aws.override("older")
    (aws.modules / "cell/legacy.tf").unlink()
    cell = {
        "blueprint": "aws-small",
        "blueprint_hash": sha256(BLUEPRINT.read_text()),
        "secrets": secrets(aws, "c1", "admin_token", "peer_token", "cell_key"),
    }
    fleet = Environment(aws, "example", fleet_variables(aws) | {"cells": {"c1": cell}, "outbound": [VAULT]})
    fleet.apply()
    instances = aws.instances()
    rules = {rule["SecurityGroupRuleId"] for rule in aws.rules()}

    for override in older:
        override.unlink()
    aws.copy_sources()
    # The gateway is tested here because the provider cannot destroy an attachment in moto.
    gateway = aws.ec2.create_transit_gateway()["TransitGateway"]["TransitGatewayId"]
    plan = fleet.plan("-var=transit_gateway=" + json.dumps({"id": gateway, "cidrs": [VAULT["cidr"]]}))
    changes = {address: change for address, change in plan.items() if change["actions"] != ["no-op"]}
    # An update of user data would stop and start the instance.
    harmful = [
        address for address, change in changes.items() if "delete" in change["actions"] or ".aws_instance." in address
    ]
    assert not harmful, harmful
    assert sum(change["actions"] == ["forget"] for change in changes.values()) == 5
    fleet.apply("plan")
    assert aws.instances() == instances and rules <= {rule["SecurityGroupRuleId"] for rule in aws.rules()}
    check_connections(aws, json.loads(fleet.run("output", "-json", "stamping"))["fleet"])
    routes = [route for table in aws.ec2.describe_route_tables()["RouteTables"] for route in table["Routes"]]
    assert [route["DestinationCidrBlock"] for route in routes if route.get("TransitGatewayId") == gateway] == [
        VAULT["cidr"]
    ]
    node = 'module.control_plane.aws_instance.node["1"]'
    assert gzip.decompress(
        base64.b64decode(
            fleet.plan(f"-replace={node}", f"-target={node}", "-refresh=false")[node]["after"]["user_data_base64"]
        )
    )
