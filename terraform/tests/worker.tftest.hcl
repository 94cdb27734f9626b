# The worker module. All AWS calls are mocked; nothing is created.

mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name = "bulkhead"
  network = {
    vpc_id = "vpc-0123456789abcdef0"
    region = "eu-west-1"
    subnets = {
      for role in ["cell", "router", "control"] : role => {
        az-a = { id = "subnet-${role}-a01234567890", cidr = "10.64.33.0/28", availability_zone = "eu-west-1a" }
        az-b = { id = "subnet-${role}-b01234567890", cidr = "10.64.97.0/28", availability_zone = "eu-west-1b" }
        az-c = { id = "subnet-${role}-c01234567890", cidr = "10.64.161.0/28", availability_zone = "eu-west-1c" }
      }
    }
    s3_prefix_list_id         = "pl-6da54004"
    secrets_security_group_id = "sg-secrets0000000000"
  }
  image       = "ami-0123456789abcdef0"
  build       = { version = "0.1.0", source = "s3://builds/bulkhead", sha256 = "3333333333333333333333333333333333333333333333333333333333333333" }
  kms_key_arn = "arn:aws:kms:eu-west-1:123456789012:key/1234abcd-12ab-34cd-56ef-1234567890ab"
  secrets = {
    worker_token = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/worker-a1B2c3"
    authority    = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/authority-a1B2c3"
  }
}

run "workers_beside_the_control_plane_have_only_their_own_token" {
  command = apply
  module {
    source = "./modules/worker"
  }
  variables {
    control_plane = { api = ["10.64.33.10:9002"], security_group_id = "sg-control" }
  }

  assert {
    condition     = length(distinct(values(aws_instance.worker)[*].subnet_id)) == 2
    error_message = "The workers are in different AZs."
  }
  assert {
    condition     = alltrue([for worker in aws_instance.worker : contains(worker.vpc_security_group_ids, "sg-control")])
    error_message = "Existing cells accept the workers."
  }
  assert {
    condition     = toset(jsondecode(module.machine.policy).Statement[1].Resource) == toset(values(var.secrets))
    error_message = "A worker can read only its token and the CA."
  }
  assert {
    condition     = strcontains(module.machine.user_data["eu-west-1-1"], "IPAddressDeny=")
    error_message = "Without a backup policy, the process cannot use the role."
  }
}

run "workers_in_another_region_use_address_ranges_and_can_write_backups" {
  command = apply
  module {
    source = "./modules/worker"
  }
  variables {
    control_plane      = { api = ["10.0.33.10:9002"] }
    remote_cidrs       = ["10.0.0.0/16"]
    backup_policy_arns = ["arn:aws:iam::123456789012:policy/backups"]
  }

  assert {
    condition     = length(aws_vpc_security_group_egress_rule.health) == 0 && keys(aws_vpc_security_group_egress_rule.remote) == ["10.0.0.0/16"]
    error_message = "No rule refers to a group in another region."
  }
  assert {
    condition     = length(aws_iam_role_policy_attachment.backups) == 1 && !strcontains(module.machine.user_data["eu-west-1-1"], "IPAddressDeny=")
    error_message = "The process can use the role for backups."
  }
  assert {
    condition = startswith(
      base64decode(regex("config.toml <<'END'\n(.*)", module.machine.user_data["eu-west-1-2"])[0]), "name = \"eu-west-1-2\"\nregion = \"eu-west-1\"\n"
    )
    error_message = "Each worker has a unique name and declares its region."
  }
}
