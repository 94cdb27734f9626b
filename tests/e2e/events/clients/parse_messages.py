"""Parses the messages in messages.json with Powertools for AWS Lambda, and prints the events that it found."""

import json
from pathlib import Path

from aws_lambda_powertools.utilities.parser.models import (
    S3Model,
    SnsNotificationModel,
    SqsAttributesModel,
)

for message in json.loads(Path("messages.json").read_text()):
    sender = SqsAttributesModel.model_validate(message["Attributes"]).SenderId
    body = json.loads(message["Body"])
    if "TopicArn" in body:
        body = json.loads(SnsNotificationModel.model_validate(body).Message)

    (record,) = S3Model.model_validate(body).Records
    restore = record.glacierEventData
    print(sender, record.eventName, restore and restore.restoreEventData.lifecycleRestoreStorageClass)
