#!/bin/sh
# install.sh NAME
# Installs or upgrades the product from this folder, as a service for the host NAME. It needs root.
set -eu
umask 022
name=$1 release=$(dirname "$0")

id gateway >/dev/null 2>&1 || useradd --system --user-group gateway
[ -x /opt/gateway/bin/pip ] || python3.15 -m venv /opt/gateway
/opt/gateway/bin/pip install --quiet --no-index "$release"/wheels/*.whl
install -m 644 "$release/gateway.py" /opt/gateway/gateway.py

cat >/etc/systemd/system/gateway.service <<UNIT
[Unit]
Wants=network-online.target
After=network-online.target

[Service]
User=gateway
AmbientCapabilities=CAP_NET_ADMIN
StateDirectory=gateway
ExecStart=/opt/gateway/bin/python /opt/gateway/gateway.py $name
Restart=on-failure
RestartSec=2

[Install]
WantedBy=multi-user.target
UNIT
systemctl daemon-reload
systemctl enable --quiet gateway
systemctl restart gateway
