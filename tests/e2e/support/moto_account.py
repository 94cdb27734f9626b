"""An AWS account in `moto_server` on loopback, and Terraform with the real AWS provider pointed at it."""

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess

import boto3
from botocore.config import Config
from support.fleet import wait
from support.terraform import MODULE_PLUGINS
from support.tools import CLIENTS, REPOSITORY, require

OVERRIDES = REPOSITORY / "tests/e2e/terraform/overrides"
REGION = "eu-west-1"
SERVICES = ["autoscaling", "ec2", "elb", "elbv2", "iam", "kms", "s3", "secretsmanager", "sts"]


@contextlib.contextmanager
def start(home):
    require("terraform")
    command = [require(CLIENTS / "moto/bin/moto_server"), "-H", "127.0.0.1", "-p", "0"]
    log = home / "moto.log"
    with socket.socket() as closed, log.open("w") as output:
        # A request for any other host goes to a proxy port on which nothing listens.
        closed.bind(("127.0.0.1", 0))
        proxy = f"http://127.0.0.1:{closed.getsockname()[1]}"
        env = {
            "PATH": os.environ["PATH"],
            "HOME": home,
            "TMPDIR": home,
            "CHECKPOINT_DISABLE": "1",
            "TF_INPUT": "0",
            "HTTP_PROXY": proxy,
            "HTTPS_PROXY": proxy,
            "NO_PROXY": "127.0.0.1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
        }

        with subprocess.Popen(command, env=env, cwd=home, stdout=output, stderr=output) as moto:
            try:
                url = wait("moto_server", lambda: re.search(r"http://127\.0\.0\.1:\d+", log.read_text()))[0]
                yield Account(home, env | {"AWS_ENDPOINT_URL": url})
            finally:
                moto.kill()


class Account:
    def __init__(self, home, env):
        self.home = home
        self.env = env
        self.url = env["AWS_ENDPOINT_URL"]
        self.session = boto3.Session("test", "test", region_name=REGION)
        self.ec2 = self.client("ec2")
        self.modules = home / "terraform/modules"
        self.copy_sources()

    def copy_sources(self):
        for name in ["terraform", "blueprints"]:
            local = shutil.ignore_patterns(".terraform*", "*.tfstate*", "*.tfvars*", "*override.tf*")
            shutil.copytree(REPOSITORY / name, self.home / name, ignore=local, dirs_exist_ok=True)
        self.override("unsupported")

    def override(self, kind):
        """Adds the files of `OVERRIDES / kind` to the modules after which they are named."""
        return [
            shutil.copy(file, self.modules / file.stem / f"{kind}_override.tf") for file in (OVERRIDES / kind).iterdir()
        ]

    def client(self, service):
        return self.session.client(
            service, endpoint_url=self.url, config=Config(proxies={}, defaults_mode="legacy", read_timeout=600)
        )

    def rules(self):
        return self.ec2.describe_security_group_rules()["SecurityGroupRules"]

    def instances(self):
        found = self.ec2.describe_instances(Filters=[{"Name": "instance-state-name", "Values": ["running"]}])
        return [
            instance["InstanceId"] for reservation in found["Reservations"] for instance in reservation["Instances"]
        ]


class Environment:
    """A root module of terraform/environments."""

    def __init__(self, account, name, variables, backend=()):
        self.dir = account.home / "terraform/environments" / name
        self.env = dict(account.env)
        provider = {
            "skip_metadata_api_check": True,
            # The AWS SDK for Go occasionally closes a connection before it has read the response, and relies on
            # sending the request again. With the default of 25 attempts, an error in moto would take minutes to show.
            "max_retries": 3,
            "endpoints": [dict.fromkeys(SERVICES, account.url)],
        }
        (self.dir / "moto_override.tf.json").write_text(json.dumps({"provider": {"aws": provider}}))
        (self.dir / "test.auto.tfvars.json").write_text(json.dumps(variables))
        self.run("init", f"-plugin-dir={MODULE_PLUGINS}", *[f"-backend-config={setting}" for setting in backend])

    def run(self, step, *arguments):
        command = ["terraform", step, "-no-color", *arguments]
        done = subprocess.run(
            command, cwd=self.dir, env=self.env, capture_output=True, text=True, timeout=900, check=False
        )
        assert done.returncode == 0, f"terraform {step} failed in {self.dir.name}:\n{done.stderr}"
        return done.stdout

    def apply(self, *arguments):
        # The provider waits ten seconds or more for each instance and volume.
        self.run("apply", "-auto-approve", "-parallelism=50", *arguments)

    def destroy(self):
        # moto does not release the interfaces of terminated instances.
        # After a refresh, the provider would try to detach them and fail.
        self.apply("-destroy", "-refresh=false")

    def plan(self, *arguments):
        """Saves a plan as `plan`, and returns the change of each resource by its address."""
        self.run("plan", "-out=plan", *arguments)
        return {
            change["address"]: change["change"] | {"type": change["type"]}
            for change in json.loads(self.run("show", "-json", "plan"))["resource_changes"]
        }
