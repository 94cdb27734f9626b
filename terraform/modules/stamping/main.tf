# The rights of a control plane that stamps cells: it may create the resources of modules/cell and modules/secrets, and change nothing else.
#
# Resources of cells get the tag bulkhead:cell when they are created. The control plane cannot tag existing resources.

data "aws_caller_identity" "here" {}

locals {
  region  = var.network.region
  account = data.aws_caller_identity.here.account_id
  ec2     = "arn:aws:ec2:${local.region}:${local.account}"
  iam     = "arn:aws:iam::${local.account}"
  secrets = [for name in ["admin-token", "peer-token", "cell-key"] : "arn:aws:secretsmanager:${local.region}:${local.account}:secret:bulkhead/*/${name}-*"]
  create  = ["ec2:RunInstances", "ec2:CreateVolume", "ec2:CreateNetworkInterface", "ec2:CreatePlacementGroup", "ec2:CreateSecurityGroup"]
  rules = [
    "ec2:AuthorizeSecurityGroupIngress", "ec2:AuthorizeSecurityGroupEgress", "ec2:RevokeSecurityGroupIngress", "ec2:RevokeSecurityGroupEgress",
  ]
  via = { for service in ["ec2", "secretsmanager"] : service => "${service}.${local.region}.amazonaws.com" }
}

