# Overrides that make the control-plane module create the resources of its older version.

resource "aws_instance" "node" {
  user_data        = module.machine.user_data[each.key]
  user_data_base64 = null
}

resource "aws_network_interface" "node" {
  security_groups = [aws_security_group.control.id]
}

resource "aws_volume_attachment" "data" {
  stop_instance_before_detaching = null
}
