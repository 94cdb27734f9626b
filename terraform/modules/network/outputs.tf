output "network" {
  description = "For the other modules: the VPC, its subnets by role and AZ, and how to reach S3, Secrets Manager and outside services."
  value = {
    vpc_id = aws_vpc.fleet.id
    region = data.aws_region.here.region
    subnets = {
      for role in ["cell", "router", "control"] : role => {
        for az in local.azs : az => {
          id                = aws_subnet.private["${role}/${az}"].id
          cidr              = local.subnets["${role}/${az}"].cidr
          availability_zone = var.availability_zones[az]
        }
      }
    }
    s3_prefix_list_id           = aws_vpc_endpoint.s3.prefix_list_id
    secrets_security_group_id   = aws_security_group.secrets.id
    outbound_security_group_ids = { for role, group in aws_security_group.outbound : role => group.id }
    session_manager             = var.session_manager
  }
  # A machine fetches its build and its secrets only at its first start, so the endpoints must exist before any machine.
  depends_on = [aws_vpc_endpoint.s3, aws_vpc_endpoint.secrets, aws_route_table_association.private]
}

output "secrets_endpoint" {
  description = "The endpoint of Secrets Manager."
  value       = aws_vpc_endpoint.secrets.id
}

output "route_table_id" {
  description = "The route table of all subnets, for your own routes to a peered VPC or a VPN."
  value       = aws_route_table.private.id
}
