variable "name" {
  description = "The fleet's name, for example bulkhead. Names of resources begin with it."
  type        = string
}

variable "workers" {
  description = "The number of workers. They are assigned to the AZs in rotation."
  type        = number
  default     = 2
}

variable "instance_type" {
  description = "The workers' instance type. Its network bandwidth limits transfers."
  type        = string
  default     = "m6in.large"
}

variable "control_plane" {
  description = "The output `control_plane` of the control-plane module. In another region, pass only `api` and `enrolment`, and set `remote_cidrs`."
  type = object({
    api               = list(string)
    enrolment         = optional(list(string))
    security_group_id = optional(string)
  })
}

variable "remote_cidrs" {
  description = "Address ranges of the control plane and the cells, for workers in another region."
  type        = list(string)
  default     = []

  validation {
    condition     = alltrue([for range in var.remote_cidrs : can(cidrhost(range, 0)) && tonumber(split("/", range)[1]) >= 8])
    error_message = "Each of remote_cidrs must be an address range no larger than /8."
  }
}

variable "secrets" {
  description = "ARNs in this region's Secrets Manager of the workers' token and, unless the control plane issues certificates, the fleet's CA."
  type = object({
    worker_token = string
    authority    = optional(string)
  })
}

variable "backup_policy_arns" {
  description = "IAM policies that allow access to the backup target. Without any, the worker process cannot use its instance's role."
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

variable "tags" {
  description = "Tags of all resources."
  type        = map(string)
  default     = {}
}

variable "fleet_file" {
  description = "The output `fleet_file` of the fleet-file module."
  type = object({
    worker = optional(object({
      files   = optional(map(string), {})
      secrets = optional(map(string), {})
    }), {})
  })
  default  = {}
  nullable = false
}
