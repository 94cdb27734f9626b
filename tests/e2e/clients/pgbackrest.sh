# Backs PostgreSQL up with pgBackRest over TLS, loses the database, and restores it.
# Arguments: the port that speaks TLS, the CA of its certificate, and the bucket. The credentials are in the environment.
set -euo pipefail
port=$1 ca=$2 bucket=$3
programs=$(echo /usr/lib/postgresql/*/bin | awk '{ print $NF }')
dir=$(mktemp -d)
stop() { "$programs/pg_ctl" -D "$dir/data" -m immediate stop >/dev/null 2>&1 || true; }
if [ "$(id -u)" -eq 0 ]; then
  # PostgreSQL refuses to run as root.
  as_user=(setpriv --reuid=postgres --regid=postgres --clear-groups)
else
  as_user=()
fi
cleanup() { "${as_user[@]}" bash -c "$(declare -f stop); programs=$programs dir=$dir; stop"; rm -rf "$dir"; }
trap cleanup EXIT
mkdir "$dir/log" "$dir/lock" "$dir/spool"
cp "$ca" "$dir/ca.crt"
cat >"$dir/pgbackrest.conf" <<CONFIG
[global]
repo1-type=s3
repo1-path=/repo
repo1-s3-endpoint=localhost
repo1-storage-port=$port
repo1-storage-ca-file=$dir/ca.crt
repo1-s3-bucket=$bucket
repo1-s3-region=$AWS_REGION
repo1-s3-uri-style=path
repo1-s3-key=$AWS_ACCESS_KEY_ID
repo1-s3-key-secret=$AWS_SECRET_ACCESS_KEY
repo1-retention-full=1
start-fast=y
log-path=$dir/log
lock-path=$dir/lock
spool-path=$dir/spool
[main]
pg1-path=$dir/data
pg1-socket-path=$dir
CONFIG
cat >"$dir/run" <<'RUN'
set -euo pipefail
cd "$dir"
export PGBACKREST_CONFIG=$dir/pgbackrest.conf
backrest() { pgbackrest --stanza=main "$@" >"$dir/log/last" 2>&1 || { cat "$dir/log/last" >&2; exit 1; }; }
start() { "$programs/pg_ctl" -w -D "$dir/data" -l "$dir/log/server" start >/dev/null || { cat "$dir/log/server" >&2; exit 1; }; }
ask() { "$programs/psql" -qAt -h "$dir" postgres -c "$1"; }
"$programs/initdb" -D "$dir/data" >/dev/null 2>&1
cat >>"$dir/data/postgresql.conf" <<CONFIG
listen_addresses = ''
unix_socket_directories = '$dir'
archive_mode = on
archive_command = 'PGBACKREST_CONFIG=$PGBACKREST_CONFIG pgbackrest --stanza=main archive-push %p'
CONFIG
start
backrest stanza-create
ask "create table t as select n, md5(n::text) from generate_series(1, 100000) n"
backrest check
backrest --type=full backup
ask "insert into t values (0, 'after the full backup')"
backrest --type=incr backup
sum="select md5(string_agg(md5, ',' order by n)) from t"
before=$(ask "$sum")
"$programs/pg_ctl" -w -D "$dir/data" stop >/dev/null
rm -r "$dir/data"
backrest restore
start
[ "$(ask "$sum")" = "$before" ] || { echo "the restored table differs" >&2; exit 1; }
"$programs/pg_ctl" -w -D "$dir/data" stop >/dev/null
backrest verify
RUN
[ "$(id -u)" -ne 0 ] || chown -R postgres "$dir"
"${as_user[@]}" env PATH="$PATH" LC_ALL=C dir="$dir" programs="$programs" bash "$dir/run"
