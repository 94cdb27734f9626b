#!/bin/bash
# Gets this machine's TLS certificate from the control plane. Runs at the first start and then every week; a running process loads the new one.
#
#   request-certificate.sh ROLE TOKEN_FILE ADDRESS DIRECTORY CONTROL_PLANE
set -euo pipefail
umask 077
new=$(mktemp -d "$4/new.XXXXXX")
trap 'rm -rf "$new"' EXIT
# A renewal keeps the key.
[ ! -e "$4/tls.pem" ] || cp "$4/tls.pem" "$new"
# In a new fleet, the control plane may still be starting.
for attempt in $(seq 60); do
  bulkhead tls request --role "$1" --role-token-file "$4/$2" --address "$3" --from "$5" --out "$new" && break
  [ "$attempt" -lt 60 ] || exit 1
  sleep 10
done
chown --reference="$4/config.toml" "$new"/*.pem
chmod 0400 "$new"/*.pem
mv "$new"/*.pem "$4"
