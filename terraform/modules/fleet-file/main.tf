# Divides a fleet file, and the files that it refers to, among the roles that need them. Creates no resources.
#
# `bulkhead apply` configures processes only on hosts, so [console] and [sign_on] are rewritten as the tables of the routers' and the control plane's
# configuration. Terraform cannot parse TOML. The file is split at its table headers, and other ways of writing those tables are refused.

locals {
  directory = "/etc/bulkhead/fleet"
  reference = "\\{\\s*file\\s*=\\s*\"(\\w[\\w.-]*)\"\\s*\\}"
  header    = "(?m)^[ \\t]*(\\[\\[?)[ \\t]*([a-z_]+(?:\\.[^\\]\\n]+)?\\]\\]?[ \\t]*(?:#.*)?)$"

  text     = "${replace(replace(file(var.path), "/^\uFEFF|\r/", ""), "/(?m)^[ \\t]*#.*\\n?/", "")}\n"
  pieces   = split("\r", replace(local.text, "/${local.header}/", "\r$1$2"))
  preamble = local.pieces[0]
  sections = slice(local.pieces, 1, length(local.pieces))

  patterns = {
    console   = "^\\[console\\]"
    sign_on   = "^\\[sign_on\\]"
    providers = "^\\[\\[?sign_on\\.providers[.\\]]"
    operators = "^\\[sign_on\\.operators[.\\]]"
    backups   = "^\\[backups\\]"
    applied   = "^\\[(backups\\]|settings[.\\]]|accounts[.\\]])"
  }
  tables = {
    for name, pattern in local.patterns : name => join("", [for section in local.sections : section if can(regex(pattern, section))])
  }
  unsupported = concat(
    [for key in flatten(regexall("(?m)^[ \\t]*([^\\s=]+)", local.preamble)) : key if key != "endpoint_url"],
    [for key in flatten(regexall("\\n[ \\t]*([^\\s=]+)", local.tables.sign_on)) : "sign_on.${key}" if key != "enabled"],
    [for section in local.sections : regex("^.*", section) if !can(regex(join("|", values(local.patterns)), section))],
  )

  disabled    = "(?m)^\\s*enabled\\s*=\\s*false\\b"
  has_console = local.tables.console != "" && !can(regex(local.disabled, local.tables.console))
  has_sign_on = !can(regex(local.disabled, local.tables.sign_on))
  providers   = local.has_sign_on && local.has_console ? local.tables.providers : ""
  operators   = local.has_sign_on ? local.tables.operators : ""

  console = {
    port = tonumber(try(regex("(?m)^\\s*port\\s*=\\s*([^\\s#]+)", local.tables.console)[0], 9009))
    keys = replace(local.tables.console, "/(?m)^[ \\t]*(\\[console\\]|(enabled|port)\\s*=).*\\n/", "")
    providers = replace(
      replace(local.providers, "/(?m)^(\\[\\[?)sign_on\\./", "$${1}console."),
      "/\\bclient_secret(?:_file)?\\s*=\\s*${local.reference}/", "client_secret_file = \"${local.directory}/$1\""
    )
  }

  # Workers need the backup target's credentials and CA, but not its key.
  names = {
    router  = toset(flatten(regexall(local.reference, local.providers)))
    control = toset(flatten(regexall(local.reference, local.tables.applied)))
    worker  = toset(flatten(regexall("\\b(?:credentials|ca)\\s*=\\s*${local.reference}", local.tables.backups)))
  }

  # User data is not secret, so it takes only files of a kind that holds no secret.
  local_files = {
    for name in setsubtract(setunion(values(local.names)...), keys(var.secrets)) : name => try(file("${dirname(var.path)}/${name}"), "")
  }
  public_files = {
    for name, content in local.local_files : name => content if anytrue([
      can(jsondecode(content).Statement),
      can(regex("^(\\s*-----BEGIN CERTIFICATE-----[\\w\\s+/=]+-----END CERTIFICATE-----)+\\s*$", content)),
      can(regex("^(\\s*(source|role_arn)\\s*=\\s*\"[^\"\\n]*\")+\\s*$", content)),
    ])
  }
  missing_secrets = sort(setsubtract(keys(local.local_files), keys(local.public_files)))

  has_inline_secret   = can(regex("\\b(key|secret|client_secret|credentials)\\s*=\\s*[\"']", local.text))
  has_other_reference = can(regex("\\b(file|env|stored)\\s*=\\s*[\"']", replace(local.text, "/${local.reference}/", "")))

  installed = {
    for role, names in local.names : role => {
      files   = { for name, content in local.public_files : "fleet/${name}" => content if contains(names, name) }
      secrets = { for name, arn in var.secrets : "fleet/${name}" => arn if contains(names, name) }
    }
  }
}
