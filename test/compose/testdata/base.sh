#!/bin/bash
# Imports the image $1 from this machine's own Python and systemd, so that the test needs no registry.
set -euo pipefail
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"
cd "$tree"
mkdir -p usr/{bin,lib,lib64} etc run tmp var/tmp
ln -s usr/bin usr/lib usr/lib64 .

files=(/usr/bin/{sh,mount,mkdir,python3} /usr/lib/python3.* /usr/lib/python3/dist-packages/{grpc,google,six.py} /usr/lib/systemd/systemd)
[ ! -e /usr/lib/systemd/systemd-executor ] || files+=(/usr/lib/systemd/systemd-executor)
files+=(/etc/ld.so.cache) # finds libraries outside the usual directories, such as those of a newer compiler
libraries=$(find -L "${files[@]}" -type f \( -name '*.so' -o -executable \) -exec ldd {} \; 2>/dev/null | grep -o '/[^ ]* (' | tr -d '(' | sort -u)
tar -ch --ignore-failed-read --hard-dereference --exclude 'config-3.*' "${files[@]}" $libraries 2>/dev/null | tar -x --keep-directory-symlink
printf '%s\n' root:x:0:0::/:/bin/sh penstock:x:999:999::/:/bin/sh >etc/passwd
printf '%s\n' root:x:0: penstock:x:999: >etc/group
echo ID=test >etc/os-release
echo 0123456789abcdef0123456789abcdef >etc/machine-id
tar -c . | docker import - "$1"
