# The rights of a control plane that stamps cells. All AWS calls are mocked; nothing is created.

mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name = "bulkhead"
  role = "control"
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
  image                     = "ami-0123456789abcdef0"
  build                     = { version = "0.1.0", source = "s3://builds/bulkhead", sha256 = "1111111111111111111111111111111111111111111111111111111111111111" }
  machine_token             = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/machine-a1B2c3"
  authority                 = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/authority-a1B2c3"
  kms_key_arn               = "arn:aws:kms:eu-west-1:123456789012:key/1234abcd-12ab-34cd-56ef-1234567890ab"
  states                    = { bucket = "states", prefix = "cells" }
  control_security_group_id = "sg-control0000000000"
  router_security_group_id  = "sg-router00000000000"
  tags                      = { "bulkhead:role" = "control-plane" }
}

run "it_may_make_cells_and_change_nothing_else" {
  command = apply
  module {
    source = "./modules/stamping"
  }

  assert {
    condition = [for statement in jsondecode(output.policy).Statement : statement.Sid if contains(flatten([statement.Resource]), "*")] == ["Look"] && alltrue([
      for action in flatten([for statement in jsondecode(output.policy).Statement : statement.Action if statement.Sid == "Look"]) :
      startswith(action, "ec2:Describe") || action == "secretsmanager:GetRandomPassword"
    ])
    error_message = "What is allowed everywhere changes nothing."
  }
  assert {
    condition = alltrue([
      for statement in jsondecode(output.policy).Statement : can(statement.Condition) || contains(["Look", "LetCellsIn", "CreateFromAndIn"], statement.Sid)
      if anytrue([for action in flatten([statement.Action]) : startswith(action, "ec2:")])
    ])
    error_message = "A machine, volume or group is touched only when it has a cell's tag."
  }
  assert {
    condition = alltrue([
      for statement in jsondecode(output.policy).Statement : try(statement.Condition.StringEquals["iam:PermissionsBoundary"], null) == output.boundary_arn
      if anytrue([for action in flatten([statement.Action]) : contains(["iam:CreateRole", "iam:PutRolePolicy", "iam:AttachRolePolicy"], action)])
    ])
    error_message = "Rights are given within the boundary only."
  }
  assert {
    condition = alltrue([
      for resource in flatten([for statement in jsondecode(output.policy).Statement : statement.Resource]) :
      contains(["role/bulkhead/cells/*", "instance-profile/bulkhead/cells/*"], split(":", resource)[5]) if startswith(resource, "arn:aws:iam:")
    ])
    error_message = "Roles are made in the cells' own path: that of the control plane is not there."
  }
  assert {
    condition = {
      for statement in jsondecode(output.policy).Statement : statement.Sid => statement.Resource if startswith(flatten([statement.Action])[0], "s3:")
      } == {
      ListStates = "arn:aws:s3:::states", States = "arn:aws:s3:::states/cells/*", Unlock = "arn:aws:s3:::states/cells/*.tflock"
    }
    error_message = "States are under one prefix, and only locks are deleted."
  }
  assert {
    condition     = length(output.policy) < 9000
    error_message = "All policies written into a role have at most 10,240 characters together."
  }
}

run "a_cells_machines_get_no_more_than_they_need" {
  command = apply
  module {
    source = "./modules/stamping"
  }

  assert {
    condition     = flatten([for statement in jsondecode(output.boundary).Statement : statement.Action]) == ["s3:GetObject", "secretsmanager:GetSecretValue", "kms:Decrypt"]
    error_message = "They read builds and secrets."
  }
}

run "services_are_reached_inside_the_network" {
  command = apply
  module {
    source = "./modules/stamping"
  }

  assert {
    condition = (
      toset([for endpoint in aws_vpc_endpoint.service : endpoint.service_name]) == toset(["com.amazonaws.eu-west-1.ec2", "com.amazonaws.eu-west-1.sts", "com.amazonaws.iam"]) &&
      aws_vpc_endpoint.service["iam"].service_region == "us-east-1"
    )
    error_message = "EC2, STS and IAM have endpoints."
  }
  assert {
    condition     = alltrue([for endpoint in aws_vpc_endpoint.service : endpoint.service_region != var.network.region])
    error_message = "AWS refuses a service of the fleet's own region that is asked for by region."
  }
  assert {
    condition = (
      aws_vpc_security_group_ingress_rule.control.referenced_security_group_id == "sg-control0000000000" &&
      aws_vpc_security_group_ingress_rule.control.cidr_ipv4 == null
    )
    error_message = "Only the control plane reaches them."
  }
}

run "iam_is_in_the_region_of_a_fleet_in_us_east_1" {
  command   = apply
  state_key = "us-east-1"
  module {
    source = "./modules/stamping"
  }
  variables {
    network = {
      vpc_id                    = "vpc-0123456789abcdef0"
      region                    = "us-east-1"
      subnets                   = { for role in ["cell", "router", "control"] : role => {} }
      s3_prefix_list_id         = "pl-6da54004"
      secrets_security_group_id = "sg-secrets0000000000"
    }
  }

  assert {
    condition     = alltrue([for endpoint in aws_vpc_endpoint.service : endpoint.service_region != "us-east-1"])
    error_message = "There no endpoint names a region."
  }
}

run "the_boundary_allows_session_manager_if_it_is_enabled" {
  command = apply
  module {
    source = "./modules/stamping"
  }
  variables {
    network = merge(var.network, { session_manager = true })
  }

  assert {
    condition     = contains(flatten(jsondecode(output.boundary).Statement[*].Action), "ssmmessages:OpenDataChannel")
    error_message = "Operators can reach the nodes of stamped cells."
  }
}
