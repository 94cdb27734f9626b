#!/bin/bash
# Fetches this machine's secrets from Secrets Manager. Runs at the first start and before each renewal of the certificate; a running process loads
# the changed tokens and keys.
#
#   secrets.sh REGION DIRECTORY FILE=SECRET...
set -euo pipefail
umask 077
new=$(mktemp -d "$2/new.XXXXXX")
trap 'rm -rf "$new"' EXIT
keys() { grep -oiE '[0-9a-f]{64}' "$1" | tr A-F a-f | sort -u; }
for secret in "${@:3}"; do
  name=${secret%%=*}
  aws secretsmanager get-secret-value --region "$1" --secret-id "${secret#*=}" --query SecretString --output text >"$new/value"
  # Stored data may need every key that such a file has ever had.
  if [[ -e $2/$name && $name == *.key && $name != certify.key && -n $(comm -23 <(keys "$2/$name") <(keys "$new/value")) ]]; then
    echo "cannot update $name, because ${secret#*=} lacks one of its keys; add the earlier keys to the secret again" >&2
    exit 1
  fi
  chown --reference="$2/config.toml" "$new/value"
  chmod 0400 "$new/value"
  sync "$new/value"
  mv "$new/value" "$2/$name"
done
