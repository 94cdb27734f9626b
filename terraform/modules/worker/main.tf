# The transfer workers of one region. A worker stores nothing, and has neither an admin token nor the machine token.

locals {
  azs        = sort(keys(var.network.subnets.router))
  admin_port = 9008
  workers    = { for at in range(var.workers) : "${var.network.region}-${at + 1}" => element(local.azs, at) }
  tags       = merge(var.tags, { "bulkhead:role" = "worker" })
}

module "machine" {
  source          = "../machine"
  name            = "${var.name}-worker"
  program         = "bulkhead-worker"
  region          = var.network.region
  build           = var.build
  kms_key_arn     = var.kms_key_arn
  authority       = var.secrets.authority
  session_manager = var.network.session_manager
  enrolment       = { addresses = var.control_plane.enrolment, role = "worker", token_file = "worker.token" }
  files           = var.fleet_file.worker.files
  secrets         = merge(var.fleet_file.worker.secrets, { "worker.token" = var.secrets.worker_token })
  uses_role       = length(var.backup_policy_arns) > 0
  tags            = local.tags
  configs = {
    for name in keys(local.workers) : name => templatefile("${path.module}/config.toml.tftpl", {
      name = name, region = var.network.region, port = local.admin_port, control_plane = jsonencode(var.control_plane.api)
    })
  }
}

resource "aws_iam_role_policy_attachment" "backups" {
  count      = length(var.backup_policy_arns)
  role       = module.machine.role
  policy_arn = var.backup_policy_arns[count.index]
}

resource "aws_instance" "worker" {
  for_each             = local.workers
  ami                  = var.image
  instance_type        = var.instance_type
  subnet_id            = var.network.subnets.router[each.value].id
  iam_instance_profile = module.machine.instance_profile
  user_data_base64     = module.machine.user_data_base64[each.key]
  tags                 = merge(local.tags, { Name = "${var.name}-worker-${each.key}" })
  # The control plane's groups give access to backup targets, and to existing cells without an apply of each cell.
  vpc_security_group_ids = concat(
    [aws_security_group.worker.id], var.control_plane.security_group_id[*], var.network.outbound_security_group_ids[*].control
  )

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  root_block_device {
    volume_type = "gp3"
    volume_size = 20
    encrypted   = true
    kms_key_id  = var.kms_key_arn
  }

  # The first-boot script requires a data volume.
  ebs_block_device {
    device_name = "/dev/sdf"
    volume_type = "gp3"
    volume_size = 1
    encrypted   = true
    kms_key_id  = var.kms_key_arn
  }

  lifecycle {
    # Rollouts install new builds. An apply must not restart all workers at once.
    ignore_changes = [ami, user_data_base64]
  }

  # At its first start a machine fetches its build and its secrets, so these rules must exist before.
  depends_on = [
    aws_vpc_security_group_ingress_rule.secrets, aws_vpc_security_group_egress_rule.secrets, aws_vpc_security_group_egress_rule.s3,
  ]
}
