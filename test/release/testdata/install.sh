#!/usr/bin/env bash
# Usage: install.sh PACKAGE
#
# Installs, runs, upgrades and removes a .deb or an .rpm. The test runs it in a throwaway root. There is no systemd,
# so the script runs the unit's commands itself, as the unit's user.
set -euxo pipefail
[ -e /throwaway ]
case $1 in
*.deb)
	install=(dpkg --no-triggers --force-unsafe-io -i "$1") remove=(dpkg --no-triggers --purge penstock)
	unit=/lib/systemd/system/penstock.service
	;;
*.rpm) # with --nodeps, because rpm does not know Debian's packages
	install=(rpm -U --force-debian --nodeps --replacepkgs "$1") remove=(rpm -e --force-debian penstock)
	unit=/usr/lib/systemd/system/penstock.service
	;;
esac
setting() { sed -n "s/^$1=//p" "$unit"; }

"${install[@]}"
[ "$(stat -c '%U:%G %a' /etc/penstock)" = "root:penstock 750" ]
penstock --version
penstock-connect --version

cat >/etc/penstock/node.yaml <<END
node: {id: n1, data_dir: /var/lib/penstock}
cluster: {name: packaged}
wal: {storage: disk}
END
for directory in $(setting StateDirectory); do
	install -d -m 700 -o "$(setting User)" "/var/lib/$directory"
done
as_user=(setpriv --reuid "$(setting User)" --regid "$(setting Group)" --clear-groups)
"${as_user[@]}" $(setting ExecStartPre)
"${as_user[@]}" $(setting ExecStart) &
node=$!
penstock health --ready --wait 2m

cat >/channel.yaml <<END
channels:
  - {name: orders, semantics: at-least-once, order: none, emitters: [{name: out, kind: stdout}]}
END
penstock channel apply -f /channel.yaml
echo '{"from":"the package"}' | penstock send orders

"${install[@]}" # the node keeps running
penstock tail orders -o json | grep 'the package'
kill "$node"
wait "$node"

"${remove[@]}"
[ ! -e /usr/bin/penstock ]
[ ! -e "$unit" ]
[ -s /etc/penstock/node.yaml ]
[ -n "$(ls /var/lib/penstock)" ]
