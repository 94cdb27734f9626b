# What all machines of the fleet have in common: a role that may only fetch their build and secrets, a script for the first start, and a configuration
# with mutual TLS.

locals {
  bucket = regex("^s3://([^/]+)/(.+)$", var.build.source)
  # The role may read this binary of this version only.
  binary = "${local.bucket[1]}/${var.build.version}/${var.program}"
  tools = {
    for name, tool in var.tools : name => {
      object = "${trimprefix(tool.source, "s3://")}/${tool.version}/${name}"
      sha256 = tool.sha256
    }
  }
  requests_certificate = var.enrolment.addresses != null
  certificate_arguments = (local.requests_certificate ?
    "'${var.enrolment.role}' '${var.enrolment.token_file}' $address /etc/bulkhead '${join(",", var.enrolment.addresses)}'" :
    "'${var.region}' '${var.authority}' $address /etc/bulkhead${var.issues_certificates ? " control-plane" : ""}"
  )
  scripts = {
    for key, config in var.configs : key => templatefile("${path.module}/boot.sh.tftpl", {
      program    = var.program
      region     = var.region
      keeps_data = var.keeps_data
      uses_role  = var.uses_role
      new_fleet  = var.new_fleet
      source     = "s3://${local.bucket[0]}/${local.binary}"
      sha256     = var.build.sha256
      tools      = { for name, tool in local.tools : name => { source = "s3://${tool.object}", sha256 = tool.sha256 } }

      secrets               = file("${path.module}/secrets.sh")
      secrets_arguments     = join(" ", ["'${var.region}' /etc/bulkhead"], [for name, arn in var.secrets : "'${name}=${arn}'"])
      final_steps           = lookup(var.final_steps, key, "")
      certificate           = file("${path.module}/${local.requests_certificate ? "request-certificate.sh" : "certificate.sh"}")
      certificate_arguments = local.certificate_arguments
      files = {
        for name, content in merge(var.files, { "config.toml" = "${config}${file("${path.module}/tls.toml")}" }) : name => base64encode(content)
      }
    })
  }
  compressed = { for key, script in local.scripts : key => base64gzip(script) }
}

resource "aws_iam_role" "machine" {
  name_prefix          = "${substr(var.name, 0, 37)}-"
  path                 = var.path
  permissions_boundary = var.boundary_arn
  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = "ec2.amazonaws.com" }
      Action    = "sts:AssumeRole"
    }]
  })
  tags = var.tags
}

resource "aws_iam_role_policy" "machine" {
  name_prefix = "fetch-"
  role        = aws_iam_role.machine.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = concat([
      {
        Sid      = "Build"
        Effect   = "Allow"
        Action   = "s3:GetObject"
        Resource = "arn:aws:s3:::${local.bucket[0]}/${local.binary}"
      },
      {
        Sid      = "Secrets"
        Effect   = "Allow"
        Action   = "secretsmanager:GetSecretValue"
        Resource = sort(concat(values(var.secrets), local.requests_certificate ? [] : [var.authority]))
      },
      {
        Sid       = "SecretsKey"
        Effect    = "Allow"
        Action    = "kms:Decrypt"
        Resource  = var.kms_key_arn
        Condition = { StringEquals = { "kms:ViaService" = "secretsmanager.${var.region}.amazonaws.com" } }
      },
      ], [
      for objects in [[for tool in local.tools : "arn:aws:s3:::${tool.object}"]] : {
        Sid      = "Tools"
        Effect   = "Allow"
        Action   = "s3:GetObject"
        Resource = objects
      } if length(objects) > 0
      ], [
      # AWS's managed policy would also let the machine read every parameter in Parameter Store.
      for enabled in [var.session_manager] : {
        Sid    = "SessionManager"
        Effect = "Allow"
        Action = [
          "ssm:UpdateInstanceInformation", "ssmmessages:CreateControlChannel", "ssmmessages:CreateDataChannel", "ssmmessages:OpenControlChannel",
          "ssmmessages:OpenDataChannel",
        ]
        Resource = "*"
      } if enabled
    ])
  })
}

resource "aws_iam_instance_profile" "machine" {
  name_prefix = "${substr(var.name, 0, 37)}-"
  path        = var.path
  role        = aws_iam_role.machine.name
  tags        = var.tags
  # A machine with this profile fetches its build and its secrets at once.
  depends_on = [aws_iam_role_policy.machine]
}
