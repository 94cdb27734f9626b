# The endpoints through which instances connect to Session Manager, so that operators can open a shell without an open port.

locals {
  # Every machine is in one of these groups.
  session_groups = { for role, group in aws_security_group.outbound : role => group.id if var.session_manager }
}

resource "aws_security_group" "sessions" {
  count       = var.session_manager ? 1 : 0
  name_prefix = "${var.name}-sessions-"
  description = "The endpoints of Session Manager"
  vpc_id      = aws_vpc.fleet.id
  tags        = merge(var.tags, { Name = "${var.name}-sessions" })

  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_vpc_endpoint" "sessions" {
  for_each            = toset(var.session_manager ? ["ssm", "ssmmessages"] : [])
  vpc_id              = aws_vpc.fleet.id
  service_name        = "com.amazonaws.${data.aws_region.here.region}.${each.key}"
  vpc_endpoint_type   = "Interface"
  private_dns_enabled = true
  subnet_ids          = [for az in local.azs : aws_subnet.private["router/${az}"].id]
  security_group_ids  = aws_security_group.sessions[*].id
  tags                = merge(var.tags, { Name = "${var.name}-${each.key}" })
}

resource "aws_vpc_security_group_ingress_rule" "sessions" {
  for_each                     = local.session_groups
  security_group_id            = aws_security_group.sessions[0].id
  referenced_security_group_id = each.value
  ip_protocol                  = "tcp"
  from_port                    = 443
  to_port                      = 443
  description                  = "Session Manager"
  tags                         = var.tags
}

resource "aws_vpc_security_group_egress_rule" "sessions" {
  for_each                     = local.session_groups
  security_group_id            = each.value
  referenced_security_group_id = aws_security_group.sessions[0].id
  ip_protocol                  = "tcp"
  from_port                    = 443
  to_port                      = 443
  description                  = "Session Manager"
  tags                         = var.tags
}
