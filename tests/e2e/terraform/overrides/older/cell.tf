# Overrides that make the cell module create the resources of its older version.

resource "aws_instance" "node" {
  user_data        = module.machine.user_data[each.key]
  user_data_base64 = null
}

resource "aws_network_interface" "node" {
  security_groups = [aws_security_group.cell.id]
}

resource "aws_vpc_security_group_ingress_rule" "flow" {
  for_each                     = merge(local.ingress, local.egress)
  security_group_id            = lookup(each.value, "to", local.cell)
  referenced_security_group_id = lookup(each.value, "from", local.cell)
}

resource "aws_vpc_security_group_egress_rule" "flow" {
  for_each                     = merge(local.ingress, local.egress)
  security_group_id            = lookup(each.value, "from", local.cell)
  referenced_security_group_id = lookup(each.value, "to", local.cell)
}

resource "aws_volume_attachment" "data" {
  stop_instance_before_detaching = null
}
