output "instance_profile" {
  description = "The name of the instance profile."
  value       = aws_iam_instance_profile.machine.name
}

output "user_data" {
  description = "The script that each machine runs at its first start, by the key of the machine in `configs`."
  value       = local.scripts
}

output "user_data_base64" {
  description = "The same scripts as EC2 takes them: compressed with gzip, which cloud-init detects, and encoded in base64."
  value       = local.compressed

  precondition {
    condition     = alltrue([for data in local.compressed : floor(length(trim(data, "=")) * 3 / 4) <= 16384])
    error_message = "The compressed user data of ${var.name} exceeds EC2's limit of 16,384 bytes. Pass fewer or shorter blueprints, domains or tags, or a shorter fleet file."
  }
}

output "role" {
  description = "The name of the role."
  value       = aws_iam_role.machine.name
}

output "policy" {
  description = "The role's policy, as JSON."
  value       = aws_iam_role_policy.machine.policy
}
