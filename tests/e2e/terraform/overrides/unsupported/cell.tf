# moto has no placement groups.

resource "aws_placement_group" "cell" {
  count = 0
}

resource "aws_instance" "node" {
  placement_group = null
}
