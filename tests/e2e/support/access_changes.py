"""Generates random changes of an account's access settings.

A change is the name of a method of `Tenant`, followed by its arguments. Words that begin with `@` stand for names and ARNs.
"""

import copy

USERS = ["user0", "user1"]
GROUPS = ["group0", "group1"]
POLICIES = ["policy0", "policy1"]
OBJECTS = ["a", "b"]
TAG_VALUES = ["red", "blue", None]

ACTIONS = {
    "identity": ["*", "s3:*", "s3:Get*", ["s3:GetObject", "s3:ListBucket"], "sqs:*", ["kms:*", "sts:*"], "iam:Get*"],
    "bucket": ["s3:*", "s3:Get*", "s3:GetObject", ["s3:GetObject", "s3:ListBucket"]],
    "queue": ["sqs:*", "sqs:Get*", ["sqs:GetQueueAttributes", "sqs:ListQueueTags"], "sqs:ListQueueTags"],
    "key": [["kms:DescribeKey", "kms:ListResourceTags"], "kms:DescribeKey", "kms:ListResourceTags"],
    "trust": ["sts:AssumeRole", "sts:*"],
}
RESOURCES = {
    "identity": ["*", "*", "arn:aws:s3:::*", "@bucket_arn/a", ["@bucket_arn", "@bucket_arn/*"], "arn:aws:*:*:*:*"],
    "bucket": [["@bucket_arn", "@bucket_arn/*"], ["@bucket_arn", "@bucket_arn/a"], "@bucket_arn/*"],
    "queue": ["*", "@queue_arn"],
    "key": ["*"],
}
PRINCIPALS = [
    "*",
    {"AWS": "@account"},
    {"AWS": "@partner"},
    {"AWS": "@user0_arn"},
    {"AWS": "@user1_arn"},
    {"AWS": ["@user0_arn", "@user1_arn"]},
    {"AWS": ["@user0_arn", "@partner"]},
]
STRING_OPERATORS = ["StringEquals", "StringEquals", "StringNotEquals", "stringnotequals", "StringEqualsIfExists", "StringNotLike"]
TAGGED = {
    "aws:PrincipalTag/team": [*USERS, "role"],
    "aws:ResourceTag/team": ["bucket", "queue", "key", "role"],
    "s3:ExistingObjectTag/team": OBJECTS,
}
OTHER_CONDITIONS = [
    {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "127.0.0.1"]}},
    {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},
    {"DateLessThan": {"aws:CurrentTime": "2020-01-01"}},
    {"DateLessThan": {"aws:CurrentTime": "2120-01-01T00:00:00+02:00"}},
    {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/staff/*"}},
    {"ArnNotLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/guest/*"}},
    {"StringNotLike": {"aws:username": "*-renamed"}},
    {"Null": {"aws:PrincipalTag/team": "false"}},
    {"ForAnyValue:StringEquals": {"kms:ResourceAliases": "alias/open"}},
]


class Changes:
    """Uses only a few identities, conditions and kinds of changes, so that the changes often affect each other."""

    def __init__(self, random):
        self.random = random
        self.users = random.sample(USERS, random.choice([1, 1, 2]))
        self.identities = self.users + random.sample([*GROUPS, "role"], random.randint(0, 2))
        self.tag_key = random.choice(list(TAGGED))
        self.conditions = random.sample(OTHER_CONDITIONS, 2)
        self.policy_kinds = ["inline", *random.sample(["managed", "bucket", "queue", "key", "trust"], random.randint(0, 2))]
        self.other_kinds = random.sample(range(len(self.other_changes())), 4)
        # The last statements of each policy, which later changes edit.
        self.documents = {}

    def first(self):
        """Gives the users some access to lose."""
        changes = [("set_tag", slot, self.random.choice(TAG_VALUES)) for slot in TAGGED[self.tag_key]]
        for slot in self.identities:
            if slot in GROUPS:
                changes.append(("set_member", self.users[0], slot, True))
            if "managed" in self.policy_kinds:
                changes.append(("set_attached", slot, self.random.choice(POLICIES), True))
        return changes + [self.policy_change() for _ in range(5)]

    def next(self):
        pick = self.random.choice
        is_on = self.random.random() < 0.6
        groups = [slot for slot in self.identities if slot in GROUPS]

        choices = [self.other_changes()[kind] for kind in self.other_kinds]
        choices += [("set_tag", pick(TAGGED[self.tag_key]), pick(TAG_VALUES))] * 2
        choices += [("set_member", pick(self.users), group, is_on) for group in groups * 2]
        if "managed" in self.policy_kinds:
            choices += [("set_attached", pick(self.identities), pick(POLICIES), is_on)] * 3
        return self.policy_change() if self.random.random() < 0.45 else pick(choices)

    def other_changes(self):
        pick = self.random.choice
        is_on = self.random.random() < 0.5
        return [
            ("set_acl", pick([*OBJECTS, None]), pick(["private", "public-read"])),
            ("copy_with_tag", pick(OBJECTS), pick(TAG_VALUES)),
            ("block_public_access", is_on),
            ("set_key_active", pick(self.users), is_on),
            ("replace_access_key", pick(self.users)),
            ("set_kms_key_enabled", is_on),
            ("set_alias", is_on),
            ("rename", pick([slot for slot in self.identities if slot != "role"]), is_on),
            ("set_path", pick(self.users), pick(["/", "/staff/", "/guest/"])),
            ("create_again", pick(self.identities)),
            ("create_again", pick([*POLICIES, "queue"])),
        ]

    def policy_change(self):
        pick = self.random.choice
        kind = pick(self.policy_kinds)
        if kind == "inline":
            return self.policy("identity", "put_inline", pick(self.identities), pick(["one", "one", "two"]))
        if kind == "managed":
            return self.policy("identity", "put_managed", pick(POLICIES))
        return self.policy(kind, f"put_{kind}_policy")

    def policy(self, kind, *slot):
        """Adds, removes or edits one statement of a policy."""
        statements = copy.deepcopy(self.documents.get(slot, []))
        new = self.statement(kind)
        how = self.random.choice(["add", "add", "remove", "edit", "edit", "replace"]) if statements else "add"

        if how in ("remove", "replace"):
            statements.pop(self.random.randrange(len(statements)))
        if how in ("add", "replace"):
            statements.append(new)
        if how == "edit":
            old = self.random.choice(statements)
            for field in self.random.choice([["Action", "NotAction"], ["Resource", "NotResource"], ["Principal"], ["Condition"]]):
                old.pop(field, None)
                old.update({field: new[field]} if field in new else {})

        self.documents[slot] = statements
        return *slot, statements

    def statement(self, kind):
        pick = self.random.choice
        is_denial = self.random.random() < 0.2
        # The first action and the first resource are the widest.
        count = 1 if not is_denial and self.random.random() < 0.5 else None

        statement = {"Effect": "Deny" if is_denial else "Allow", "Action": pick(ACTIONS[kind][:count])}
        if kind != "trust":
            statement["Resource"] = pick(RESOURCES[kind][:count])
        if kind != "identity":
            statement["Principal"] = pick(PRINCIPALS)
        elif count is None and self.random.random() < 0.2:
            field = pick(["Action", "Resource"])
            statement[f"Not{field}"] = statement.pop(field)

        chance = self.random.random()
        if chance < 0.3:
            statement["Condition"] = {pick(STRING_OPERATORS): {self.tag_key: pick(["red", "blue", ["red", "blue"]])}}
        elif chance < 0.5:
            statement["Condition"] = pick(self.conditions)
        return statement
