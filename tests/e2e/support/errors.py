"""Turns the errors of boto3 calls into values that a test can compare."""

from botocore.exceptions import ClientError
from support.fleet import code

OK = "allowed"
DENIED = "AccessDenied"
INVALID = "ValidationError"


def error(call, *arguments, **parameters):
    """Returns the error code of a call, or None if the call succeeds."""
    try:
        call(*arguments, **parameters)
    except ClientError as failure:
        return code(failure)
    return None


def outcome(call, **parameters):
    """Returns OK, or the error code without the suffix that some services add."""
    found = error(call, **parameters)
    return OK if found is None else found.removesuffix("Exception")
