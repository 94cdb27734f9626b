# A fleet: network, control plane, routers, workers, and the cells of the variable `cells`. All cells use the same module. Another entry creates another cell
# and changes no existing one.

provider "aws" {
  region = var.region
}

locals {
  tags = { "bulkhead:fleet" = "example" }
  build = {
    for program, sha256 in {
      cell = var.builds.cell_sha256, router = var.builds.router_sha256, control-plane = var.builds.control_plane_sha256
    } : program => { version = var.builds.version, source = var.builds.source, sha256 = sha256 }
  }
  # Secrets that routers and cells share with the control plane.
  common = { router_token = var.secrets.router_token, machine_token = var.secrets.machine_token, authority = var.secrets.authority }
  # What all cells that the control plane stamps have in common.
  fleet = {
    network                  = module.network.network
    control_plane            = module.control_plane.control_plane
    router_security_group_id = module.router.router.security_group_id
    image                    = var.image
    build                    = local.build["cell"]
    kms_key_arn              = var.kms_key_arn
    machine_token            = var.secrets.machine_token
    authority                = var.secrets.authority
    domains                  = var.domains
    tags                     = local.tags
  }
}

module "fleet_file" {
  source  = "../../modules/fleet-file"
  count   = var.fleet_file == null ? 0 : 1
  path    = var.fleet_file.path
  secrets = var.fleet_file.secrets
}

module "network" {
  source             = "../../modules/network"
  name               = "bulkhead"
  availability_zones = var.availability_zones
  outbound           = var.outbound
  transit_gateway    = var.transit_gateway
  session_manager    = var.session_manager
  tags               = local.tags
}

module "control_plane" {
  source             = "../../modules/control-plane"
  name               = "bulkhead"
  network            = module.network.network
  image              = var.image
  build              = local.build["control-plane"]
  kms_key_arn        = var.kms_key_arn
  blueprint_files    = { aws-small = "${path.module}/../../../blueprints/aws-small.toml" }
  operator_cidrs     = var.operator_cidrs
  worker_cidrs       = var.worker_cidrs
  secrets            = var.secrets
  new_fleet          = var.new_fleet
  restore_days       = 7
  fleet_file         = one(module.fleet_file[*].fleet_file)
  backup_policy_arns = var.backup_policy_arns
  stamping           = one([for stamping in var.stamping[*] : merge(stamping, { fleet = local.fleet })])
  tags               = local.tags
}

module "router" {
  source          = "../../modules/router"
  name            = "bulkhead"
  network         = module.network.network
  image           = var.image
  build           = local.build["router"]
  kms_key_arn     = var.kms_key_arn
  certificate_arn = var.certificate_arn
  client_cidrs    = var.client_cidrs
  domains         = var.domains
  control_plane   = module.control_plane.control_plane
  secrets         = local.common
  fleet_file      = one(module.fleet_file[*].fleet_file)
  tls_to_routers  = var.tls_to_routers
  tags            = local.tags
}

module "worker" {
  source             = "../../modules/worker"
  count              = var.workers == null ? 0 : 1
  name               = "bulkhead"
  workers            = var.workers.count
  network            = module.network.network
  image              = var.image
  build              = { version = var.builds.version, source = var.builds.source, sha256 = var.workers.sha256 }
  kms_key_arn        = var.kms_key_arn
  control_plane      = module.control_plane.control_plane
  secrets            = var.secrets
  backup_policy_arns = var.workers.backup_policy_arns
  fleet_file         = one(module.fleet_file[*].fleet_file)
  tags               = local.tags
}

module "cell" {
  source                   = "../../modules/cell"
  for_each                 = var.cells
  cell                     = each.key
  blueprint_file           = "${path.module}/blueprints/${each.value.blueprint}.json"
  blueprint_hash           = each.value.blueprint_hash
  added                    = each.value.added
  removed                  = each.value.removed
  network                  = module.network.network
  image                    = var.image
  build                    = local.build["cell"]
  kms_key_arn              = var.kms_key_arn
  domains                  = var.domains
  control_plane            = module.control_plane.control_plane
  router_security_group_id = module.router.router.security_group_id
  secrets                  = merge(each.value.secrets, local.common)
  tags                     = local.tags
}
