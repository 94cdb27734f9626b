"""Terraform as a tenant's client: its S3 backend, and resources of the AWS provider."""

import shutil
from functools import partial
from pathlib import Path

import pytest
from support.identities import allow_identity_providers, create_user
from support.terraform import forget_provider_hash, plugin_option

pytestmark = pytest.mark.any_endpoint

CONFIGURATIONS = Path(__file__).with_name("terraform")
ENVIRONMENT = {"CHECKPOINT_DISABLE": "1", "TF_INPUT": "0", "TF_CLI_ARGS": "-no-color"}


def init_terraform(account, directory, configuration, *options):
    """Initialises a working directory, and returns a function that runs Terraform in it."""
    directory.mkdir()
    shutil.copy(CONFIGURATIONS / configuration, directory)
    terraform = partial(account.run, "terraform", cwd=directory, env=ENVIRONMENT)
    terraform("init", *options)
    return terraform


def apply_and_destroy(account, scratch, configuration, steps=1):
    """Applies each value of the variable `step`, checks that no further change is planned, and destroys everything."""
    terraform = init_terraform(account, scratch / "module", configuration, plugin_option())
    forget_provider_hash(scratch / "module")

    for step in range(1, steps + 1):
        env = ENVIRONMENT | {"TF_VAR_step": str(step)}
        terraform("apply", "-auto-approve", env=env)
        assert "No changes." in terraform("plan", env=env).stdout

    terraform("destroy", "-auto-approve", env=env)


@pytest.mark.shared
@pytest.mark.any_fleet
def test_terraform_keeps_its_state(account, scratch):
    account.bucket("terraform-states")
    writer = init_terraform(account, scratch / "writer", "state.tf")
    writer("apply", "-auto-approve")

    reader = init_terraform(account, scratch / "reader", "state.tf")
    assert reader("output", "-raw", "kept").stdout == "a value"


# In CI, the guide to clients creates a bucket with Terraform.
@pytest.mark.release
@pytest.mark.shared
@pytest.mark.any_fleet
def test_terraform_creates_and_destroys_buckets(account, scratch):
    apply_and_destroy(account, scratch, "buckets.tf")


@pytest.mark.shared
@pytest.mark.any_fleet
@pytest.mark.release
def test_terraform_changes_every_field_of_users_groups_roles_and_policies(account, scratch):
    administrator = create_user(account, "terraform-admin", policy_arn="arn:aws:iam::aws:policy/AdministratorAccess")
    apply_and_destroy(administrator, scratch, "identities.tf", steps=4)


# In CI, access/test_web_identity.py manages providers with boto3.
@pytest.mark.release
def test_terraform_changes_every_field_of_an_identity_provider(fleet, account, scratch):
    # The provider is only registered, and never contacted.
    allow_identity_providers(fleet, "issuer.invalid")
    apply_and_destroy(account, scratch, "provider.tf", steps=3)
