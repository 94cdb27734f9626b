# shellcheck shell=bash
# A stand-in for the Debian machine of docs/operators/standalone.md, in the guide's own mounts and network.
#
# The server and nginx are real, and run as their own users. `systemctl` takes the server's command, user and variables
# from the packaged unit. `apt` always installs the build under test, so tests/e2e/upgrades covers real upgrades.

unit=$REPOSITORY/deploy/package/systemd/bulkhead-server.service
program=$(type -P bulkhead)

cp -a /etc etc
mount --bind etc /etc
for directory in /run /var/backups /var/lib /var/log; do
  mount -t tmpfs -o mode=755 tmpfs "$directory"
done
mkdir /var/backups/bulkhead /var/{lib,log}/nginx
mount -t tmpfs tmpfs /var/backups/bulkhead
# The server's user may be unable to enter the directory of the build.
touch /run/bulkhead
mount --bind "$program" /run/bulkhead

rm -rf /etc/{bulkhead,nginx,hosts}
cp -a "$NGINX_ROOT/etc/nginx" /etc
echo "127.0.0.1 localhost s3.example.org uploads.s3.example.org" >/etc/hosts
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3.example.org \
  -addext "subjectAltName=DNS:s3.example.org,DNS:*.s3.example.org" -out /etc/ssl/s3.crt -keyout /etc/ssl/private/s3.key
export AWS_CA_BUNDLE=/etc/ssl/s3.crt CURL_CA_BUNDLE=/etc/ssl/s3.crt AWS_ENDPOINT_URL=https://s3.example.org

apt() {
  getent passwd bulkhead >/dev/null || useradd --system --user-group --no-log-init bulkhead
  install -d /etc/bulkhead
  install -d -o bulkhead -g bulkhead -m 0750 /var/lib/bulkhead /var/backups/bulkhead
}

unit_value() { sed -n "s/^$1=-\?//p" "$unit"; }

start_server() {
  local user command variables
  user=$(unit_value User)
  command=$(unit_value ExecStart)
  mapfile -t variables <"$(unit_value EnvironmentFile)"
  env -i -C / "${variables[@]}" setpriv --reuid "$user" --regid "$user" --clear-groups sh -c "exec /run/bulkhead ${command#* }" &
  server=$!
}

stop_server() { kill "$server" && wait "$server"; }

systemctl() {
  case $* in
  "enable --now bulkhead-server") start_server ;;
  "restart bulkhead-server") stop_server && start_server ;;
  "reload-or-restart nginx") "$NGINX_ROOT/usr/sbin/nginx" ;;
  *) return 1 ;;
  esac
}

# Polls until the server is ready, and fails at once if it has exited.
ready() {
  is_ready() {
    kill -0 "$server" || exit 1
    curl --silent --fail http://127.0.0.1:9000/minio/health/ready
  }
  await is_ready
}

# Leaves only the backups, nginx and the current directory, which stands for the operator's safe place.
new_machine() {
  stop_server && rm -r /etc/bulkhead /var/lib/bulkhead && apt install
}

backup_files() { find /var/backups/bulkhead -type f -exec sha256sum {} + | sort; }

# The body exceeds nginx's default limit, and the key and the header do not survive a proxy that normalises them.
check_proxy() {
  local url=https://uploads.s3.example.org/a//b%2Bc.html
  signed() { curl --silent --show-error --fail --aws-sigv4 aws:amz:us-east-1:s3 --user "app:$APP_SECRET" \
    --header "x-amz-content-sha256: UNSIGNED-PAYLOAD" "$@"; }
  head -c 3000000 /dev/urandom >large
  signed --upload-file large --header "content-type: text/html" --header "x-amz-meta-a_b: c" "$url" || return
  signed --header "accept-encoding: gzip" "$url" | cmp - large || return

  # Only a server that believes the proxy sees this client's address and its use of TLS.
  aws s3api put-bucket-policy --bucket uploads --policy '{"Version": "2012-10-17", "Statement": {
    "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::uploads/*",
    "Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.2/32"}, "Bool": {"aws:SecureTransport": "true"}}}}' || return
  curl --silent --show-error --fail --interface 127.0.0.2 "$url" | cmp - large || return
  [[ $(curl --silent --header "x-forwarded-for: 127.0.0.2" "$url") == *AccessDenied* ]]
}

check_prometheus() {
  sed -i "s|/usr/share/bulkhead|$REPOSITORY/deploy|" prometheus.yml
  "$PROMETHEUS_PROGRAMS/promtool" check config prometheus.yml || return
  has_health() { [[ $(curl --silent "http://$(grep -o '127[0-9.:]*' prometheus.yml)/metrics") == *bulkhead_health_problems* ]]; }
  await has_health
}

has_objects() { [[ $(aws s3 cp s3://uploads/hello.txt -) == hello ]] && aws s3 cp s3://uploads/a//b+c.html - | cmp - large; }
