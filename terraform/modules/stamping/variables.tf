variable "name" {
  description = "The fleet's name, for example bulkhead."
  type        = string
}

variable "role" {
  description = "The name of the control plane's role."
  type        = string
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
  description = "The image id of cells' machines."
  type        = string
}

variable "build" {
  description = "The build of cells, as in the cell module. Cells may fetch any version of it."
  type = object({
    version = string
    source  = string
    sha256  = string
  })
}

variable "machine_token" {
  description = "ARN of the token with which cells call the control plane, or null."
  type        = string
}

variable "authority" {
  description = "ARN of the fleet's CA, which signs the TLS certificates of cells' machines, or null if they request them."
  type        = string
}

variable "kms_key_arn" {
  description = "ARN of the KMS key that encrypts volumes and secrets."
  type        = string
}

variable "states" {
  description = "The location of cells' Terraform states: PREFIX/CELL.tfstate in a bucket of the fleet's region."
  type = object({
    bucket = string
    prefix = string
  })
}

variable "control_security_group_id" {
  description = "The security group of the control plane."
  type        = string
}

variable "router_security_group_id" {
  description = "The security group of the routers."
  type        = string
}

variable "tags" {
  description = "Tags of all resources."
  type        = map(string)
}
