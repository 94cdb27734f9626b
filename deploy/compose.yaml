# A standalone server, and an application that starts when the server and its bucket are ready.
#
#   make package
#   export BULKHEAD_ROOT_USER=admin BULKHEAD_ROOT_PASSWORD=$(openssl rand -hex 20)
#   docker compose --file deploy/compose.yaml up
name: bulkhead

services:
  bulkhead:
    build:
      context: ..
      dockerfile: deploy/Containerfile
    command: server /data
    environment:
      BULKHEAD_ROOT_USER: ${BULKHEAD_ROOT_USER:?choose an access key id}
      BULKHEAD_ROOT_PASSWORD: ${BULKHEAD_ROOT_PASSWORD:?choose a secret of at least 8 characters}
      BULKHEAD_DEFAULT_BUCKETS: uploads
    ports:
      - 127.0.0.1:9000:9000 # S3
      - 127.0.0.1:9001:9001 # web console
    volumes:
      - data:/data
    read_only: true
    restart: unless-stopped

  # Replace this service with your application.
  app:
    image: docker.io/amazon/aws-cli
    command: s3 cp /etc/os-release s3://uploads/
    environment:
      AWS_ENDPOINT_URL: http://bulkhead:9000
      AWS_ACCESS_KEY_ID: ${BULKHEAD_ROOT_USER}
      AWS_SECRET_ACCESS_KEY: ${BULKHEAD_ROOT_PASSWORD}
      AWS_REGION: us-east-1
    depends_on:
      bulkhead:
        condition: service_healthy

volumes:
  data:
