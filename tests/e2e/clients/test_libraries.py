"""Libraries for Python and JavaScript, and a browser."""

from pathlib import Path

import pytest
from support.tools import CLIENTS, require, script
from support.workspace import lock

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint, pytest.mark.any_fleet]


def test_boto3_transfers_and_does_not_wait_after_early_responses(account):
    account.run(*script("clients/transfers"))


@pytest.mark.parametrize("library", ["pyarrow", "pyiceberg", "deltalake", "duckdb", "s3fs"])
def test_data_library_writes_and_reads(fleet, library):
    # The script uses the same bucket for all libraries, so they need the same account.
    account = fleet.dev_account()
    with lock("tables"):
        account.bucket("tables")

    account.run(*script("clients/tables"), library)


@pytest.mark.parametrize("version", ["two", "three"], ids=["v2", "v3"])
def test_javascript_sdk_stores_lists_and_deletes_objects(account, version):
    modules = CLIENTS / "node_modules"
    if not modules.exists():
        pytest.skip("the SDKs for JavaScript are not installed")

    account.run("node", Path(__file__).with_name("sdk.js"), version, env={"NODE_PATH": modules})


def test_chromium_uploads_by_fetch_and_by_form_from_an_allowed_origin_only(account):
    require("chromium")
    account.run(*script("clients/browser"))
