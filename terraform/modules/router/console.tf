# The web console, on its own port of the load balancer. It exists if the fleet file has [console].

locals {
  console = var.fleet_file.router.console
  # The default of `console.s3_url`. Without it, the console would send browsers to the routers' own port.
  has_s3_url     = can(regex("(?m)^\\s*s3_url\\s*=", local.console.keys))
  default_s3_url = local.has_s3_url ? null : try("https://${var.domains[0]}", null)
}

resource "aws_lb_target_group" "console" {
  count                = local.console == null ? 0 : 1
  name                 = "${var.name}-console"
  port                 = local.ports.console
  protocol             = "TLS"
  target_type          = "instance"
  vpc_id               = var.network.vpc_id
  deregistration_delay = 60
  # The console compares the client's address with `operator_networks`.
  preserve_client_ip = true
  tags               = local.tags

  health_check {
    protocol            = "HTTPS"
    port                = "traffic-port"
    path                = "/"
    matcher             = "200"
    interval            = 10
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_lb_listener" "console" {
  count             = local.console == null ? 0 : 1
  load_balancer_arn = aws_lb.s3.arn
  port              = local.console.port
  protocol          = "TLS"
  certificate_arn   = var.certificate_arn
  ssl_policy        = aws_lb_listener.s3.ssl_policy
  tags              = local.tags

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.console[0].arn
  }

  lifecycle {
    precondition {
      condition     = local.console.port != 443
      error_message = "console.port cannot be 443, which is the port of the S3 API."
    }
    precondition {
      condition     = local.has_s3_url || local.default_s3_url != null
      error_message = "The console needs the URL of the S3 API. Set `domains`, or console.s3_url in the fleet file."
    }
  }
}

resource "aws_vpc_security_group_ingress_rule" "console" {
  for_each          = toset(local.console == null ? [] : var.client_cidrs)
  security_group_id = local.balancer
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = local.console.port
  to_port           = local.console.port
  description       = "browsers"
  tags              = local.tags
}
