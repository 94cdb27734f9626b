variable "name" {
  description = "The fleet's name, for example bulkhead. Names of resources begin with it."
  type        = string
}

variable "new_fleet" {
  description = "True for the first apply of a fleet, false for ever after: a control plane with empty volumes then refuses to start instead of beginning another fleet."
  type        = bool
  default     = false
}

variable "instance_type" {
  description = "The nodes' instance type. They store the directory and no object data. Null: m6i.large, or m6in.2xlarge if the control plane stamps cells, because the leader certifies a new cell with more load than its declared capacity."
  type        = string
  default     = null
}

variable "blueprint_files" {
  description = "Blueprint files (TOML) by name, as in blueprints/."
  type        = map(string)
}

variable "secrets" {
  description = "ARNs of secrets in Secrets Manager: the admin token, the routers' token, the token between control-plane nodes, the seed of the key that signs certifications of cells, the fleet's CA, and optionally the token of transfer workers. A fleet without the routers' token needs the machine token, and all its machines can read the CA."
  type = object({
    admin_token   = string
    router_token  = optional(string)
    machine_token = optional(string)
    peer_token    = string
    certify_key   = string
    authority     = string
    worker_token  = optional(string)
  })

  validation {
    condition     = var.secrets.router_token != null || var.secrets.machine_token != null
    error_message = "secrets needs router_token, or in an older fleet machine_token."
  }
}

variable "stamping" {
  description = "Lets the control plane stamp cells: the SHA-256 of bulkhead-loadtest and of stamping.tar.gz (both beside its own build), the build of terraform, the location of Terraform states, when to stamp the next cell automatically, and what all cells have in common (`fleet` of environments/cell). Null: it cannot stamp cells on AWS."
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
    # When the fleet's headroom is below floor_percent of one cell, another is stamped from this blueprint, up to cells_max cells. With 0, none is.
    headroom = object({
      floor_percent = number
      cells_max     = number
      blueprint     = string
    })
    fleet = any
  })
  default = null

  validation {
    condition     = var.stamping == null ? true : contains(keys(var.blueprint_files), var.stamping.headroom.blueprint)
    error_message = "stamping.headroom.blueprint must be one of blueprint_files."
  }
}

variable "restore_days" {
  description = "Days for which an account that is deleted with its data can be restored. With 0 the data is deleted at once."
  type        = number
  default     = 7
}

variable "operator_cidrs" {
  description = "Address ranges from which operators call the API, for example that of a VPN."
  type        = list(string)

  validation {
    condition     = alltrue([for range in var.operator_cidrs : can(cidrhost(range, 0)) && tonumber(split("/", range)[1]) >= 8])
    error_message = "Each of operator_cidrs must be a range of at most a /8: the API is not open to the world."
  }
}

variable "worker_cidrs" {
  description = "Address ranges of transfer workers in other regions. They may call the control plane and the admin API of cells."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for range in var.worker_cidrs : can(cidrhost(range, 0)) && tonumber(split("/", range)[1]) >= 8])
    error_message = "Each of worker_cidrs must be an address range no larger than /8."
  }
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

variable "tags" {
  description = "Tags of all resources."
  type        = map(string)
  default     = {}
}

variable "fleet_file" {
  description = "The output `fleet_file` of the fleet-file module."
  type = object({
    control = optional(object({
      files   = optional(map(string), {})
      secrets = optional(map(string), {})
      keys    = optional(string, "")
      tables  = optional(string, "")
      applied = optional(string, "")
    }), {})
  })
  default  = {}
  nullable = false
}

variable "backup_policy_arns" {
  description = "IAM policies that allow access to the backup target, for backups with the instances' role."
  type        = list(string)
  default     = []
}
