# The control-plane module: three nodes in three AZs. All AWS calls are mocked; nothing is created.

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
  image           = "ami-0123456789abcdef0"
  build           = { version = "0.1.0", source = "s3://builds/bulkhead", sha256 = "3333333333333333333333333333333333333333333333333333333333333333" }
  kms_key_arn     = "arn:aws:kms:eu-west-1:123456789012:key/1234abcd-12ab-34cd-56ef-1234567890ab"
  blueprint_files = { aws-small = "../blueprints/aws-small.toml" }
  operator_cidrs  = ["10.9.0.0/24"]
  secrets = {
    admin_token   = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/admin-a1B2c3"
    machine_token = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/machine-a1B2c3"
    peer_token    = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/peer-a1B2c3"
    certify_key   = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/certify-a1B2c3"
    authority     = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/authority-a1B2c3"
  }
}

run "three_nodes_in_three_azs_know_each_other" {
  command = plan
  module {
    source = "./modules/control-plane"
  }

  assert {
    condition     = { for node, instance in aws_instance.node : node => instance.availability_zone } == { "1" = "eu-west-1a", "2" = "eu-west-1b", "3" = "eu-west-1c" }
    error_message = "One node in each AZ."
  }
  assert {
    condition     = output.control_plane.api == ["10.64.33.10:9002", "10.64.97.10:9002", "10.64.161.10:9002"]
    error_message = "Addresses are known before anything exists."
  }
  assert {
    condition = { for node, interface in aws_network_interface.node : node => one(interface.private_ips) } == {
      "1" = "10.64.33.10", "2" = "10.64.97.10", "3" = "10.64.161.10"
    }
    error_message = "And each node has its own."
  }
  assert {
    condition = (
      alltrue([for script in module.machine.user_data : length(base64gzip(script)) * 3 / 4 < 16384 &&
      strcontains(script, base64encode(file("../blueprints/aws-small.toml")))])
    )
    error_message = "Blueprints come as they are, and user data fits."
  }
}

run "its_processes_speak_mutual_tls" {
  command = plan
  module {
    source = "./modules/control-plane"
  }

  assert {
    condition = alltrue([
      for script in module.machine.user_data : strcontains(script, "bulkhead-certificate 'eu-west-1' '${var.secrets.authority}' $address") && anytrue([
        for text in [for encoded in regexall("<<'END'\n([A-Za-z0-9+/=]+)\nEND", script) : base64decode(encoded[0])] :
        strcontains(text, "machine_token_file = ") && strcontains(text, "\n[tls]\ncertificate = ")
      ])
    ])
    error_message = "Each node has a table [tls], and makes the certificate that it names."
  }
}

run "volumes_are_encrypted_and_metadata_needs_a_token" {
  command = plan
  module {
    source = "./modules/control-plane"
  }

  assert {
    condition     = alltrue([for volume in aws_ebs_volume.data : volume.encrypted]) && alltrue([for node in aws_instance.node : one(node.root_block_device).encrypted])
    error_message = "All volumes are encrypted."
  }
  assert {
    condition     = alltrue([for node in aws_instance.node : one(node.metadata_options).http_tokens == "required"])
    error_message = "IMDSv2 is required."
  }
}

run "without_stamping_it_may_fetch_and_nothing_else" {
  command = plan
  module {
    source = "./modules/control-plane"
  }

  assert {
    condition     = [for statement in jsondecode(module.machine.policy).Statement : statement.Action] == ["s3:GetObject", "secretsmanager:GetSecretValue", "kms:Decrypt"]
    error_message = "It reads its build and its secrets."
  }
  assert {
    condition     = alltrue([for node in aws_instance.node : node.instance_type == "m6i.large"])
    error_message = "And it is no larger than it must be."
  }
  assert {
    condition     = length(module.stamping) == 0 && alltrue([for script in module.machine.user_data : !strcontains(script, "loadtest")])
    error_message = "It has neither the rights nor the programs."
  }
  assert {
    condition     = alltrue([for script in module.machine.user_data : !strcontains(script, "new-fleet")])
    error_message = "A control plane whose volumes are empty must not begin another fleet."
  }
}

