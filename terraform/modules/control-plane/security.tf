# The control plane accepts connections from its own nodes, from cells and from operators. The router module adds the rules for routers.

resource "aws_security_group" "control" {
  name_prefix            = "${var.name}-control-"
  description            = "The control plane"
  vpc_id                 = var.network.vpc_id
  revoke_rules_on_delete = true
  tags                   = merge(local.tags, { Name = "${var.name}-control" })

  lifecycle {
    create_before_destroy = true
  }
}

locals {
  control = aws_security_group.control.id
  flows = merge(local.enrols ? { enrolment = { from = local.control, to = local.control, port = local.ports.enrolment, why = "certificates of workers" } } : {}, {
    peer    = { from = local.control, to = local.control, port = local.ports.peer, why = "Raft" }
    api     = { from = local.control, to = local.control, port = local.ports.api, why = "the API of the leader" }
    secrets = { from = local.control, to = var.network.secrets_security_group_id, port = 443, why = "Secrets Manager" }
  })
}

resource "aws_vpc_security_group_ingress_rule" "flow" {
  for_each                     = local.flows
  security_group_id            = each.value.to
  referenced_security_group_id = each.value.from
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
  description                  = each.value.why
  tags                         = local.tags
}

resource "aws_vpc_security_group_egress_rule" "flow" {
  for_each                     = local.flows
  security_group_id            = each.value.from
  referenced_security_group_id = each.value.to
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
  description                  = each.value.why
  tags                         = local.tags
}

resource "aws_vpc_security_group_ingress_rule" "operators" {
  for_each          = toset(var.operator_cidrs)
  security_group_id = local.control
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = local.ports.api
  to_port           = local.ports.api
  description       = "operators"
  tags              = local.tags
}

resource "aws_vpc_security_group_egress_rule" "builds" {
  security_group_id = local.control
  prefix_list_id    = var.network.s3_prefix_list_id
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
  description       = "the build, from S3"
  tags              = local.tags
}

# EC2 refuses a second rule for a range that `operator_cidrs` already lists.
resource "aws_vpc_security_group_ingress_rule" "cells" {
  for_each          = { for az, subnet in var.network.subnets.cell : az => subnet if !contains(var.operator_cidrs, subnet.cidr) }
  security_group_id = local.control
  cidr_ipv4         = each.value.cidr
  ip_protocol       = "tcp"
  from_port         = local.ports.api
  to_port           = local.ports.api
  description       = "claims of bucket names"
  tags              = local.tags
}

resource "aws_vpc_security_group_ingress_rule" "enrolment" {
  for_each          = local.enrols ? merge({ for az, subnet in var.network.subnets.cell : az => subnet.cidr }, { for range in var.worker_cidrs : range => range }) : {}
  security_group_id = local.control
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = local.ports.enrolment
  to_port           = local.ports.enrolment
  description       = "certificates of cells and workers"
  tags              = local.tags
}

resource "aws_vpc_security_group_egress_rule" "cells" {
  for_each          = var.network.subnets.cell
  security_group_id = local.control
  cidr_ipv4         = each.value.cidr
  ip_protocol       = "tcp"
  from_port         = 9000
  to_port           = 9001
  description       = "the S3 and admin APIs of cells"
  tags              = local.tags
}

resource "aws_vpc_security_group_ingress_rule" "workers" {
  for_each          = toset(setsubtract(var.worker_cidrs, var.operator_cidrs))
  security_group_id = local.control
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = local.ports.api
  to_port           = local.ports.api
  description       = "workers in other regions"
  tags              = local.tags
}

resource "aws_vpc_security_group_egress_rule" "workers" {
  for_each          = toset(var.worker_cidrs)
  security_group_id = local.control
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 9008
  to_port           = 9008
  description       = "health checks of workers in other regions"
  tags              = local.tags
}
