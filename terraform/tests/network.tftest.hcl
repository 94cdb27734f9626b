# The network module: three AZs, private subnets only, no route out. All AWS calls are mocked; nothing is created.

mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name               = "bulkhead"
  availability_zones = { az-a = "eu-west-1a", az-b = "eu-west-1b", az-c = "eu-west-1c" }
}

run "subnets_are_private_and_do_not_overlap" {
  command = plan
  module {
    source = "./modules/network"
  }

  assert {
    condition     = alltrue([for subnet in aws_subnet.private : subnet.map_public_ip_on_launch == false])
    error_message = "No subnet gives a public address."
  }
  assert {
    condition = { for name, subnet in aws_subnet.private : name => subnet.cidr_block } == {
      "cell/az-a"    = "10.64.0.0/19", "cell/az-b" = "10.64.64.0/19", "cell/az-c" = "10.64.128.0/19"
      "router/az-a"  = "10.64.32.0/24", "router/az-b" = "10.64.96.0/24", "router/az-c" = "10.64.160.0/24"
      "control/az-a" = "10.64.33.0/28", "control/az-b" = "10.64.97.0/28", "control/az-c" = "10.64.161.0/28"
    }
    error_message = "Each role has a range of its own in each AZ."
  }
  assert {
    condition     = toset([for subnet in aws_subnet.private : subnet.availability_zone]) == toset(["eu-west-1a", "eu-west-1b", "eu-west-1c"])
    error_message = "Three zones."
  }
  assert {
    condition     = length(aws_default_security_group.none.ingress) == 0 && length(aws_default_security_group.none.egress) == 0
    error_message = "The VPC's own security group lets nothing through."
  }
  assert {
    condition     = aws_vpc_endpoint.s3.service_name == "com.amazonaws.eu-west-1.s3" && aws_vpc_endpoint.secrets.private_dns_enabled
    error_message = "S3 and Secrets Manager are reached inside the VPC."
  }
}

run "two_azs_in_one_zone_are_refused" {
  command = plan
  module {
    source = "./modules/network"
  }
  variables {
    availability_zones = { az-a = "eu-west-1a", az-b = "eu-west-1a", az-c = "eu-west-1c" }
  }
  expect_failures = [var.availability_zones]
}

run "nothing_outside_is_reachable_by_default" {
  command = plan
  module {
    source = "./modules/network"
  }

  assert {
    condition     = length(aws_route.transit) == 0 && length(aws_vpc_security_group_egress_rule.outbound) == 0
    error_message = "There is no route and no rule for outside services."
  }
}

run "a_destination_is_an_address_range" {
  command = plan
  module {
    source = "./modules/network"
  }
  variables {
    outbound = [{ from = "cell", cidr = "vault.example.org", port = 8200 }]
  }
  expect_failures = [var.outbound]
}

run "only_the_endpoint_and_what_it_needs" {
  command = apply
  module {
    source = "./modules/network"
  }
  plan_options {
    target = [aws_vpc_endpoint.secrets]
  }
}

run "cells_are_let_in_as_soon_as_the_endpoint_exists" {
  command = plan
  module {
    source = "./modules/network"
  }

  assert {
    # The ids are unknown until the rules exist.
    condition     = length([for rule in aws_vpc_security_group_ingress_rule.cells : rule if rule.id != ""]) == 3
    error_message = "The subnets of cells can reach Secrets Manager before any machine starts."
  }
}

run "every_role_reaches_session_manager_if_it_is_enabled" {
  command = plan
  module {
    source = "./modules/network"
  }
  variables {
    session_manager = true
  }

  assert {
    condition = [for endpoint in aws_vpc_endpoint.sessions : endpoint.service_name if endpoint.private_dns_enabled] == [
      "com.amazonaws.eu-west-1.ssm", "com.amazonaws.eu-west-1.ssmmessages"
    ]
    error_message = "The agent needs both endpoints."
  }
  assert {
    condition = (
      keys(aws_vpc_security_group_ingress_rule.sessions) == ["cell", "control", "router"] &&
      keys(aws_vpc_security_group_egress_rule.sessions) == ["cell", "control", "router"] && output.network.session_manager
    )
    error_message = "Both ends allow the connections, and the other modules are told."
  }
}
