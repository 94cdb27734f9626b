variable "new_fleet" {
  description = "True for the first apply only: the control plane begins a new fleet."
  type        = bool
  default     = false
}

variable "region" {
  description = "The region of the fleet."
  type        = string
  default     = "eu-west-1"
}

variable "availability_zones" {
  description = "The AZs of the blueprints, each with its zone in the region."
  type        = map(string)
  default     = { az-a = "eu-west-1a", az-b = "eu-west-1b", az-c = "eu-west-1c" }
}

variable "image" {
  description = "The id of an image of Amazon Linux 2023.7 or later."
  type        = string
}

variable "builds" {
  description = "Version and location of the binaries (s3://BUCKET/PREFIX, followed by /VERSION/BINARY), and the SHA-256 of each."
  type = object({
    version              = string
    source               = string
    cell_sha256          = string
    router_sha256        = string
    control_plane_sha256 = string
  })
}

variable "kms_key_arn" {
  description = "ARN of the KMS key that encrypts volumes and secrets."
  type        = string
}

variable "certificate_arn" {
  description = "ARN of the S3 endpoint's certificate in ACM."
  type        = string
}

variable "domains" {
  description = "Base domains of virtual-hosted-style requests, for example s3.example.org."
  type        = list(string)
  default     = []
}

variable "client_cidrs" {
  description = "Address ranges of clients."
  type        = list(string)
}

variable "operator_cidrs" {
  description = "Address ranges from which operators call the control plane."
  type        = list(string)
}

variable "secrets" {
  description = "ARNs of secrets in Secrets Manager: the control plane's tokens, the key that signs certifications of cells, and the fleet's CA."
  type = object({
    admin_token   = string
    router_token  = optional(string)
    machine_token = optional(string)
    peer_token    = string
    certify_key   = string
    authority     = string
    worker_token  = optional(string)
  })
}

variable "workers" {
  description = "Transfer workers beside the control plane: the SHA-256 of bulkhead-worker, their number, and IAM policies for the backup target. Null: the control plane runs transfers itself."
  type = object({
    sha256             = string
    count              = optional(number, 2)
    backup_policy_arns = optional(list(string), [])
  })
  default = null

  validation {
    condition     = var.workers == null || var.secrets.worker_token != null
    error_message = "workers requires secrets.worker_token."
  }
}

variable "worker_cidrs" {
  description = "Address ranges of transfer workers in other regions."
  type        = list(string)
  default     = []
}

variable "stamping" {
  description = "Lets the control plane stamp cells: see the same variable of the control-plane module. Without it the fleet serves no tenants, because a control plane uses only cells that it has stamped."
  type = object({
    loadtest_sha256 = string
    archive_sha256  = string
    terraform = object({
      version = string
      source  = string
      sha256  = string
    })
    states = object({
      bucket = string
      prefix = string
    })
    headroom = object({
      floor_percent = number
      cells_max     = number
      blueprint     = string
    })
  })
  default = null
}

variable "cells" {
  description = "Cells by name: name of the blueprint, its hash when the cell was requested, ARNs of the cell's secrets, and added and removed nodes as in the cell module."
  type = map(object({
    blueprint      = string
    blueprint_hash = string
    secrets = object({
      admin_token = string
      peer_token  = string
      cell_key    = string
    })
    added   = optional(map(string), {})
    removed = optional(set(string), [])
  }))

  validation {
    condition     = length(var.cells) == 0 || var.secrets.router_token == null
    error_message = "With secrets.router_token, cells must be empty, because the control plane issues certificates only to the cells that it has stamped."
  }
}

variable "outbound" {
  description = "TCP connections to services outside the fleet: the role that connects (cell, router or control), and the destination's range and port."
  type        = set(object({ from = string, cidr = string, port = number }))
  default     = []
}

variable "transit_gateway" {
  description = "A transit gateway to attach the VPC to, and the address ranges to route through it."
  type        = object({ id = string, cidrs = set(string) })
  default     = null
}

variable "fleet_file" {
  description = "The fleet file, and the ARNs in Secrets Manager of the files that it refers to, by their names in it."
  type        = object({ path = string, secrets = optional(map(string), {}) })
  default     = null
}

variable "backup_policy_arns" {
  description = "IAM policies that let the control plane's instances reach the backup target with their role."
  type        = list(string)
  default     = []
}

variable "tls_to_routers" {
  description = "Whether the load balancer uses TLS to reach the routers: see the same variable of the router module."
  type        = bool
  default     = false
}

variable "session_manager" {
  description = "Whether operators can open a shell on every instance with AWS Systems Manager's Session Manager."
  type        = bool
  default     = false
}
