# Adds a continuous backup to the nodes of docker-compose.yml. Put this into the file .env beside that one:
#
#   COMPOSE_FILE=docker-compose.yml:deploy/compose/backup.yml
#   PENSTOCK_BACKUP_S3_BUCKET=acme-backups
#   PENSTOCK_BACKUP_S3_REGION=eu-central-1
#   PENSTOCK_BACKUP_ENCRYPT_TO=age1...
#   AWS_ACCESS_KEY_ID=...
#   AWS_SECRET_ACCESS_KEY=...
#
# It is a file of its own, so that the containers get your AWS credentials only if you ask for that.
# docs/operate/recover.md has the commands for a restore.

x-backup: &backup
  environment:                       # a variable without a value is passed on if it is set
    PENSTOCK_BACKUP_S3_BUCKET: ${PENSTOCK_BACKUP_S3_BUCKET:?name the bucket for the backup}
    PENSTOCK_BACKUP_S3_PREFIX:
    PENSTOCK_BACKUP_S3_REGION:
    PENSTOCK_BACKUP_S3_ENDPOINT:
    PENSTOCK_BACKUP_ENCRYPT_TO:
    AWS_ACCESS_KEY_ID:
    AWS_SECRET_ACCESS_KEY:
    AWS_SESSION_TOKEN:

services:
  n1: *backup
  n2: *backup
  n3: *backup
