# The router module: three AZs, one load balancer without a public address. All AWS calls are mocked; nothing is created.

mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name = "bulkhead"
  network = {
    vpc_id = "vpc-0123456789abcdef0"
    region = "eu-west-1"
    subnets = {
      for role in ["cell", "router", "control"] : role => {
        az-a = { id = "subnet-${role}-a01234567890", cidr = "10.64.0.0/19", availability_zone = "eu-west-1a" }
        az-b = { id = "subnet-${role}-b01234567890", cidr = "10.64.64.0/19", availability_zone = "eu-west-1b" }
        az-c = { id = "subnet-${role}-c01234567890", cidr = "10.64.128.0/19", availability_zone = "eu-west-1c" }
      }
    }
    s3_prefix_list_id         = "pl-6da54004"
    secrets_security_group_id = "sg-secrets0000000000"
  }
  image           = "ami-0123456789abcdef0"
  build           = { version = "0.1.0", source = "s3://builds/bulkhead", sha256 = "2222222222222222222222222222222222222222222222222222222222222222" }
  kms_key_arn     = "arn:aws:kms:eu-west-1:123456789012:key/1234abcd-12ab-34cd-56ef-1234567890ab"
  certificate_arn = "arn:aws:acm:eu-west-1:123456789012:certificate/1234abcd-12ab-34cd-56ef-1234567890ab"
  client_cidrs    = ["10.64.0.0/16"]
  control_plane   = { api = ["10.64.33.10:9002"], security_group_id = "sg-control0000000000" }
  secrets = {
    machine_token = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/machine-a1B2c3"
    authority     = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/authority-a1B2c3"
  }
}

run "routers_are_in_three_azs_behind_one_private_balancer" {
  command = plan
  module {
    source = "./modules/router"
  }
  variables {
    routers_per_az = 2
  }

  assert {
    condition = (
      { for az, group in aws_autoscaling_group.router : az => group.vpc_zone_identifier } ==
      { for az in ["az-a", "az-b", "az-c"] : az => toset(["subnet-router-${substr(az, 3, 1)}01234567890"]) }
    )
    error_message = "A group in each AZ."
  }
  assert {
    condition     = alltrue([for group in aws_autoscaling_group.router : group.min_size == 2 && group.max_size == 2 && group.desired_capacity == 2])
    error_message = "As many routers in each AZ as asked for."
  }
  assert {
    condition     = aws_lb.s3.internal && aws_lb.s3.load_balancer_type == "network" && length(aws_lb.s3.subnets) == 3
    error_message = "The balancer is a private one in three AZs."
  }
  assert {
    condition     = alltrue([for interface in aws_launch_template.router.network_interfaces : interface.associate_public_ip_address == "false"])
    error_message = "A router has no public address."
  }
  assert {
    condition     = aws_lb_listener.s3.protocol == "TLS" && aws_lb_listener.s3.port == 443
    error_message = "TLS outside."
  }
  assert {
    condition     = [for check in aws_lb_target_group.s3.health_check : "${check.protocol} ${check.port} ${check.path} ${check.matcher}"] == ["HTTP traffic-port / 403"]
    error_message = "Behind it only routers that have a table: others answer 503, and the port for health wants a certificate."
  }
}

run "routers_are_encrypted_and_answer_metadata_only_with_a_token" {
  command = plan
  module {
    source = "./modules/router"
  }

  assert {
    condition = (
      toset([for device in aws_launch_template.router.block_device_mappings : device.device_name]) == toset(["/dev/xvda", "/dev/sdf"]) &&
      alltrue([for device in aws_launch_template.router.block_device_mappings : one(device.ebs).encrypted == "true"])
    )
    error_message = "Both volumes are encrypted."
  }
  assert {
    condition     = one(aws_launch_template.router.metadata_options).http_tokens == "required"
    error_message = "IMDSv2 is required."
  }
  assert {
    condition = (
      strcontains(module.machine.user_data["router"], "s3://builds/bulkhead/0.1.0/bulkhead-router") &&
      strcontains(module.machine.user_data["router"], "2222222222222222222222222222222222222222222222222222222222222222")
    )
    error_message = "The pinned build."
  }
  assert {
    condition     = aws_launch_template.router.user_data == base64gzip(module.machine.user_data["router"])
    error_message = "The launch template has the compressed script."
  }
}

run "routers_are_launched_with_the_fleets_key" {
  command = apply
  module {
    source = "./modules/router"
  }

  assert {
    condition = alltrue([
      for group in aws_autoscaling_group.router : group.service_linked_role_arn == aws_iam_service_linked_role.launch.arn
    ]) && aws_kms_grant.launch.grantee_principal == aws_iam_service_linked_role.launch.arn && aws_kms_grant.launch.key_id == var.kms_key_arn
    error_message = "The role that launches routers has a grant for the key of their volumes."
  }
  assert {
    condition     = length(setsubtract(["CreateGrant", "Decrypt", "DescribeKey", "GenerateDataKeyWithoutPlaintext", "ReEncryptFrom", "ReEncryptTo"], aws_kms_grant.launch.operations)) == 0
    error_message = "It may do with the key what encrypted volumes take."
  }
}

