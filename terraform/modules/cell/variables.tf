variable "cell" {
  description = "The cell's name, for example c1. It must be unique among all fleets of the AWS account."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$", var.cell)) && !contains(["router", "control-plane"], var.cell)
    error_message = "cell must be 1 to 32 of a-z, 0-9 and '-', not at either end, and not router or control-plane."
  }
}

variable "blueprint_file" {
  description = "A file with the blueprint's canonical form, from which its hash is computed. `bulkhead blueprint canonical FILE` prints it."
  type        = string

  validation {
    condition     = can(jsondecode(file(var.blueprint_file)).topology.nodes_per_az)
    error_message = "blueprint_file must be what `bulkhead blueprint canonical FILE` prints."
  }
  validation {
    condition     = can(jsondecode(file(var.blueprint_file)).machine.instance_type)
    error_message = "The blueprint has no [machine], so it does not say what its nodes run on: it is for processes on one machine."
  }
}

variable "blueprint_hash" {
  description = "The hash of the blueprint with which the cell was requested. It never changes."
  type        = string

  validation {
    condition     = var.blueprint_hash == sha256(trimspace(file(var.blueprint_file)))
    error_message = "The cell was requested with blueprint ${var.blueprint_hash}, but the file is ${sha256(trimspace(file(var.blueprint_file)))}: a cell never changes its blueprint. Stamp another cell."
  }
}

variable "added" {
  description = "Replacement nodes: id and AZ. An id is never reused."
  type        = map(string)
  default     = {}
}

variable "kept_volumes" {
  description = "AZs of replaced nodes, by id, whose volumes are kept until their data has been rebuilt."
  type        = map(string)
  default     = {}
}

variable "removed" {
  description = "Ids of replaced nodes. They must stay in this list as long as the cell exists."
  type        = set(string)
  default     = []
}

variable "control_plane" {
  description = "The output `control_plane` of the control-plane module."
  type = object({
    api               = list(string)
    enrolment         = optional(list(string))
    security_group_id = string
    worker_cidrs      = optional(list(string), [])
  })
}

variable "router_security_group_id" {
  description = "The security group of the routers."
  type        = string
}

variable "secrets" {
  description = "ARNs of secrets in Secrets Manager, which must exist: admin token, peer token and encryption key of this cell. Unless the control plane issues certificates, also the machine token and the fleet's CA."
  type = object({
    admin_token   = string
    peer_token    = string
    cell_key      = string
    machine_token = optional(string)
    authority     = optional(string)
  })
}

variable "domains" {
  description = "Base domains of virtual-hosted-style requests, for example s3.example.org."
  type        = list(string)
  default     = []
}

variable "network" {
  description = "The output `network` of the network module."
  type = object({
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
}

variable "image" {
  description = "The id of an image of Amazon Linux 2023.7 or later, which has the AWS CLI. A fixed id, so that machines created at different times are the same."
  type        = string

  validation {
    condition     = can(regex("^ami-[0-9a-f]{8,17}$", var.image))
    error_message = "image must be the id of an image, for example ami-0123456789abcdef0."
  }
}

variable "build" {
  description = "The build to install: version, location of the binaries (s3://BUCKET/PREFIX, followed by /VERSION/BINARY), and SHA-256 of the binary."
  type = object({
    version = string
    source  = string
    sha256  = string
  })

  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.build.sha256))
    error_message = "build.sha256 must be 64 hex digits: what `sha256sum` prints for the binary."
  }
  validation {
    condition     = can(regex("^[0-9A-Za-z.+-]{1,64}$", var.build.version)) && can(regex("^s3://[a-z0-9.-]+/[0-9A-Za-z/._-]+$", var.build.source))
    error_message = "build.version must be like 1.2.3, and build.source like s3://bucket/prefix without a slash at its end."
  }
}

variable "kms_key_arn" {
  description = "ARN of the KMS key that encrypts volumes and secrets."
  type        = string

  validation {
    condition     = startswith(var.kms_key_arn, "arn:")
    error_message = "kms_key_arn must be the ARN of a KMS key: nothing is kept unencrypted."
  }
}

variable "boundary_arn" {
  description = "ARN of the permissions boundary of the machines' role."
  type        = string
  default     = null
}

variable "tags" {
  description = "Tags of all resources."
  type        = map(string)
  default     = {}
}
