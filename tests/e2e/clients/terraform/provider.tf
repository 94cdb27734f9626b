# An identity provider. `step` 2 changes the fields that can be changed in place, and 3 empties those that can be empty.
terraform {
  required_providers {
    aws = {
      source = "hashicorp/aws"
    }
  }
}

provider "aws" {
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_region_validation      = true
  skip_requesting_account_id  = true
}

variable "step" {
  type = number
}

resource "aws_iam_openid_connect_provider" "one" {
  url             = "https://issuer.invalid/cluster"
  client_id_list  = var.step > 1 ? ["backup", "sts.amazonaws.com"] : ["sts.amazonaws.com"]
  thumbprint_list = [join("", [for digit in range(40) : var.step > 1 ? "b" : "a"])]
  tags            = [{ team = "storage" }, { team = "backup", cost = "a b" }, {}][var.step - 1]
}
