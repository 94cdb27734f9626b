variable "path" {
  description = "The fleet file. It may have endpoint_url, [console], [sign_on], [backups], [settings] and [accounts]."
  type        = string
}

variable "secrets" {
  description = "ARNs in Secrets Manager of the files that the fleet file refers to, by their names in it. Only policies, certificates and credentials that name a role may be omitted. They are read from the fleet file's directory."
  type        = map(string)
  default     = {}
}
