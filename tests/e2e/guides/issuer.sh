# An OpenID Connect issuer for docs/tenants/access.md, which sources this file. It serves one key and one token at $issuer_url, on loopback.
base64url() { basenc --base64url -w0 | tr -d =; }

mkdir -p issuer/.well-known
openssl genrsa -out issuer.pem 2048
modulus=$(openssl rsa -in issuer.pem -noout -modulus | cut -d= -f2 | basenc --base16 -d | base64url)
jq -n --arg n "$modulus" '{keys: [{kty: "RSA", use: "sig", alg: "RS256", kid: "1", e: "AQAB", $n}]}' >issuer/keys
jq -n --arg issuer "$issuer_url" '{$issuer, jwks_uri: "\($issuer)/keys"}' >issuer/.well-known/openid-configuration

header=$(printf '{"alg": "RS256", "typ": "JWT", "kid": "1"}' | base64url)
claims=$(jq -n --arg iss "$issuer_url" 'now | floor | {$iss, sub: "system:serviceaccount:shop:web", aud: "sts.amazonaws.com", iat: ., exp: (. + 900)}' |
  base64url)
signature=$(printf %s "$header.$claims" | openssl dgst -sha256 -sign issuer.pem | base64url)
jq -n --arg value "$header.$claims.$signature" '{$value}' >issuer/token

python3 -m http.server --bind 127.0.0.1 --directory issuer "${issuer_url##*:}" &
await curl -fso /dev/null "$issuer_url/keys"

# The variables of a job in GitHub Actions.
ACTIONS_ID_TOKEN_REQUEST_URL="$issuer_url/token?version=2"
ACTIONS_ID_TOKEN_REQUEST_TOKEN=unused
AWS_WEB_IDENTITY_TOKEN_FILE=$PWD/token
