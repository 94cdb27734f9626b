# Stands in for modules/cell: a machine is a process here, its disk a directory, and its configuration what a machine of AWS gets.

terraform {
  backend "local" {}
}
variable "cell" { type = string }
variable "region" { type = string }
variable "blueprint_file" { type = string }
variable "blueprint_hash" { type = string }
variable "added" { type = map(string) }
variable "removed" { type = set(string) }
variable "fleet" {
  type = object({
    control_plane = list(string)
    program       = string
    machines      = string
    secrets       = string
    port          = number
  })
}
locals {
  azs     = jsondecode(file(var.blueprint_file)).topology.azs
  planned = { for at in range(3) : tostring(at + 1) => local.azs[at] }
  nodes   = { for node, az in merge(local.planned, var.added) : node => az if !contains(var.removed, node) }
  homes   = { for node in keys(local.nodes) : node => "${var.fleet.machines}/${var.cell}-${node}" }
  ports = {
    for node in keys(local.nodes) : node => { for at, name in ["s3", "admin", "peer"] : name => var.fleet.port + (var.cell == "t1" ? 0 : 15) + 3 * tonumber(node) + at }
  }
  configs = {
    for node, az in local.nodes : node => templatefile("${path.module}/config.toml.tftpl", {
      cell          = var.cell
      node          = node
      az            = az
      ports         = local.ports[node]
      control_plane = jsonencode(var.fleet.control_plane)
      region        = var.region
      domains       = "[]"
    })
  }
}
resource "terraform_data" "node" {
  for_each = local.nodes
  input = {
    home = local.homes[each.key]
    config = replace(replace(replace(
      local.configs[each.key], "@address@", "127.0.0.1"), "/etc/bulkhead", "${local.homes[each.key]}/etc"),
    "/var/lib/bulkhead", local.homes[each.key])
  }
  provisioner "local-exec" {
    environment = { AT = self.input.home, CONFIG = self.input.config, SECRETS = var.fleet.secrets, PROGRAM = var.fleet.program }
    command     = <<-END
      set -e
      mkdir -p "$AT"
      cp -r "$SECRETS" "$AT/etc"
      cp '${var.blueprint_file}' "$AT/etc/blueprint.json"
      printf %s "$CONFIG" >"$AT/etc/config.toml"
      setsid "$PROGRAM" --data "$AT/supervisor" --supervise "$AT/etc/config.toml" >"$AT/node.log" 2>&1 </dev/null &
      echo $! >"$AT/pid"
    END
  }
  provisioner "local-exec" {
    when    = destroy
    command = "kill -9 $(cat '${self.input.home}/pid') $(grep -oP 'pid\": \\K[0-9]+' '${self.input.home}/supervisor/run/server.json'); rm -r '${self.input.home}'"
  }
}
output "cell" {
  value = {
    cell           = var.cell
    blueprint_hash = var.blueprint_hash
    nodes = [for node, az in local.nodes : merge(
      { node = tonumber(node), az = az },
      { for name, port in local.ports[node] : name => "127.0.0.1:${port}" if terraform_data.node[node].id != "" },
    )]
  }
}
