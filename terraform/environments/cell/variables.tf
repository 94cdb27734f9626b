# The control plane sets the variables of each cell. Only `fleet` is the same for all cells.

variable "cell" {
  description = "The cell's name."
  type        = string
}

variable "region" {
  description = "The region for which the cell was requested."
  type        = string

  validation {
    condition     = var.region == var.fleet.network.region
    error_message = "The cell was requested in ${var.region}, but this fleet's network is in ${var.fleet.network.region}: stamp it with --region ${var.fleet.network.region}."
  }
}

variable "blueprint_file" {
  description = "A file with the canonical form of the cell's blueprint."
  type        = string
}

variable "blueprint_hash" {
  description = "The hash of the blueprint with which the cell was requested."
  type        = string
}

variable "added" {
  description = "Replacement nodes: id and AZ."
  type        = map(string)
  default     = {}
}

variable "kept_volumes" {
  description = "AZs of replaced nodes, by id, whose volumes are kept until their data has been rebuilt."
  type        = map(string)
  default     = {}
}

variable "removed" {
  description = "Ids of replaced nodes."
  type        = set(string)
  default     = []
}

variable "fleet" {
  description = "What all cells of a fleet have in common. `terraform output -json stamping` in the fleet's environment prints it."
  type = object({
    network = object({
      vpc_id = string
      region = string
      subnets = map(map(object({
        id                = string
        cidr              = string
        availability_zone = string
      })))
      s3_prefix_list_id           = string
      secrets_security_group_id   = string
      outbound_security_group_ids = optional(object({ cell = string, router = string, control = string }))
      session_manager             = optional(bool, false)
    })
    control_plane = object({
      api               = list(string)
      enrolment         = optional(list(string))
      security_group_id = string
      worker_cidrs      = optional(list(string), [])
    })
    router_security_group_id = string
    image                    = string
    build = object({
      version = string
      source  = string
      sha256  = string
    })
    kms_key_arn   = string
    machine_token = optional(string)
    authority     = optional(string)
    domains       = list(string)
    boundary_arn  = optional(string)
    tags          = optional(map(string), {})
  })
}
