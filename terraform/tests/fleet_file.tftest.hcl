# The fleet-file module: what each role receives, and what is refused. tests/e2e/terraform runs the result with the real programs.

variables {
  secrets = { "sso.secret" = "sso", "backup.key" = "key", "backup.credentials" = "credentials", "unused" = "unused" }
}

run "each_role_gets_only_the_secrets_that_it_needs" {
  command = plan
  module {
    source = "./modules/fleet-file"
  }
  variables {
    path = "tests/fleet-files/fleet.toml"
  }

  assert {
    condition = { for role, part in output.fleet_file : role => join(" ", values(part.secrets)) } == {
      router = "sso", control = "credentials key", worker = "credentials"
    }
    error_message = "Routers get the sign-on secret, and only the control plane gets the backup key."
  }
  assert {
    condition = { for role, part in output.fleet_file : role => join(" ", keys(part.files)) } == {
      router = "", control = "fleet/require-tls.json", worker = ""
    }
    error_message = "Only the policy is put into user data."
  }
}

run "credentials_that_name_a_role_are_no_secret" {
  command = plan
  module {
    source = "./modules/fleet-file"
  }
  variables {
    path = "tests/fleet-files/role.toml"
  }

  assert {
    condition     = output.fleet_file.worker.files == { "fleet/role.credentials" = "source = \"instance\"\n" }
    error_message = "The file is read from the fleet file's directory."
  }
}

run "tables_can_be_disabled" {
  command = plan
  module {
    source = "./modules/fleet-file"
  }
  variables {
    path = "tests/fleet-files/disabled.toml"
  }

  assert {
    condition     = output.fleet_file.router.console == null && output.fleet_file.control.tables == "" && output.fleet_file.control.applied == ""
    error_message = "There is no console, no sign-on and nothing to apply."
  }
}

run "a_local_file_with_a_secret_is_refused" {
  command = plan
  module {
    source = "./modules/fleet-file"
  }
  variables {
    path = "tests/fleet-files/key.toml"
  }
  expect_failures = [output.fleet_file]
}

run "an_inline_secret_is_refused" {
  command = plan
  module {
    source = "./modules/fleet-file"
  }
  variables {
    path = "tests/fleet-files/inline.toml"
  }
  expect_failures = [output.fleet_file]
}

run "a_secret_in_a_variable_is_refused" {
  command = plan
  module {
    source = "./modules/fleet-file"
  }
  variables {
    path = "tests/fleet-files/env.toml"
  }
  expect_failures = [output.fleet_file]
}

run "unsupported_keys_are_refused" {
  command = plan
  module {
    source = "./modules/fleet-file"
  }
  variables {
    path = "tests/fleet-files/unsupported.toml"
  }
  expect_failures = [output.fleet_file]

  assert {
    condition     = join(" ", local.unsupported) == "domains sign_on.operators.issuer [tls]"
    error_message = "The error lists each of them."
  }
}
