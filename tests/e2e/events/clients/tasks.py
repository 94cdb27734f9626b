"""A Celery application whose tasks write objects. Running this file submits the tasks."""

import os

import boto3
from celery import Celery

# Without a host in the broker's URL, Celery takes the endpoint and the key from the environment.
app = Celery("tasks", broker="sqs://")
app.conf.broker_transport_options = {"region": os.environ["AWS_REGION"]}
app.conf.task_acks_late = True


@app.task(bind=True)
def square(task, number):
    if number == 0 and not task.request.retries:
        raise task.retry(countdown=0)
    boto3.client("s3").put_object(Bucket=os.environ["BUCKET"], Key=str(number), Body=str(number**2))


if __name__ == "__main__":
    square.delay(99)
    app.control.purge()
    for n in range(12):
        square.delay(n)
