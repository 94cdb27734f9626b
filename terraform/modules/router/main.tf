# Routers in three AZs behind a network load balancer. A router stores only its routing table, so a broken machine is simply replaced.

locals {
  azs    = sort(keys(var.network.subnets.router))
  enrols = var.control_plane.enrolment != null
  ports  = { s3 = 9000, admin = 9001, console = 9009, s3_tls = 9443 }
  tags   = merge(var.tags, { "bulkhead:role" = "router" })
}

module "machine" {
  source          = "../machine"
  name            = "${var.name}-router"
  program         = "bulkhead-router"
  region          = var.network.region
  build           = var.build
  kms_key_arn     = var.kms_key_arn
  authority       = var.secrets.authority
  session_manager = var.network.session_manager
  tags            = local.tags
  enrolment       = { addresses = var.control_plane.enrolment, role = "router", token_file = "router.token" }
  files           = merge(var.fleet_file.router.files, local.enrols ? { "machine.token" = "retired" } : {})
  secrets = merge(
    var.fleet_file.router.secrets, local.enrols ? { "router.token" = var.secrets.router_token } : { "machine.token" = var.secrets.machine_token }
  )
  keeps_data = false
  configs = {
    router = join("", [templatefile("${path.module}/config.toml.tftpl", {
      ports                      = local.ports
      control_plane              = jsonencode(var.control_plane.api)
      domains                    = jsonencode(var.domains)
      website_domains            = jsonencode(var.website_domains)
      connections_per_source_max = var.connections_per_source_max
    }), templatefile("${path.module}/tls.toml.tftpl", { ports = local.ports, console = local.console, s3_url = local.default_s3_url })])
  }
}

# EC2 Auto Scaling launches machines with a service-linked role, which needs a grant for the KMS key of their volumes. Each fleet has its own role,
# because the account's default one may not exist yet.
resource "aws_iam_service_linked_role" "launch" {
  aws_service_name = "autoscaling.amazonaws.com"
  # A role's name has at most 64 characters, of which AWS sets 29. It must be unique in all regions.
  custom_suffix = substr("${var.network.region}-${var.name}", 0, 35)
  description   = "Launches the routers of ${var.name}"
  tags          = local.tags
}

resource "aws_kms_grant" "launch" {
  name              = "${var.name}-router"
  key_id            = var.kms_key_arn
  grantee_principal = aws_iam_service_linked_role.launch.arn
  operations = [
    "CreateGrant", "Decrypt", "DescribeKey", "Encrypt", "GenerateDataKey", "GenerateDataKeyWithoutPlaintext", "ReEncryptFrom", "ReEncryptTo",
  ]
}

resource "aws_launch_template" "router" {
  name_prefix                          = "${var.name}-router-"
  image_id                             = var.image
  instance_type                        = var.instance_type
  instance_initiated_shutdown_behavior = "terminate"
  user_data                            = module.machine.user_data_base64["router"]
  ebs_optimized                        = true
  update_default_version               = true
  tags                                 = local.tags

  iam_instance_profile {
    name = module.machine.instance_profile
  }

  network_interfaces {
    device_index                = 0
    associate_public_ip_address = false
    security_groups             = concat([aws_security_group.router.id], var.network.outbound_security_group_ids[*].router)
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  # The root volume, and one for the saved routing table.
  dynamic "block_device_mappings" {
    for_each = { "/dev/xvda" = 20, "/dev/sdf" = 10 }
    content {
      device_name = block_device_mappings.key
      ebs {
        volume_type = "gp3"
        volume_size = block_device_mappings.value
        encrypted   = true
        kms_key_id  = var.kms_key_arn
      }
    }
  }

  tag_specifications {
    resource_type = "instance"
    tags          = merge(local.tags, { Name = "${var.name}-router" })
  }
}

# One group per AZ, so that a lost machine is replaced in the same AZ.
#
# A machine is replaced if EC2 reports it broken or it has terminated, but not if the load balancer reports its router unhealthy. A router is unhealthy
# while it has no routing table: until the first cell is active, or the control plane is back. A new machine would not change that.
resource "aws_autoscaling_group" "router" {
  for_each                = toset(local.azs)
  name_prefix             = "${var.name}-router-${each.key}-"
  vpc_zone_identifier     = [var.network.subnets.router[each.key].id]
  min_size                = var.routers_per_az
  max_size                = var.routers_per_az
  desired_capacity        = var.routers_per_az
  health_check_type       = "EC2"
  target_group_arns       = concat([aws_lb_target_group.s3.arn, aws_lb_target_group.s3_tls.arn], aws_lb_target_group.console[*].arn)
  service_linked_role_arn = aws_kms_grant.launch.grantee_principal
  # A new build is rolled out by hand, AZ by AZ: new instances use the latest template.
  launch_template {
    id      = aws_launch_template.router.id
    version = "$Latest"
  }

  dynamic "tag" {
    for_each = local.tags
    content {
      key                 = tag.key
      value               = tag.value
      propagate_at_launch = true
    }
  }

  # At its first start a machine fetches its build and its secrets, so these rules must exist before.
  depends_on = [
    aws_vpc_security_group_ingress_rule.flow, aws_vpc_security_group_egress_rule.flow, aws_vpc_security_group_egress_rule.builds,
  ]
}

resource "aws_lb" "s3" {
  name                             = "${var.name}-s3"
  load_balancer_type               = "network"
  internal                         = true
  subnets                          = [for az in local.azs : var.network.subnets.router[az].id]
  security_groups                  = [aws_security_group.balancer.id]
  enable_cross_zone_load_balancing = true
  tags                             = local.tags
}

resource "aws_lb_target_group" "s3" {
  name                 = "${var.name}-s3"
  port                 = local.ports.s3
  protocol             = "TCP"
  target_type          = "instance"
  vpc_id               = var.network.vpc_id
  deregistration_delay = 60
  # Routers limit the connections of each client address.
  preserve_client_ip = true
  tags               = local.tags

  # The load balancer has no client certificate, so it checks the S3 port. A router refuses a request without access key and bucket with 403, or
  # with 503 while it has no routing table.
  health_check {
    protocol            = "HTTP"
    port                = "traffic-port"
    path                = "/"
    matcher             = "403"
    interval            = 10
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

# A router knows that a client used TLS only if the load balancer uses it too. The load balancer does not verify certificates, so routers present
# their own. Both groups always exist, so that routers are registered before `tls_to_routers` switches the listener.
resource "aws_lb_target_group" "s3_tls" {
  name                 = "${var.name}-s3-tls"
  port                 = local.ports.s3_tls
  protocol             = "TLS"
  target_type          = "instance"
  vpc_id               = var.network.vpc_id
  deregistration_delay = 60
  preserve_client_ip   = true
  tags                 = local.tags

  health_check {
    protocol            = "HTTPS"
    port                = "traffic-port"
    path                = "/"
    matcher             = "403"
    interval            = 10
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_lb_listener" "s3" {
  load_balancer_arn = aws_lb.s3.arn
  port              = 443
  protocol          = "TLS"
  certificate_arn   = var.certificate_arn
  ssl_policy        = "ELBSecurityPolicy-TLS13-1-2-2021-06"
  tags              = local.tags

  default_action {
    type             = "forward"
    target_group_arn = var.tls_to_routers ? aws_lb_target_group.s3_tls.arn : aws_lb_target_group.s3.arn
  }
}
