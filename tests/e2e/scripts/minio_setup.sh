#!/usr/bin/env bash
# A typical setup script for MinIO, which also runs against `bulkhead server`. It can be run repeatedly.
#
# It needs `mc` with the alias `s3` and the notification target PRIMARY, and writes files to the current directory.
set -euo pipefail

mc ready s3
mc mb --ignore-existing s3/app s3/other s3/public s3/inbox s3/mirror
mc version enable s3/app
mc anonymous set download s3/public
mc quota set s3/inbox --size 1MiB
mc event add --ignore-existing s3/inbox arn:minio:sqs::PRIMARY:webhook --event put

# Writes the statements on standard input to NAME.json.
write_policy() {
  echo "{\"Version\": \"2012-10-17\", \"Statement\": [$(cat)]}" >"$1.json"
}

add_user() {
  mc admin user add s3 "$1" "$1-secret"
  mc admin policy attach s3 "$2" --user "$1"
}

add_service_account() {
  mc admin user svcacct info s3 "$2" ||
    mc admin user svcacct add s3 "$1" --access-key "$2" --secret-key "$2-secret" "${@:3}"
}

write_policy app <<'END'
{"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::app/*"]},
{"Effect": "Deny", "Action": ["s3:DeleteObject", "s3:PutObjectTagging"], "Resource": ["arn:aws:s3:::app/shared/*"]}
END
write_policy home <<'END'
{"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::app"],
 "Condition": {"StringLike": {"s3:prefix": ["${aws:username}/*"]}}},
{"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:GetObjectTagging"],
 "Resource": ["arn:aws:s3:::app/${aws:username}/*"]}
END
write_policy no-delete <<'END'
{"Effect": "Allow", "NotAction": ["s3:DeleteObject"], "Resource": ["arn:aws:s3:::app", "arn:aws:s3:::app/*"]}
END
write_policy read-app <<'END'
{"Effect": "Allow", "Action": ["s3:GetObject", "s3:ListBucket"], "Resource": ["arn:aws:s3:::app/*"]}
END
for policy in app home no-delete; do
  mc admin policy create s3 "$policy" "$policy.json"
done

add_user reader readonly
add_user writer writeonly
add_user editor readwrite
add_user manager consoleAdmin
add_user monitor diagnostics
add_user backend app
add_user alice home
add_user archiver no-delete
mc admin user add s3 newcomer newcomer-secret

add_service_account backend backend-job
add_service_account editor editor-report --policy read-app.json --expiry "$(date -u -d '+30 days' +%FT%TZ)"
add_service_account reader reader-report --policy app.json

# The second file is created while the mirror is already running.
source=$(mktemp -d -p .)
mc mirror --watch "$source" "s3/mirror/${source##*/}" &
watcher=$!
trap 'kill "$watcher"' EXIT
for file in first second; do
  echo "$file" >"$source/$file"
  for _ in $(seq 300); do
    mc stat "s3/mirror/${source##*/}/$file" >/dev/null 2>&1 && break
    sleep 0.1
  done
  mc cat "s3/mirror/${source##*/}/$file"
done

mc admin info s3