run "a_router_that_has_nothing_to_serve_yet_is_not_replaced" {
  command = plan
  module {
    source = "./modules/router"
  }

  assert {
    condition     = alltrue([for group in aws_autoscaling_group.router : group.health_check_type == "EC2"])
    error_message = "The balancer finds every router unhealthy until the first cell is active: no other machine would change that."
  }
  assert {
    condition = (
      strcontains(module.machine.user_data["router"], "|| shutdown -h +5' EXIT") &&
      aws_launch_template.router.instance_initiated_shutdown_behavior == "terminate"
    )
    error_message = "A machine whose first start fails ends, and its group makes another."
  }
}

run "routers_speak_mutual_tls" {
  command = plan
  module {
    source = "./modules/router"
  }

  assert {
    condition = alltrue([
      for script in [module.machine.user_data["router"]] :
      strcontains(script, "bulkhead-certificate 'eu-west-1' '${var.secrets.authority}' $address") && anytrue([
        for text in [for encoded in regexall("<<'END'\n([A-Za-z0-9+/=]+)\nEND", script) : base64decode(encoded[0])] :
        strcontains(text, "connections_per_source_max = ") && strcontains(text, "\n[tls]\ncertificate = ")
      ])
    ])
    error_message = "A router has a table [tls], and makes the certificate that it names."
  }
}

run "only_named_clients_reach_the_balancer_and_only_it_the_routers" {
  command = apply
  module {
    source = "./modules/router"
  }

  assert {
    condition = [for rule in aws_vpc_security_group_ingress_rule.clients : "${rule.cidr_ipv4} ${rule.from_port} ${rule.security_group_id}"] == [
      "10.64.0.0/16 443 ${aws_security_group.balancer.id}"
    ]
    error_message = "Clients come from the named ranges to the balancer's port."
  }
  assert {
    condition = toset([
      for rule in aws_vpc_security_group_ingress_rule.flow : "${rule.referenced_security_group_id} ${rule.to_port}"
      if rule.security_group_id == aws_security_group.router.id
    ]) == toset(["${aws_security_group.balancer.id} 9000", "${var.control_plane.security_group_id} 9000", "${var.control_plane.security_group_id} 9001"])
    error_message = "The balancer reaches only the S3 port. The control plane also needs the admin port for rollouts."
  }
}

run "the_whole_world_is_no_client" {
  command = plan
  module {
    source = "./modules/router"
  }
  variables {
    client_cidrs = ["0.0.0.0/0"]
  }
  expect_failures = [var.client_cidrs]
}

run "no_endpoint_is_without_tls" {
  command = plan
  module {
    source = "./modules/router"
  }
  variables {
    certificate_arn = ""
  }
  expect_failures = [var.certificate_arn]
}

run "user_data_that_ec2_would_refuse_fails_the_plan" {
  command = plan
  module {
    source = "./modules/machine"
  }
  variables {
    program   = "bulkhead-router"
    region    = "eu-west-1"
    authority = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/authority-a1B2c3"
    configs   = { router = join("", [for n in range(600) : sha256(n)]) }
  }
  expect_failures = [output.user_data_base64]
}

run "the_balancer_reaches_s3_and_the_console_with_tls" {
  command = apply
  module {
    source = "./modules/router"
  }
  variables {
    tls_to_routers = true
    domains        = ["s3.example.org"]
    fleet_file     = { router = { console = { port = 8443, keys = "", providers = "" } } }
  }
  state_key = "tls"
  override_resource {
    target = aws_lb_target_group.s3_tls
    values = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/s3-tls/1" }
  }
  override_resource {
    target = aws_lb_target_group.console
    values = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/console/1" }
  }

  assert {
    condition = [
      for listener in [aws_lb_listener.s3, aws_lb_listener.console[0]] : one([
        for group in [aws_lb_target_group.s3_tls, aws_lb_target_group.console[0]] : "${listener.port} ${group.protocol} ${group.port} ${group.preserve_client_ip}"
        if group.arn == listener.default_action[0].target_group_arn
      ])
    ] == ["443 TLS 9443 true", "8443 TLS 9009 true"]
    error_message = "Both listeners forward with TLS, and keep the client's address."
  }
  assert {
    condition     = alltrue([for group in aws_autoscaling_group.router : length(group.target_group_arns) == 3])
    error_message = "Routers are registered with every target group."
  }
  assert {
    condition = (
      toset([for rule in aws_vpc_security_group_ingress_rule.flow : rule.to_port if rule.referenced_security_group_id == aws_security_group.balancer.id]) ==
      toset([9000, 9009, 9443]) && aws_vpc_security_group_ingress_rule.console["10.64.0.0/16"].to_port == 8443
    )
    error_message = "Clients reach the console's listener, and the load balancer reaches the routers."
  }
}

run "a_console_needs_the_url_of_the_s3_api" {
  command = plan
  module {
    source = "./modules/router"
  }
  variables {
    fleet_file = { router = { console = { port = 9009, keys = "", providers = "" } } }
  }
  expect_failures = [aws_lb_listener.console]
}
