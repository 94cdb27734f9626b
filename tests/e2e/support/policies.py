"""Builds policy documents."""

import json

SECRET = {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def allow(action="*", resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def allow_past(**more):
    """Allows reading the undo log, which no wildcard does."""
    return allow("admin:ReadUndoLog", **more)


def deny(action, resource="*", **more):
    return allow(action, resource, **more) | {"Effect": "Deny"}


def deny_if(action, condition, resource="*", **more):
    return deny(action, resource, Condition=condition, **more)


def equal(values):
    """A condition that holds only if every key is present and has its value."""
    return {"ForAnyValue:StringEquals": values}


def tags(**values):
    return [{"Key": key, "Value": value} for key, value in values.items()]
