# The first-boot scripts of a fleet with a fleet file. The test only evaluates them, and creates nothing.

terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

variable "control_plane" {
  type = object({ api = list(string), enrolment = list(string), security_group_id = optional(string, "sg-control") })
}

locals {
  secret = "arn:aws:secretsmanager:eu-west-1:123456789012:secret"
  secrets = {
    for name in ["admin_token", "router_token", "worker_token", "peer_token", "certify_key", "authority"] : name => "${local.secret}:${name}"
  }
  network = {
    vpc_id = "vpc-0"
    region = "eu-west-1"
    subnets = {
      for role in ["cell", "router", "control"] : role => {
        for at, az in ["a", "b", "c"] : "az-${az}" => { id = "subnet-0", cidr = "127.0.${at}.0/28", availability_zone = "eu-west-1${az}" }
      }
    }
    s3_prefix_list_id         = "pl-0"
    secrets_security_group_id = "sg-secrets"
  }
  image   = "ami-0123456789abcdef0"
  build   = { version = "0.1.0", source = "s3://builds/bulkhead", sha256 = sha256("") }
  key     = "arn:aws:kms:eu-west-1:123456789012:key/0"
  scripts = { router = module.router.user_data, control = module.control_plane.user_data["1"], worker = module.worker.user_data["eu-west-1-1"] }
}

module "fleet_file" {
  source  = "./modules/fleet-file"
  path    = "fleet-files/fleet.toml"
  secrets = { for name in ["sso.secret", "backup.key", "backup.credentials"] : name => "${local.secret}:${name}" }
}

module "control_plane" {
  source          = "./modules/control-plane"
  name            = "bulkhead"
  network         = local.network
  image           = local.image
  build           = local.build
  kms_key_arn     = local.key
  secrets         = local.secrets
  fleet_file      = module.fleet_file.fleet_file
  blueprint_files = {}
  operator_cidrs  = []
}

module "router" {
  source          = "./modules/router"
  name            = "bulkhead"
  network         = local.network
  image           = local.image
  build           = local.build
  kms_key_arn     = local.key
  secrets         = local.secrets
  fleet_file      = module.fleet_file.fleet_file
  control_plane   = var.control_plane
  certificate_arn = "arn:aws:acm:eu-west-1:123456789012:certificate/0"
  client_cidrs    = ["127.0.0.0/8"]
  domains         = ["s3.example.org"]
}

module "worker" {
  source        = "./modules/worker"
  name          = "bulkhead"
  network       = local.network
  image         = local.image
  build         = local.build
  kms_key_arn   = local.key
  secrets       = local.secrets
  fleet_file    = module.fleet_file.fleet_file
  control_plane = var.control_plane
}
