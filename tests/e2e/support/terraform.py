"""Terraform's AWS provider, which `.ci/clients` installs."""

import re

import pytest
from support.tools import CLIENTS

TENANT_PLUGINS = CLIENTS / "terraform-plugins"
MODULE_PLUGINS = CLIENTS / "terraform-module-plugins"


def plugin_option(plugins=TENANT_PLUGINS):
    """The option of `terraform init` that selects an installed provider. Skips the test if there is none."""
    if not plugins.exists():
        pytest.skip("Terraform's AWS provider is not installed")
    return f"-plugin-dir={plugins.resolve()}"


def forget_provider_hash(directory):
    """`init` has just computed the hash. Each command would compute it again, for a local file of 700 MB."""
    lock = directory / ".terraform.lock.hcl"
    lock.write_text(re.sub(r"hashes = \[.*?\]", "", lock.read_text(), flags=re.DOTALL))
