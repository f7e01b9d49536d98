# Adds a bucket for the backup to compose.yaml. Put its variables into deploy/.env, which Compose reads by itself:
#
#   TESSARIDB_BUCKET=s3://name/prefix
#   AWS_REGION=eu-central-1
#   AWS_ACCESS_KEY_ID=..
#   AWS_SECRET_ACCESS_KEY=..
#
#   docker compose -f deploy/compose.yaml -f deploy/compose.backup.yaml up --build --detach
#   tessaridb --at localhost:9080 -e 'ALTER STORE BACKUP'
x-bucket: &bucket
  environment:
    TESSARIDB_BUCKET: ${TESSARIDB_BUCKET:?set it to s3://name/prefix}
    # Compose passes these on if they are set.
    AWS_REGION:
    AWS_ACCESS_KEY_ID:
    AWS_SECRET_ACCESS_KEY:
    AWS_ENDPOINT:
    AWS_ALLOW_HTTP:

services:
  one: *bucket
  two: *bucket
  three: *bucket
