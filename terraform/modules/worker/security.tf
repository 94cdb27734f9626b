# A worker accepts only health checks. Rules cannot refer to a security group in another region, so workers there use address ranges.

resource "aws_security_group" "worker" {
  name_prefix            = "${var.name}-worker-"
  description            = "Transfer workers"
  vpc_id                 = var.network.vpc_id
  revoke_rules_on_delete = true
  tags                   = merge(local.tags, { Name = "${var.name}-worker" })

  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_vpc_security_group_ingress_rule" "health" {
  count                        = length(var.remote_cidrs) == 0 ? 1 : 0
  security_group_id            = aws_security_group.worker.id
  referenced_security_group_id = var.control_plane.security_group_id
  ip_protocol                  = "tcp"
  from_port                    = local.admin_port
  to_port                      = local.admin_port
  description                  = "health checks"
  tags                         = local.tags
}

resource "aws_vpc_security_group_egress_rule" "health" {
  count                        = length(var.remote_cidrs) == 0 ? 1 : 0
  security_group_id            = var.control_plane.security_group_id
  referenced_security_group_id = aws_security_group.worker.id
  ip_protocol                  = "tcp"
  from_port                    = local.admin_port
  to_port                      = local.admin_port
  description                  = "health checks of workers"
  tags                         = local.tags
}

resource "aws_vpc_security_group_ingress_rule" "remote" {
  for_each          = toset(var.remote_cidrs)
  security_group_id = aws_security_group.worker.id
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = local.admin_port
  to_port           = local.admin_port
  description       = "health checks"
  tags              = local.tags
}

resource "aws_vpc_security_group_egress_rule" "remote" {
  for_each          = toset(var.remote_cidrs)
  security_group_id = aws_security_group.worker.id
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 9001
  to_port           = 9002
  description       = "the APIs of cells and the control plane"
  tags              = local.tags
}

resource "aws_vpc_security_group_egress_rule" "enrolment" {
  for_each          = toset(var.control_plane.enrolment == null ? [] : var.remote_cidrs)
  security_group_id = aws_security_group.worker.id
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 9004
  to_port           = 9004
  description       = "certificates"
  tags              = local.tags
}

resource "aws_vpc_security_group_ingress_rule" "secrets" {
  security_group_id            = var.network.secrets_security_group_id
  referenced_security_group_id = aws_security_group.worker.id
  ip_protocol                  = "tcp"
  from_port                    = 443
  to_port                      = 443
  description                  = "Secrets Manager"
  tags                         = local.tags
}

resource "aws_vpc_security_group_egress_rule" "secrets" {
  security_group_id            = aws_security_group.worker.id
  referenced_security_group_id = var.network.secrets_security_group_id
  ip_protocol                  = "tcp"
  from_port                    = 443
  to_port                      = 443
  description                  = "Secrets Manager"
  tags                         = local.tags
}

resource "aws_vpc_security_group_egress_rule" "s3" {
  security_group_id = aws_security_group.worker.id
  prefix_list_id    = var.network.s3_prefix_list_id
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
  description       = "the build and backups, in S3"
  tags              = local.tags
}
