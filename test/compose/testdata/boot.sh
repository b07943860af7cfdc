#!/bin/sh
# Becomes systemd in a container with a cgroup namespace, and starts only penstock.service.
set -eu
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
	mount -o remount,bind,rw /sys/fs/cgroup
else
	# With cgroup v1, systemd gets only its own hierarchy, which has no controllers.
	mount -t tmpfs tmpfs /sys/fs/cgroup
	mkdir /sys/fs/cgroup/systemd
	mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
fi
export container=docker
exec /usr/lib/systemd/systemd --system --unit=penstock.service --log-target=console
