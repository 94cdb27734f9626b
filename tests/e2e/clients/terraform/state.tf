# Terraform keeps its state in Bulkhead. The one resource needs no provider.
terraform {
  backend "s3" {
    bucket                      = "terraform-states"
    key                         = "tests/state"
    encrypt                     = true
    use_path_style              = true
    use_lockfile                = true
    skip_credentials_validation = true
    skip_requesting_account_id  = true
    skip_metadata_api_check     = true
  }
}

resource "terraform_data" "kept" {
  input = "a value"
}

output "kept" {
  value = terraform_data.kept.output
}
