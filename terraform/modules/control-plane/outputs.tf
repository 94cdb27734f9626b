output "control_plane" {
  description = "The addresses of the API and the security group, for the router and cell modules."
  value = {
    api               = local.apis
    enrolment         = local.enrols ? [for node in sort(keys(local.nodes)) : "${local.address[node]}:${local.ports.enrolment}"] : null
    security_group_id = aws_security_group.control.id
    worker_cidrs      = var.worker_cidrs
  }
}

output "user_data" {
  description = "The script that each node runs at its first start."
  value       = module.machine.user_data
}

output "role" {
  description = "The name of the nodes' IAM role, to which you can attach a policy for backup targets."
  value       = module.machine.role
}
