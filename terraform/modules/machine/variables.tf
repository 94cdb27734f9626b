variable "name" {
  description = "Prefix of the role's name, for example bulkhead-c1."
  type        = string
}

variable "program" {
  description = "The binary that the machines run: bulkhead-cell, bulkhead-router, bulkhead-worker or bulkhead-control-plane."
  type        = string

  validation {
    condition     = contains(["bulkhead-cell", "bulkhead-router", "bulkhead-worker", "bulkhead-control-plane"], var.program)
    error_message = "program must be bulkhead-cell, bulkhead-router, bulkhead-worker or bulkhead-control-plane."
  }
}

variable "region" {
  description = "The region of builds and secrets."
  type        = string
}

variable "configs" {
  description = "The configuration of each machine, by a key of your choice. `@address@` is replaced by the machine's private address, and the table [tls] is added."
  type        = map(string)
}

variable "files" {
  description = "More files for every machine: name in /etc/bulkhead, and content. They must contain no secrets, because they are in Terraform's state."
  type        = map(string)
  default     = {}
}

variable "secrets" {
  description = "Secrets of every machine: file name in /etc/bulkhead, and ARN in Secrets Manager. Their values are not in Terraform's state."
  type        = map(string)

  validation {
    condition     = alltrue([for arn in values(var.secrets) : can(regex("^arn:[^:]+:secretsmanager:[^:]+:[0-9]{12}:secret:[^*]+$", arn))])
    error_message = "Each of secrets must be the whole ARN of a secret, without a wildcard."
  }
}

variable "authority" {
  description = "ARN in Secrets Manager of the fleet's CA: certificate and key as PEM. Without `enrolment`, each machine signs its own certificate with it."
  type        = string

  validation {
    condition     = var.enrolment.addresses != null || can(regex("^arn:[^:]+:secretsmanager:[^:]+:[0-9]{12}:secret:[^*]+$", var.authority))
    error_message = "authority must be the whole ARN of a secret, without a wildcard: processes on several machines speak mutual TLS."
  }
}

variable "enrolment" {
  description = "With `addresses`, the machines request certificates for this role from the control plane, and cannot read the CA. `token_file` is one of `secrets`."
  type = object({
    addresses  = optional(list(string))
    role       = optional(string)
    token_file = optional(string)
  })
  default = {}
}

variable "issues_certificates" {
  description = "Only for nodes of the control plane: whether they keep the CA in /etc/bulkhead/authority.pem."
  type        = bool
  default     = false
}

variable "new_fleet" {
  description = "Only for nodes of the control plane: one with an empty volume begins a new fleet. Otherwise it refuses to start, since the data of its fleet are missing."
  type        = bool
  default     = false
}

variable "tools" {
  description = "More programs by name, each with its version and SHA-256, like the build. Names that end in .tar.gz are unpacked in /usr/local/lib/bulkhead."
  type = map(object({
    version = string
    source  = string
    sha256  = string
  }))
  default = {}

  validation {
    condition     = alltrue([for tool in values(var.tools) : can(regex("^[0-9a-f]{64}$", tool.sha256))])
    error_message = "Each of tools must have a sha256 of 64 hex digits: what `sha256sum` prints for the file."
  }
}

variable "keeps_data" {
  description = "Whether machines keep data. If not, a machine whose first start fails shuts down, so that its Auto Scaling group replaces it."
  type        = bool
  default     = true
}

variable "uses_role" {
  description = "Whether the server may use the machine's AWS role. A machine with tools always may."
  type        = bool
  default     = false
}

variable "path" {
  description = "The IAM path of the role and its instance profile."
  type        = string
  default     = "/"
}

variable "boundary_arn" {
  description = "ARN of the role's permissions boundary."
  type        = string
  default     = null
}

variable "build" {
  description = "The same variable as in the modules that use this one."
  type = object({
    version = string
    source  = string
    sha256  = string
  })
}

variable "kms_key_arn" {
  description = "The same variable as in the modules that use this one."
  type        = string
}

variable "tags" {
  description = "Tags of all resources."
  type        = map(string)
  default     = {}
}

variable "session_manager" {
  description = "Whether the role may connect to Session Manager."
  type        = bool
  default     = false
}

variable "final_steps" {
  description = "Shell commands to run at the end of the first start, by the key of the machine in `configs`."
  type        = map(string)
  default     = {}
}
