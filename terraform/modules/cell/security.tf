# A node accepts connections only from routers (S3), from the control plane (admin, and S3 for certification) and from nodes of its cell (peer).
# Transfer workers share the control plane's group, except for those in other regions.
# There are no rules between cells.
#
# A security group holds 60 rules in each direction, so a cell adds rules only to its own. The groups at the other end allow the subnets of cells.

resource "aws_security_group" "cell" {
  name_prefix            = "${local.name}-"
  description            = "Nodes of cell ${var.cell}"
  vpc_id                 = var.network.vpc_id
  revoke_rules_on_delete = true
  tags                   = merge(local.tags, { Name = local.name })

  lifecycle {
    create_before_destroy = true
  }
}

locals {
  cell = aws_security_group.cell.id
  ingress = {
    router-s3     = { from = var.router_security_group_id, port = local.ports.s3, why = "requests of tenants" }
    control-admin = { from = var.control_plane.security_group_id, port = local.ports.admin, why = "accounts, keys, health" }
    control-s3    = { from = var.control_plane.security_group_id, port = local.ports.s3, why = "the load that certifies" }
    peer          = { from = local.cell, port = local.ports.peer, why = "Raft and chunks" }
  }
  egress = merge(local.enrols ? { enrolment = { to = var.control_plane.security_group_id, port = 9004, why = "certificates" } } : {}, {
    peer    = { to = local.cell, port = local.ports.peer, why = "Raft and chunks" }
    claims  = { to = var.control_plane.security_group_id, port = 9002, why = "claims of bucket names" }
    secrets = { to = var.network.secrets_security_group_id, port = 443, why = "Secrets Manager" }
  })
}

resource "aws_vpc_security_group_ingress_rule" "flow" {
  for_each                     = local.ingress
  security_group_id            = local.cell
  referenced_security_group_id = each.value.from
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
  description                  = "${each.value.why} (${var.cell})"
  tags                         = local.tags
}

resource "aws_vpc_security_group_egress_rule" "flow" {
  for_each                     = local.egress
  security_group_id            = local.cell
  referenced_security_group_id = each.value.to
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
  description                  = "${each.value.why} (${var.cell})"
  tags                         = local.tags
}

resource "aws_vpc_security_group_egress_rule" "builds" {
  security_group_id = local.cell
  prefix_list_id    = var.network.s3_prefix_list_id
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
  description       = "the build, from S3 (${var.cell})"
  tags              = local.tags
}

resource "aws_vpc_security_group_ingress_rule" "workers" {
  for_each          = toset(var.control_plane.worker_cidrs)
  security_group_id = local.cell
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = local.ports.admin
  to_port           = local.ports.admin
  description       = "workers in other regions (${var.cell})"
  tags              = local.tags
}
