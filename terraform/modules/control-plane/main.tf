# The control plane: one Raft group of three nodes in three AZs. Each node has an address and a volume that are kept when its machine is replaced.

locals {
  azs   = sort(keys(var.network.subnets.control))
  ports = { api = 9002, peer = 9003, enrolment = 9004 }
  # Whether the control plane issues the certificates of all other machines.
  enrols = var.secrets.router_token != null
  nodes  = { for at, az in local.azs : tostring(at + 1) => az }
  # Fixed addresses, because the configuration of every node contains all of them.
  address = { for node, az in local.nodes : node => cidrhost(var.network.subnets.control[az].cidr, 10) }
  apis    = [for node in sort(keys(local.nodes)) : "${local.address[node]}:${local.ports.api}"]
  tags    = merge(var.tags, { "bulkhead:role" = "control-plane" })
  restore = "restore_days = ${var.restore_days}\n"
  # Whether the fleet file has tables that `bulkhead apply` must set through the API.
  applies_file = var.fleet_file.control.applied != ""
  # How nodes of cells are started: on machines that Terraform creates or, for trials, as processes on the control plane's machine.
  provision = (
    var.stamping == null ? templatefile("${path.module}/local.toml.tftpl", { region = var.network.region }) :
    templatefile("${path.module}/stamping.toml.tftpl", {
      region = var.network.region, states = var.stamping.states, headroom = var.stamping.headroom
    })
  )
}

module "machine" {
  source              = "../machine"
  name                = "${var.name}-control"
  program             = "bulkhead-control-plane"
  region              = var.network.region
  build               = var.build
  kms_key_arn         = var.kms_key_arn
  authority           = var.secrets.authority
  session_manager     = var.network.session_manager
  new_fleet           = var.new_fleet
  issues_certificates = local.enrols
  uses_role           = length(var.backup_policy_arns) > 0
  tags                = local.tags
  tools = var.stamping == null ? {} : {
    "terraform"         = var.stamping.terraform
    "bulkhead-loadtest" = merge(var.build, { sha256 = var.stamping.loadtest_sha256 })
    "stamping.tar.gz"   = merge(var.build, { sha256 = var.stamping.archive_sha256 })
  }
  # Only one node applies the fleet file, so that two runs cannot overlap.
  final_steps = local.applies_file ? { "1" = file("${path.module}/apply.sh") } : {}
  files = merge(
    var.fleet_file.control.files,
    local.applies_file ? { "fleet/fleet.toml" = var.fleet_file.control.applied } : {},
    { "operator.env" = templatefile("${path.module}/operator.env.tftpl", { apis = local.apis }) },
    var.secrets.machine_token == null ? { "machine.token" = "retired" } : {},
    { for name, file in var.blueprint_files : "${name}.toml" => file(file) },
    var.stamping == null ? {} : {
      "fleet.json" = jsonencode({ fleet = merge(var.stamping.fleet, { boundary_arn = module.stamping[0].boundary_arn }) })
    }
  )
  secrets = merge(
    var.fleet_file.control.secrets,
    { for arn in var.secrets.worker_token[*] : "worker.token" => arn },
    { for arn in var.secrets.router_token[*] : "router.token" => arn },
    { for arn in var.secrets.machine_token[*] : "machine.token" => arn },
    { "admin.token" = var.secrets.admin_token, "peer.token" = var.secrets.peer_token, "certify.key" = var.secrets.certify_key },
  )
  configs = {
    for node, az in local.nodes : node => join("", [local.restore, var.fleet_file.control.keys, templatefile("${path.module}/config.toml.tftpl", {
      node    = node
      az      = az
      ports   = local.ports
      address = local.address[node]
      apis    = jsonencode(local.apis)
      members = "[${join(", ", [
        for other, az in local.nodes : "{ node = ${other}, az = \"${az}\", peer = \"${local.address[other]}:${local.ports.peer}\" }"
      ])}]"
    }), local.enrols ? templatefile("${path.module}/enrolment.toml.tftpl", { address = local.address[node], ports = local.ports }) : "", local.provision, var.fleet_file.control.tables])
  }
}

resource "aws_iam_role_policy_attachment" "backups" {
  count      = length(var.backup_policy_arns)
  role       = module.machine.role
  policy_arn = var.backup_policy_arns[count.index]
}

# What the control plane needs to stamp cells: rights, and endpoints of the AWS services.
module "stamping" {
  source                    = "../stamping"
  count                     = var.stamping == null ? 0 : 1
  name                      = var.name
  role                      = module.machine.role
  network                   = var.network
  image                     = var.image
  kms_key_arn               = var.kms_key_arn
  machine_token             = var.secrets.machine_token
  authority                 = var.secrets.machine_token == null ? null : var.secrets.authority
  build                     = var.stamping.fleet.build
  states                    = var.stamping.states
  control_security_group_id = aws_security_group.control.id
  router_security_group_id  = var.stamping.fleet.router_security_group_id
  tags                      = local.tags
}

resource "aws_network_interface" "node" {
  for_each        = local.nodes
  subnet_id       = var.network.subnets.control[each.value].id
  private_ips     = [local.address[each.key]]
  security_groups = concat([aws_security_group.control.id], var.network.outbound_security_group_ids[*].control)
  tags            = merge(local.tags, { Name = "${var.name}-control-${each.key}" })
}

resource "aws_ebs_volume" "data" {
  for_each          = local.nodes
  availability_zone = var.network.subnets.control[each.value].availability_zone
  type              = "gp3"
  size              = 50
  iops              = 3000
  throughput        = 125
  encrypted         = true
  kms_key_id        = var.kms_key_arn
  tags              = merge(local.tags, { Name = "${var.name}-control-${each.key}" })
}

resource "aws_instance" "node" {
  for_each             = local.nodes
  ami                  = var.image
  instance_type        = coalesce(var.instance_type, var.stamping == null ? "m6i.large" : "m6in.2xlarge")
  availability_zone    = var.network.subnets.control[each.value].availability_zone
  iam_instance_profile = module.machine.instance_profile
  user_data_base64     = module.machine.user_data_base64[each.key]
  ebs_optimized        = true
  tags                 = merge(local.tags, { Name = "${var.name}-control-${each.key}" })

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
    # A new image or build is installed by replacing node after node. An apply must not replace them all at once.
    # Instances that older modules created have `user_data`.
    ignore_changes = [ami, user_data, user_data_base64]
  }

  # At its first start a machine fetches its build and its secrets, so these rules must exist before.
  depends_on = [
    aws_vpc_security_group_ingress_rule.flow, aws_vpc_security_group_egress_rule.flow, aws_vpc_security_group_egress_rule.builds,
    aws_vpc_security_group_ingress_rule.cells, aws_vpc_security_group_egress_rule.cells,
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
