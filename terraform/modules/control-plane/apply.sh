
# Applies the fleet file once, retrying until the fleet is ready. The output may contain new access keys, so it is not logged.
cat >/usr/local/sbin/bulkhead-apply <<'END'
#!/bin/bash
set -euo pipefail
umask 077
. /etc/bulkhead/operator.env
bulkhead apply /etc/bulkhead/fleet/fleet.toml >>/var/lib/bulkhead/applied
touch /etc/bulkhead/fleet/.applied
END
chmod 0755 /usr/local/sbin/bulkhead-apply
cat >/etc/systemd/system/bulkhead-apply.service <<'END'
[Unit]
Description=bulkhead apply
After=bulkhead.service
RequiresMountsFor=/var/lib/bulkhead
ConditionPathExists=!/etc/bulkhead/fleet/.applied
StartLimitIntervalSec=0

[Service]
ExecStart=/usr/local/sbin/bulkhead-apply
Restart=on-failure
RestartSec=60

[Install]
WantedBy=multi-user.target
END
systemctl daemon-reload
systemctl enable --now bulkhead-apply.service
