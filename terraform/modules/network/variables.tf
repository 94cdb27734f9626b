variable "name" {
  description = "The fleet's name, used in tags."
  type        = string
}

variable "cidr" {
  description = "The VPC's address range, a /16. Each AZ gets a /18 of it."
  type        = string
  default     = "10.64.0.0/16"

  validation {
    condition     = can(cidrhost(var.cidr, 0)) && endswith(var.cidr, "/16")
    error_message = "cidr must be a /16, for example 10.64.0.0/16: each of three AZs gets a /18 of it."
  }
}

variable "availability_zones" {
  description = "The three AZs of the blueprints, each with its zone in the region. The zones must differ."
  type        = map(string)

  validation {
    condition     = length(var.availability_zones) == 3 && length(distinct(values(var.availability_zones))) == 3
    error_message = "availability_zones must name three AZs in three different zones: each copy is in another, and one may be lost."
  }
}

variable "tags" {
  description = "Tags of all resources."
  type        = map(string)
  default     = {}
}

variable "outbound" {
  description = "TCP connections to services outside the fleet: the role that connects (cell, router or control), and the destination's range and port."
  type        = set(object({ from = string, cidr = string, port = number }))
  default     = []

  validation {
    condition = alltrue([
      for rule in var.outbound : contains(["cell", "router", "control"], rule.from) && can(cidrnetmask(rule.cidr)) && rule.port >= 1 && rule.port <= 65535
    ])
    error_message = "Each of outbound needs `from` (cell, router or control), an IPv4 `cidr` such as 10.20.0.0/24, and a `port` from 1 to 65535."
  }
}

variable "transit_gateway" {
  description = "A transit gateway to attach the VPC to, and the address ranges to route through it."
  type        = object({ id = string, cidrs = set(string) })
  default     = null
}

variable "session_manager" {
  description = "Whether operators can open a shell on every instance with AWS Systems Manager's Session Manager."
  type        = bool
  default     = false
}
