#!/usr/bin/env bash
# Usage: throwaway.sh EMPTY-DIRECTORY COMMAND FILE...
#
# Runs a shell command in an overlay of this machine's root, with copies of the files in its top directory. The
# caller provides new mount, network and PID namespaces, so all changes and processes end with the command.
set -euo pipefail
[ $$ = 1 ]
root=$1/root
mount -t tmpfs tmpfs "$1"
mkdir -m 755 "$1"/{upper,work,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" "$root"
mount -t proc proc "$root/proc"
mount -t tmpfs tmpfs "$root/run" # hides the machine's systemd
mount --rbind /dev "$root/dev"
ip link set lo up
touch "$root/throwaway"
for file in "${@:3}"; do cp "$file" "$root"; done
exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root chroot "$root" bash -c "$2"
