"""boto3 clients for both protocols of SQS. Current botocore has only a JSON model, so the query model is derived from it."""

import functools
from typing import Any

import botocore.config
import botocore.session

PROTOCOLS = ("json", "query")
# The names of list members and map entries, where they are not the name of the member's structure.
LISTS = {
    "AWSAccountIdList": "AWSAccountId",
    "ActionNameList": "ActionName",
    "AttributeNameList": "AttributeName",
    "MessageAttributeNameList": "MessageAttributeName",
    "MessageSystemAttributeList": "MessageSystemAttributeName",
    "QueueUrlList": "QueueUrl",
    "TagKeyList": "TagKey",
}
MAPS = {
    "MessageBodyAttributeMap": "MessageAttribute",
    "MessageBodySystemAttributeMap": "MessageSystemAttribute",
    "MessageSystemAttributeMap": "Attribute",
    "QueueAttributeMap": "Attribute",
    "TagMap": "Tag",
}


def use_query_protocol(model: dict[str, Any]) -> None:
    model["metadata"] |= {"protocol": "query", "protocols": ["query"]}
    del model["metadata"]["awsQueryCompatible"]
    for name, operation in model["operations"].items():
        operation.get("output", {})["resultWrapper"] = f"{name}Result"
    for name, shape in model["shapes"].items():
        if shape["type"] == "list":
            shape["flattened"] = True
            shape["member"]["locationName"] = LISTS.get(name, shape["member"]["shape"])
        elif shape["type"] == "map":
            shape |= {"flattened": True, "locationName": MAPS[name]}
            shape["key"]["locationName"] = "Key" if name == "TagMap" else "Name"
            shape["value"]["locationName"] = "Value"


@functools.cache
def session_for(protocol: str) -> botocore.session.Session:
    session = botocore.session.Session()
    if protocol == "query":
        # The session caches the model that is changed here.
        loader = session.get_component("data_loader")
        use_query_protocol(loader.load_service_model("sqs", "service-2", api_version=None))
    return session


def connect(endpoint: str, key: str, secret: str, protocol: str = "json") -> Any:
    """The client sends invalid parameters too, so that the server has to refuse them."""
    config = botocore.config.Config(retries={"mode": "standard"}, parameter_validation=False)
    keys = {"aws_access_key_id": key, "aws_secret_access_key": secret}
    client = session_for(protocol).create_client("sqs", "us-east-1", endpoint_url=endpoint, config=config, **keys)
    assert client.meta.service_model.protocol == protocol
    return client