# The permissions boundary of cells' machines: it limits every role that the control plane creates.
resource "aws_iam_policy" "boundary" {
  name_prefix = "${var.name}-cells-"
  description = "The most that a machine of a stamped cell may do"
  tags        = var.tags
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = concat([
      { Effect = "Allow", Action = "s3:GetObject", Resource = "arn:aws:s3:::${trimprefix(var.build.source, "s3://")}/*/bulkhead-cell" },
      { Effect = "Allow", Action = "secretsmanager:GetSecretValue", Resource = concat(local.secrets, var.machine_token[*], var.authority[*]) },
      {
        Effect    = "Allow"
        Action    = "kms:Decrypt"
        Resource  = var.kms_key_arn
        Condition = { StringEquals = { "kms:ViaService" = local.via.secretsmanager } }
      },
      ], [
      for enabled in [var.network.session_manager] : {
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

resource "aws_iam_role_policy" "stamp" {
  name_prefix = "stamp-"
  role        = var.role
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      { Sid = "Look", Effect = "Allow", Action = ["ec2:Describe*", "secretsmanager:GetRandomPassword"], Resource = "*" },
      {
        Sid       = "Create"
        Effect    = "Allow"
        Action    = concat(local.create, local.rules)
        Resource  = [for kind in ["instance", "volume", "network-interface", "placement-group", "security-group", "security-group-rule"] : "${local.ec2}:${kind}/*"]
        Condition = { Null = { "aws:RequestTag/bulkhead:cell" = "false" } }
      },
      {
        Sid       = "TagWhatIsCreated"
        Effect    = "Allow"
        Action    = "ec2:CreateTags"
        Resource  = "${local.ec2}:*/*"
        Condition = { StringEquals = { "ec2:CreateAction" = [for action in concat(local.create, local.rules) : trimprefix(action, "ec2:")] } }
      },
      {
        Sid    = "CreateFromAndIn"
        Effect = "Allow"
        Action = ["ec2:RunInstances", "ec2:CreateNetworkInterface", "ec2:ModifyNetworkInterfaceAttribute", "ec2:CreateSecurityGroup"]
        Resource = concat(
          ["arn:aws:ec2:${local.region}::image/${var.image}", "${local.ec2}:vpc/${var.network.vpc_id}"],
          [for subnet in var.network.subnets.cell : "${local.ec2}:subnet/${subnet.id}"],
          [for group in var.network.outbound_security_group_ids[*].cell : "${local.ec2}:security-group/${group}"]
        )
      },
      {
        Sid       = "RootVolumes"
        Effect    = "Allow"
        Action    = "ec2:RunInstances"
        Resource  = "${local.ec2}:volume/*"
        Condition = { Bool = { "ec2:Encrypted" = "true" } }
      },
      {
        Sid    = "ChangeWhatIsACells"
        Effect = "Allow"
        Action = concat(local.rules, [
          "ec2:RunInstances", "ec2:CreateNetworkInterface", "ec2:ModifyInstanceAttribute", "ec2:StopInstances", "ec2:TerminateInstances",
          "ec2:AttachVolume", "ec2:DetachVolume", "ec2:DeleteVolume", "ec2:ModifyNetworkInterfaceAttribute", "ec2:DetachNetworkInterface",
          "ec2:DeleteNetworkInterface", "ec2:DeletePlacementGroup", "ec2:DeleteSecurityGroup",
        ])
        Resource  = "${local.ec2}:*/*"
        Condition = { Null = { "aws:ResourceTag/bulkhead:cell" = "false" } }
      },
      # Only for cells that older modules create or created: see modules/cell/legacy.tf.
      {
        Sid      = "LetCellsIn"
        Effect   = "Allow"
        Action   = local.rules
        Resource = [for group in [var.control_security_group_id, var.router_security_group_id, var.network.secrets_security_group_id] : "${local.ec2}:security-group/${group}"]
      },
      {
        Sid       = "RolesWithinTheBoundary"
        Effect    = "Allow"
        Action    = ["iam:CreateRole", "iam:PutRolePolicy", "iam:DeleteRolePolicy"]
        Resource  = "${local.iam}:role/bulkhead/cells/*"
        Condition = { StringEquals = { "iam:PermissionsBoundary" = aws_iam_policy.boundary.arn } }
      },
      {
        Sid    = "Roles"
        Effect = "Allow"
        Action = [
          "iam:GetRole", "iam:TagRole", "iam:DeleteRole", "iam:GetRolePolicy", "iam:ListRolePolicies", "iam:ListAttachedRolePolicies",
          "iam:ListInstanceProfilesForRole", "iam:CreateInstanceProfile", "iam:GetInstanceProfile", "iam:TagInstanceProfile",
          "iam:DeleteInstanceProfile", "iam:AddRoleToInstanceProfile", "iam:RemoveRoleFromInstanceProfile",
        ]
        Resource = ["${local.iam}:role/bulkhead/cells/*", "${local.iam}:instance-profile/bulkhead/cells/*"]
      },
      {
        Sid       = "GiveRolesToMachines"
        Effect    = "Allow"
        Action    = "iam:PassRole"
        Resource  = "${local.iam}:role/bulkhead/cells/*"
        Condition = { StringEquals = { "iam:PassedToService" = "ec2.amazonaws.com" } }
      },
      {
        Sid    = "Secrets"
        Effect = "Allow"
        Action = [
          "secretsmanager:CreateSecret", "secretsmanager:TagResource", "secretsmanager:DescribeSecret", "secretsmanager:GetResourcePolicy",
          "secretsmanager:PutSecretValue", "secretsmanager:GetSecretValue", "secretsmanager:DeleteSecret",
        ]
        Resource = local.secrets
      },
      {
        Sid       = "Encrypt"
        Effect    = "Allow"
        Action    = ["kms:CreateGrant", "kms:Decrypt", "kms:DescribeKey", "kms:GenerateDataKey*", "kms:ReEncrypt*"]
        Resource  = var.kms_key_arn
        Condition = { StringEquals = { "kms:ViaService" = values(local.via) } }
      },
      # Lists the names of the whole bucket. Without this right, S3 answers 403 instead of 404 for a state that does not exist yet.
      { Sid = "ListStates", Effect = "Allow", Action = "s3:ListBucket", Resource = "arn:aws:s3:::${var.states.bucket}" },
      { Sid = "States", Effect = "Allow", Action = ["s3:GetObject", "s3:PutObject"], Resource = "arn:aws:s3:::${var.states.bucket}/${var.states.prefix}/*" },
      { Sid = "Unlock", Effect = "Allow", Action = "s3:DeleteObject", Resource = "arn:aws:s3:::${var.states.bucket}/${var.states.prefix}/*.tflock" },
    ]
  })
}
