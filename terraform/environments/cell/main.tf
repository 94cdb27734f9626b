# One cell, as the control plane stamps it. It has its own Terraform state. Its secrets are created in Secrets Manager and are not in that state.

provider "aws" {
  region = var.region
}

module "secrets" {
  source      = "../../modules/secrets"
  cell        = var.cell
  kms_key_arn = var.fleet.kms_key_arn
  tags        = var.fleet.tags
}

module "cell" {
  source                   = "../../modules/cell"
  cell                     = var.cell
  blueprint_file           = var.blueprint_file
  blueprint_hash           = var.blueprint_hash
  added                    = var.added
  removed                  = var.removed
  kept_volumes             = var.kept_volumes
  network                  = var.fleet.network
  image                    = var.fleet.image
  build                    = var.fleet.build
  kms_key_arn              = var.fleet.kms_key_arn
  boundary_arn             = var.fleet.boundary_arn
  domains                  = var.fleet.domains
  control_plane            = var.fleet.control_plane
  router_security_group_id = var.fleet.router_security_group_id
  tags                     = var.fleet.tags
  secrets                  = merge(module.secrets.arns, { machine_token = var.fleet.machine_token, authority = var.fleet.authority })
}
