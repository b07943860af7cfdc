#!/bin/sh
# Runs after each installation or upgrade of the .deb and the .rpm. It never starts or restarts the node, because
# the operator must restart the nodes of a cluster one at a time.
set -e
getent group penstock >/dev/null || groupadd --system penstock
getent passwd penstock >/dev/null ||
	useradd --system --gid penstock --home-dir /var/lib/penstock --shell /usr/sbin/nologin penstock
[ -d /etc/penstock ] || install -d -m 750 -g penstock /etc/penstock
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || true
fi
