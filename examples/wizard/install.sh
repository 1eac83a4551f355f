#!/bin/sh
# install.sh PROGRAM WHEEL NAME ADDRESS:PORT
# Installs the product as a service. The wizard runs it as root on another host. Running it again is harmless.
set -eu
umask 022
program=$1 wheel=$2 name=$3 address=$4

id wizard >/dev/null 2>&1 || useradd --system --user-group wizard
python3.15 -m venv /opt/wizard
/opt/wizard/bin/pip install --quiet "${wheel}[quarantine]"
install -m 644 "$program" /opt/wizard/wizard.py

cat >/etc/systemd/system/wizard.service <<UNIT
[Unit]
Wants=network-online.target
After=network-online.target

[Service]
User=wizard
AmbientCapabilities=CAP_NET_ADMIN
StateDirectory=wizard
ExecStart=/opt/wizard/bin/python /opt/wizard/wizard.py /var/lib/wizard/node run $name $address
Restart=on-failure
RestartSec=2

[Install]
WantedBy=multi-user.target
UNIT
systemctl daemon-reload
systemctl enable wizard
systemctl restart wizard
