#!/bin/bash
# Creates this machine's TLS certificate, for the address at which other machines call it, signed with the fleet's CA. Runs at the first start
# and then every week; a running process loads the new one.
#
#   certificate.sh REGION SECRET ADDRESS DIRECTORY [control-plane]
#
# Only with the last argument does the certificate have a role, and is the CA's key stored in a file.
# SECRET contains the CA as PEM: certificate and key, followed by the certificates of other trusted CAs.
set -euo pipefail
umask 077
new=$(mktemp -d "$4/new.XXXXXX")
trap 'rm -rf "$new"' EXIT
authority=$(aws secretsmanager get-secret-value --region "$1" --secret-id "$2" --query SecretString --output text)
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$3" -keyout "$new/key" -out "$new/request" 2>"$new/said" ||
  { cat "$new/said" >&2; exit 1; }
openssl x509 -req -in "$new/request" -days 90 -set_serial "0x$(openssl rand -hex 16)" -out "$new/tls.pem" \
  -CA <(echo "$authority") -CAkey <(echo "$authority") -extfile <(
    echo "subjectAltName = IP:$3${5:+, URI:urn:bulkhead:$5:$3}"
    echo 'keyUsage = critical, digitalSignature'
    echo 'extendedKeyUsage = serverAuth, clientAuth'
  ) 2>"$new/said" || { cat "$new/said" >&2; exit 1; }
# Key and certificate are in one file, so that they always match.
cat "$new/key" >>"$new/tls.pem"
sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' <<<"$authority" >"$new/ca.pem"
[ -z "${5:-}" ] || echo "$authority" >"$new/authority.pem"
chown --reference="$4/config.toml" "$new"/*.pem
chmod 0400 "$new"/*.pem
mv "$new"/*.pem "$4"