run "it_is_set_up_for_stamping" {
  # Applied with mocks, because the values that all cells share are unknown in a plan.
  command = apply
  module {
    source = "./modules/control-plane"
  }
  variables {
    stamping = {
      loadtest_sha256 = "4444444444444444444444444444444444444444444444444444444444444444"
      archive_sha256  = "5555555555555555555555555555555555555555555555555555555555555555"
      terraform       = { version = "1.13.0", source = "s3://builds/terraform", sha256 = "6666666666666666666666666666666666666666666666666666666666666666" }
      states          = { bucket = "states", prefix = "cells" }
      headroom        = { floor_percent = 50, cells_max = 4, blueprint = "aws-small" }
      fleet = {
        router_security_group_id = "sg-router00000000000"
        build                    = { version = "0.1.0", source = "s3://builds/bulkhead", sha256 = "1111111111111111111111111111111111111111111111111111111111111111" }
      }
    }
  }

  assert {
    condition = alltrue([
      for script in module.machine.user_data : alltrue([
        for source, pinned in {
          "s3://builds/bulkhead/0.1.0/bulkhead-loadtest" = "4444444444444444444444444444444444444444444444444444444444444444  /usr/local/bin/bulkhead-loadtest.new"
          "s3://builds/bulkhead/0.1.0/stamping.tar.gz"   = "5555555555555555555555555555555555555555555555555555555555555555  /usr/local/bin/stamping.tar.gz.new"
          "s3://builds/terraform/1.13.0/terraform"       = "6666666666666666666666666666666666666666666666666666666666666666  /usr/local/bin/terraform.new"
        } : strcontains(script, "'${source}'") && strcontains(script, "'${pinned}'")
      ]) && length(base64gzip(script)) * 3 / 4 < 16384
    ])
    error_message = "Terraform, the load test and the cell's environment are fetched by version and checked, and user data fits."
  }
  assert {
    condition = alltrue([
      for script in module.machine.user_data : alltrue([
        for setting in ["KillMode=process", "StateDirectory=bulkhead-supervisor", "RuntimeDirectoryPreserve=yes", "Environment=TMPDIR=/run/bulkhead"] :
        strcontains(regex("(?s)bulkhead\\.service <<END\n(.*?)\nEND", script)[0], "\n${setting}\n")
      ])
    ])
    error_message = "A control plane that dies takes neither terraform nor a certification along, nor their temporary files."
  }
  assert {
    condition     = alltrue([for script in module.machine.user_data : !strcontains(script, "IPAddressDeny")])
    error_message = "Terraform gets the machine's role from the metadata service."
  }
  assert {
    condition = one([for statement in jsondecode(module.machine.policy).Statement : statement.Resource if statement.Sid == "Tools"]) == [
      "arn:aws:s3:::builds/bulkhead/0.1.0/bulkhead-loadtest", "arn:aws:s3:::builds/bulkhead/0.1.0/stamping.tar.gz", "arn:aws:s3:::builds/terraform/1.13.0/terraform",
    ]
    error_message = "It may fetch these three."
  }
  assert {
    condition = alltrue([
      for script in module.machine.user_data : anytrue([
        for text in [for encoded in regexall("<<'END'\n([A-Za-z0-9+/=]+)\nEND", script) : base64decode(encoded[0])] :
        startswith(text, "restore_days = 7\nnode = ") && strcontains(text, "[provision.terraform]") && !strcontains(text, "[provision.local]") &&
        strcontains(text, "\n[headroom]\nfloor_percent = 50\ncells_max = 4\nblueprint = \"aws-small\"\n") &&
        strcontains(text, "key = \"cells/{cell}.tfstate\"") && strcontains(text, "use_lockfile = \"true\"")
      ])
    ])
    error_message = "Its configuration has cells made by terraform, each with a state of its own, the next one by itself, and accounts that can be restored."
  }
  assert {
    condition     = alltrue([for node in aws_instance.node : node.instance_type == "m6in.2xlarge"])
    error_message = "Each node can offer a cell more than it declares."
  }
  assert {
    condition = alltrue([
      for script in module.machine.user_data : strcontains(script, base64encode(jsonencode({
        fleet = merge(var.stamping.fleet, { boundary_arn = module.stamping[0].boundary_arn })
      })))
    ])
    error_message = "It knows what all cells have in common, their boundary included."
  }
}

run "the_api_is_not_open_to_the_world" {
  command = plan
  module {
    source = "./modules/control-plane"
  }
  variables {
    operator_cidrs = ["0.0.0.0/0"]
  }
  expect_failures = [var.operator_cidrs]
}

run "session_manager_and_backups_extend_the_role" {
  command = apply
  module {
    source = "./modules/control-plane"
  }
  variables {
    network            = merge(var.network, { session_manager = true })
    backup_policy_arns = ["arn:aws:iam::123456789012:policy/backups"]
  }

  assert {
    condition     = contains(one([for statement in jsondecode(module.machine.policy).Statement : statement.Action if statement.Sid == "SessionManager"]), "ssmmessages:OpenDataChannel")
    error_message = "The agent may open sessions."
  }
  assert {
    condition     = length(aws_iam_role_policy_attachment.backups) == 1 && !strcontains(module.machine.user_data["1"], "IPAddressDeny=")
    error_message = "The process can use the role for backups."
  }
}
