# The example environment with one cell and with three. All AWS calls are mocked; nothing is created.

mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  image           = "ami-0123456789abcdef0"
  kms_key_arn     = "arn:aws:kms:eu-west-1:123456789012:key/1234abcd-12ab-34cd-56ef-1234567890ab"
  certificate_arn = "arn:aws:acm:eu-west-1:123456789012:certificate/1234abcd-12ab-34cd-56ef-1234567890ab"
  client_cidrs    = ["10.64.0.0/16"]
  operator_cidrs  = ["10.9.0.0/24"]
  builds = {
    version              = "0.1.0"
    source               = "s3://builds/bulkhead"
    cell_sha256          = "1111111111111111111111111111111111111111111111111111111111111111"
    router_sha256        = "2222222222222222222222222222222222222222222222222222222222222222"
    control_plane_sha256 = "3333333333333333333333333333333333333333333333333333333333333333"
  }
  secrets = {
    admin_token   = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/admin-a1B2c3"
    machine_token = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/machine-a1B2c3"
    peer_token    = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/peer-a1B2c3"
    certify_key   = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/certify-a1B2c3"
    worker_token  = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/worker-a1B2c3"
    authority     = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/authority-a1B2c3"
  }
  cells = {
    for cell in ["c1"] : cell => {
      blueprint      = "aws-small"
      blueprint_hash = "4f6fe606d13528c1a4278a7b638fef5d44687a929a677b1c20c6f220262009ff"
      secrets = {
        admin_token = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/${cell}/admin-a1B2c3"
        peer_token  = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/${cell}/peer-a1B2c3"
        cell_key    = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/${cell}/key-a1B2c3"
      }
    }
  }
}

run "a_fleet_of_one_cell" {
  command = plan
  module {
    source = "./environments/example"
  }

  assert {
    condition     = keys(output.cells) == ["c1"] && length(output.cells.c1.nodes) == 9
    error_message = "One entry is one cell of nine nodes."
  }
  assert {
    condition     = output.control_plane == ["10.64.33.10:9002", "10.64.97.10:9002", "10.64.161.10:9002"]
    error_message = "The control plane has an address of its own in each AZ."
  }
}

run "a_fleet_of_three_cells" {
  command = plan
  module {
    source = "./environments/example"
  }
  variables {
    cells = {
      for cell in ["c1", "c2", "c3"] : cell => {
        blueprint      = "aws-small"
        blueprint_hash = "4f6fe606d13528c1a4278a7b638fef5d44687a929a677b1c20c6f220262009ff"
        secrets = {
          admin_token = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/${cell}/admin-a1B2c3"
          peer_token  = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/${cell}/peer-a1B2c3"
          cell_key    = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/${cell}/key-a1B2c3"
        }
      }
    }
  }

  assert {
    condition     = keys(output.cells) == ["c1", "c2", "c3"]
    error_message = "Three entries are three cells."
  }
  assert {
    condition = alltrue([
      for cell in output.cells : (
        cell.blueprint_hash == sha256(trimspace(file("environments/example/blueprints/aws-small.json"))) &&
        [for node in cell.nodes : node.az] == ["az-a", "az-b", "az-c", "az-a", "az-b", "az-c", "az-a", "az-b", "az-c"] &&
        [for node in cell.nodes : node.availability_zone] == [for node in output.cells.c1.nodes : node.availability_zone]
      )
    ])
    error_message = "Cells of one blueprint are alike, and carry its hash."
  }
}

run "what_the_control_plane_reads_of_a_cell" {
  # Applied with mocks: addresses and instance ids are invented, their format is real.
  command = apply
  module {
    source = "./environments/example"
  }

  assert {
    condition = alltrue([
      for node in output.cells.c1.nodes :
      toset(keys(node)) == toset(["node", "az", "availability_zone", "instance", "s3", "admin", "peer"]) &&
      endswith(node.s3, ":9000") && endswith(node.admin, ":9001") && endswith(node.peer, ":9002")
    ])
    error_message = "Of each node: id, AZ, zone, instance, and three addresses."
  }
}

run "the_control_plane_stamps_with_what_the_fleet_has" {
  command = apply
  module {
    source = "./environments/example"
  }
  variables {
    cells           = {}
    domains         = ["s3.example.org"]
    session_manager = true
    fleet_file = {
      path    = "tests/fleet-files/fleet.toml"
      secrets = { for name in ["sso.secret", "backup.key", "backup.credentials"] : name => "arn:aws:secretsmanager:eu-west-1:123456789012:secret:${name}-a1B2c3" }
    }
    stamping = {
      loadtest_sha256 = "4444444444444444444444444444444444444444444444444444444444444444"
      archive_sha256  = "5555555555555555555555555555555555555555555555555555555555555555"
      terraform       = { version = "1.13.0", source = "s3://builds/terraform", sha256 = "6666666666666666666666666666666666666666666666666666666666666666" }
      states          = { bucket = "states", prefix = "cells" }
      headroom        = { floor_percent = 50, cells_max = 4, blueprint = "aws-small" }
    }
  }

  assert {
    condition = (
      output.stamping.fleet.router_security_group_id != "" &&
      alltrue([for script in module.control_plane.user_data : length(base64gzip(script)) * 3 / 4 < 16384])
    )
    error_message = "With all that cells have in common, user data has at most 16 KiB."
  }
  assert {
    condition     = [for script in module.control_plane.user_data : strcontains(script, "bulkhead apply")] == [true, false, false]
    error_message = "One node applies the fleet file."
  }
  assert {
    condition     = strcontains(module.router.user_data, "fleet/sso.secret") && output.stamping.fleet.network.session_manager
    error_message = "Routers get their part of the fleet file, and stamped cells get Session Manager."
  }
}

run "only_the_machines_and_what_they_need" {
  command   = apply
  state_key = "first-start"
  module {
    source = "./environments/example"
  }
  plan_options {
    target = [module.cell["c1"].aws_instance.node]
  }
}

run "machines_start_after_the_endpoint_that_their_secrets_come_through" {
  command   = plan
  state_key = "first-start"
  module {
    source = "./environments/example"
  }

  assert {
    # The id is unknown until the endpoint exists.
    condition     = module.network.secrets_endpoint != ""
    error_message = "The endpoint is there as soon as a machine is."
  }
}

run "the_control_plane_gets_the_token_of_the_workers" {
  command = plan
  module {
    source = "./environments/example"
  }
  variables {
    workers      = { sha256 = "7777777777777777777777777777777777777777777777777777777777777777" }
    worker_cidrs = ["10.65.0.0/16"]
  }

  assert {
    condition     = length(module.worker) == 1 && alltrue([for script in module.control_plane.user_data : strcontains(script, "'worker.token=arn:")])
    error_message = "Every node accepts the workers."
  }
}

run "with_a_router_token_the_control_plane_issues_the_certificates" {
  command = plan
  module {
    source = "./environments/example"
  }
  variables {
    cells = {}
    secrets = {
      admin_token  = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/admin-a1B2c3"
      router_token = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/router-a1B2c3"
      peer_token   = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/peer-a1B2c3"
      certify_key  = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/certify-a1B2c3"
      authority    = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:bulkhead/authority-a1B2c3"
    }
  }

  assert {
    condition     = length(module.control_plane.control_plane.enrolment) == 3
    error_message = "Each node of the control plane has an enrolment address."
  }
  assert {
    condition = alltrue([
      for script in module.control_plane.user_data : strcontains(script, "/etc/bulkhead control-plane") && !strcontains(script, "'machine.token=arn:")
    ])
    error_message = "The control plane has its role, and fetches no machine token."
  }
}
