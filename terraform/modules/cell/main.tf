# One cell: the nodes of its blueprint in three AZs. Each node has an address and a volume that are kept when its machine is replaced.
#
# All sizes and numbers of a cell come from its blueprint.

locals {
  blueprint = jsondecode(trimspace(file(var.blueprint_file)))
  machine   = local.blueprint.machine
  name      = "bulkhead-${var.cell}"
  tags      = merge(var.tags, { "bulkhead:cell" = var.cell, "bulkhead:blueprint" = var.blueprint_hash })
  ports     = { s3 = 9000, admin = 9001, peer = 9002 }
  enrols    = terraform_data.requests_certificates.input
  spreads   = local.blueprint.topology.nodes_per_az + 1 <= 7

  # Numbered AZ by AZ in turn, as the control plane does: nodes 1 to 3 are in three AZs.
  planned = {
    for at in range(3 * local.blueprint.topology.nodes_per_az) : tostring(at + 1) => local.blueprint.topology.azs[at % 3]
  }
  nodes = { for node, az in merge(local.planned, var.added) : node => az if !contains(var.removed, node) }
}

# A cell keeps the choice that it was created with, because nodes with a role refuse peers that have none.
resource "terraform_data" "requests_certificates" {
  input = var.control_plane.enrolment != null

  lifecycle {
    ignore_changes = [input]
  }
}

module "machine" {
  source          = "../machine"
  name            = local.name
  program         = "bulkhead-cell"
  region          = var.network.region
  build           = var.build
  kms_key_arn     = var.kms_key_arn
  authority       = var.secrets.authority
  session_manager = var.network.session_manager
  tags            = local.tags
  # The control plane may create roles only below this path, and only within the permissions boundary.
  path         = "/bulkhead/cells/"
  boundary_arn = var.boundary_arn
  enrolment    = { addresses = local.enrols ? var.control_plane.enrolment : null, role = "node.${var.cell}", token_file = "admin.token" }
  files        = merge({ "blueprint.json" = trimspace(file(var.blueprint_file)) }, local.enrols ? { "machine.token" = "retired" } : {})
  secrets = merge(local.enrols ? {} : { "machine.token" = var.secrets.machine_token }, {
    "admin.token" = var.secrets.admin_token
    "peer.token"  = var.secrets.peer_token
    "cell.key"    = var.secrets.cell_key
  })
  configs = {
    for node, az in local.nodes : node => templatefile("${path.module}/config.toml.tftpl", {
      cell          = var.cell
      node          = node
      az            = az
      ports         = local.ports
      control_plane = jsonencode(var.control_plane.api)
      region        = var.network.region
      domains       = jsonencode(var.domains)
    })
  }
}

# The nodes of an AZ are on different racks. AWS allows that for seven machines per AZ, of which one is reserved for a replacement. More nodes are
# spread over seven partitions that share no rack.
resource "aws_placement_group" "cell" {
  name            = local.name
  strategy        = local.spreads ? "spread" : "partition"
  partition_count = local.spreads ? null : 7
  tags            = local.tags

  lifecycle {
    # A change of the strategy would replace the group, and all machines at once.
    ignore_changes = [strategy, partition_count]
  }
}

# A node keeps its address when its machine is replaced.
resource "aws_network_interface" "node" {
  for_each        = local.nodes
  subnet_id       = var.network.subnets.cell[each.value].id
  security_groups = concat([aws_security_group.cell.id], var.network.outbound_security_group_ids[*].cell)
  tags            = merge(local.tags, { Name = "${local.name}-${each.key}" })

  lifecycle {
    precondition {
      condition     = contains(local.blueprint.topology.azs, each.value)
      error_message = "Node ${each.key} of cell ${var.cell} is to be in AZ ${each.value}, which its blueprint does not have."
    }
    precondition {
      condition     = !contains(keys(var.added), each.key) || !contains(keys(local.planned), each.key)
      error_message = "Node ${each.key} of cell ${var.cell} is added under an id that the cell began with: an id is never used twice."
    }
  }
}

resource "aws_ebs_volume" "data" {
  for_each          = merge(var.kept_volumes, local.nodes)
  availability_zone = var.network.subnets.cell[each.value].availability_zone
  type              = local.machine.volume.kind
  size              = local.machine.volume.bytes / 1073741824
  iops              = local.machine.volume.iops
  throughput        = try(local.machine.volume.throughput_bytes / 1048576, null)
  encrypted         = true
  kms_key_id        = var.kms_key_arn
  tags              = merge(local.tags, { Name = "${local.name}-${each.key}" })
}

resource "aws_instance" "node" {
  for_each                = local.nodes
  ami                     = var.image
  instance_type           = local.machine.instance_type
  availability_zone       = var.network.subnets.cell[each.value].availability_zone
  placement_group         = aws_placement_group.cell.name
  iam_instance_profile    = module.machine.instance_profile
  user_data_base64        = module.machine.user_data_base64[each.key]
  ebs_optimized           = true
  disable_api_termination = false
  tags                    = merge(local.tags, { Name = "${local.name}-${each.key}", "bulkhead:node" = each.key })

  network_interface {
    device_index         = 0
    network_interface_id = aws_network_interface.node[each.key].id
  }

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

  lifecycle {
    # A new image or build is installed by replacing node after node while the others serve. An apply must not replace them all at once.
    # Instances that older modules created have `user_data`.
    ignore_changes = [ami, user_data, user_data_base64]
  }

  # At its first start a machine fetches its build and its secrets, so these rules must exist before.
  depends_on = [
    aws_vpc_security_group_ingress_rule.flow, aws_vpc_security_group_egress_rule.flow, aws_vpc_security_group_egress_rule.builds,
  ]
}

resource "aws_volume_attachment" "data" {
  for_each    = local.nodes
  device_name = "/dev/sdf"
  instance_id = aws_instance.node[each.key].id
  volume_id   = aws_ebs_volume.data[each.key].id
  # EC2 cannot safely detach a volume that is still mounted.
  stop_instance_before_detaching = true
}
