# The instances have no public address. They connect out through a NAT gateway, and SSH reaches them through an
# EC2 Instance Connect Endpoint.

resource "aws_vpc" "this" {
  cidr_block = "10.0.0.0/16"
  tags       = { Name = "etcfs" }
}

resource "aws_subnet" "this" {
  for_each          = { public = "10.0.0.0/24", private = "10.0.1.0/24" }
  vpc_id            = aws_vpc.this.id
  availability_zone = var.availability_zone
  cidr_block        = each.value
}

resource "aws_internet_gateway" "this" {
  vpc_id = aws_vpc.this.id
}

resource "aws_route_table" "public" {
  vpc_id = aws_vpc.this.id

  route {
    cidr_block = "0.0.0.0/0"
    gateway_id = aws_internet_gateway.this.id
  }
}

resource "aws_route_table_association" "public" {
  subnet_id      = aws_subnet.this["public"].id
  route_table_id = aws_route_table.public.id
}

resource "aws_eip" "nat" {
  domain = "vpc"
}

resource "aws_nat_gateway" "this" {
  allocation_id = aws_eip.nat.id
  subnet_id     = aws_route_table_association.public.subnet_id
}

resource "aws_route_table" "private" {
  vpc_id = aws_vpc.this.id

  route {
    cidr_block     = "0.0.0.0/0"
    nat_gateway_id = aws_nat_gateway.this.id
  }
}

resource "aws_route_table_association" "private" {
  subnet_id      = aws_subnet.this["private"].id
  route_table_id = aws_route_table.private.id
}

resource "aws_security_group" "ssh" {
  name_prefix = "etcfs-ssh-"
  description = "EC2 Instance Connect Endpoint"
  vpc_id      = aws_vpc.this.id

  egress {
    protocol    = "tcp"
    from_port   = 22
    to_port     = 22
    cidr_blocks = [aws_subnet.this["private"].cidr_block]
  }
}

resource "aws_ec2_instance_connect_endpoint" "this" {
  subnet_id          = aws_subnet.this["private"].id
  security_group_ids = [aws_security_group.ssh.id]
  preserve_client_ip = false
}
