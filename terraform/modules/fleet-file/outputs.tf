output "fleet_file" {
  description = "The variable `fleet_file` of the router, control-plane and worker modules."
  value = {
    router = merge(local.installed.router, { console = local.has_console ? local.console : null })
    worker = local.installed.worker
    control = merge(local.installed.control, {
      keys    = local.preamble
      tables  = replace(local.operators, "/(?m)^\\[sign_on\\.operators/", "[sso")
      applied = local.tables.applied
    })
  }

  precondition {
    condition     = length(local.unsupported) == 0
    error_message = "${var.path} cannot have these on AWS: ${join(", ", local.unsupported)}. Use the router module's variables for domains and TLS, and write every other table with a header, such as [console] or [[sign_on.providers]]."
  }
  precondition {
    condition     = !local.has_inline_secret && !local.has_other_reference
    error_message = "${var.path} must refer to each secret or other file as { file = \"NAME\" }, without a directory. Instances cannot use `env` or `stored`."
  }
  precondition {
    condition     = length(local.missing_secrets) == 0
    error_message = "${var.path} refers to files that are missing or may contain secrets: ${join(", ", local.missing_secrets)}. Store each in Secrets Manager, and add its ARN to `secrets`."
  }
  precondition {
    condition     = !local.has_sign_on || local.tables.providers == "" || local.tables.console != ""
    error_message = "${var.path} has sign-on providers, but people sign in through the console. Add [console]."
  }
}
