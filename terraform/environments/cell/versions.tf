terraform {
  required_version = ">= 1.11"
  # The control plane sets bucket, key, region and lock file: table provision.terraform.backend of its configuration.
  backend "s3" {}
  required_providers {
    aws = {
      source = "hashicorp/aws"
      # An exact version, because the archive for stamping has no lock file.
      version = "6.46.0"
    }
  }
}
