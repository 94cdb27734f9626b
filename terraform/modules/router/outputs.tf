output "router" {
  description = "The DNS name of the endpoint, and the routers' security group."
  value = {
    endpoint          = aws_lb.s3.dns_name
    security_group_id = aws_security_group.router.id
  }
}

output "user_data" {
  description = "The script that each router runs at its first start."
  value       = module.machine.user_data["router"]
}
