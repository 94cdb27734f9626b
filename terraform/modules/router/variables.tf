variable "name" {
  description = "The fleet's name, for example bulkhead. Names of resources begin with it."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9]([a-z0-9-]{0,22}[a-z0-9])?$", var.name))
    error_message = "name must be 1 to 24 of a-z, 0-9 and '-', not at either end: load balancers are named after it."
  }
}

variable "instance_type" {
  description = "The routers' instance type. A router streams data, and keeps the routing table in memory."
  type        = string
  default     = "c6in.xlarge"
}

variable "routers_per_az" {
  description = "Number of routers in each of the three AZs."
  type        = number
  default     = 1

  validation {
    condition     = var.routers_per_az >= 1 && var.routers_per_az <= 20 && floor(var.routers_per_az) == var.routers_per_az
    error_message = "routers_per_az must be a whole number from 1 to 20: with none in an AZ, its clients cross to another."
  }
}

variable "client_cidrs" {
  description = "Address ranges of clients: peered networks, VPNs or this VPC."
  type        = list(string)

  validation {
    condition     = length(var.client_cidrs) > 0 && alltrue([for range in var.client_cidrs : can(cidrhost(range, 0)) && tonumber(split("/", range)[1]) >= 8])
    error_message = "client_cidrs must name at least one range, each at most a /8: the balancer has no public address and is not open to the world."
  }
}

variable "connections_per_source_max" {
  description = "Maximum number of connections from one client address. Raise it if many clients share an address."
  type        = number
  default     = 1024
}

variable "certificate_arn" {
  description = "ARN of the S3 endpoint's certificate in ACM. The load balancer terminates TLS."
  type        = string

  validation {
    condition     = startswith(var.certificate_arn, "arn:")
    error_message = "certificate_arn must be the ARN of a certificate: there is no endpoint without TLS."
  }
}

variable "domains" {
  description = "Base domains of virtual-hosted-style requests, for example s3.example.org."
  type        = list(string)
  default     = []
}

variable "website_domains" {
  description = "Base domains of the websites of buckets, for example web.example.org. The certificate must cover them too."
  type        = list(string)
  default     = []
}

variable "control_plane" {
  description = "The output `control_plane` of the control-plane module."
  type = object({
    api               = list(string)
    enrolment         = optional(list(string))
    security_group_id = string
  })
}

variable "secrets" {
  description = "ARNs of secrets in Secrets Manager: the routers' token if the control plane issues certificates, and otherwise the machine token and the fleet's CA."
  type = object({
    router_token  = optional(string)
    machine_token = optional(string)
    authority     = optional(string)
  })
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

variable "tls_to_routers" {
  description = "Whether the load balancer uses TLS to reach the routers, which makes aws:SecureTransport true. Set it in every new fleet. In an existing one, first replace routers that older modules created."
  type        = bool
  default     = false
}

variable "fleet_file" {
  description = "The output `fleet_file` of the fleet-file module."
  type = object({
    router = optional(object({
      files   = optional(map(string), {})
      secrets = optional(map(string), {})
      console = optional(object({ port = number, keys = string, providers = string }))
    }), {})
  })
  default  = {}
  nullable = false
}
