#!/usr/bin/env bash
# Installs the real servers that tests start: tools/servers/install.sh NAME...
# Each one appears as bin/servers/NAME. Nothing runs as a service. A server that is there already costs no time.
set -euo pipefail
cd "$(dirname "$0")/../.."

declare -A versions=(
	[kafka]=4.4.0
	[postgresql-15]=15
	[postgresql-18]=18.6
	[pgbouncer]=debian
	[seaweedfs]=4.18
	[dynalite]=4.0.0
	[oidc-provider]=9.17.0
	[helm]=4.2.0
	[jq]=1.8.2
	[mdbook]=0.5.2
	[actionlint]=1.7.12
	[crane]=0.21.6
	[flit]=4.2.0
	[gh]=2.102.0
	[axe-core]=4.14.2
	[nginx]=debian
	[alertmanager]=debian
	[syslog-ng]=debian
	[collectd]=debian
	[tinyproxy]=debian
	[age]=debian
	[schemathesis]=4.32.5
	[openapi-python-client]=0.29.1
	[typescript]=7.1.2
	[esbuild]=0.28.2
	[boto3]=1.45.14
	[awscli]=1.46.3
	[sqs-js]=3.1197.0
	[sqs-java]=2.59.7
	[gocloud]=0.49.0
	[opentofu]=1.11.5
	[ruff]=0.17.8
	[prettier]=3.10.3
	[mypy]=2.5.0
	[eslint]=10.17.0
	[shellcheck]=0.11.0
	[express]=5.3.0
	[fastify]=5.12.10
	[hono]=5.0.9
	[octokit-webhooks]=14.4.0
	[shopify-api]=15.2.0
	[stripe]=23.4.0
	[pytest]=9.2.0
	[flask]=3.1.3
	[fastapi]=0.171.0
	[django]=6.1.4
	[kubernetes-1.34]=1.34.3
	[kubernetes-1.30]=1.30.3
)

# PostgreSQL will not run as root, and its own user may be unable to enter root's clone.
if [ "$(id -u)" = 0 ]; then store=/opt/penstock-test-servers; else store=$PWD/bin/store; fi

need() {
	command -v "$1" >/dev/null || { echo "installing $name needs $1: $2" >&2; exit 1; }
}

from_conda() {
	need micromamba "https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html"
	micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge "$@"
}

from_pypi() {
	need python3 "https://www.python.org/downloads/"
	python3 -m venv "$dir"
	"$dir/bin/pip" install --quiet "$@"
}

update_lists() {
	[ -n "${updated:-}" ] || apt-get update -q >/dev/null || true # only root can, and the lists may be recent enough
	updated=1
}

# with_libraries prints the packages, and the libraries that they need and this machine lacks.
with_libraries() {
	echo "$@"
	apt-get install --simulate --no-install-recommends "$@" | awk '$1 == "Inst" && $2 ~ /^lib/ && $3 !~ /^\[/ { print $2 }'
}

# from_debian only unpacks, because the packages would start their services.
from_debian() {
	mkdir -p "$dir"
	update_lists
	(cd "$dir" && apt-get download -q "$@" >/dev/null && for package in *.deb; do dpkg -x "$package" .; done && rm ./*.deb)
}

# gocloud_suite builds the conformance tests of gocloud.dev for SQS. They normally play recorded responses. This build takes its
# endpoint from the environment. It shares Penstock's go.mod, so that most of its packages are compiled already.
gocloud_suite() {
	local from
	from=$(cd / && go mod download -json "gocloud.dev@v$version" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')
	cp -r --no-preserve=mode "$from" "$dir"
	grep -v penstock go.mod | sed '1i module gocloud.dev' >"$dir/own.mod"
	sed -n '/^require (/,/^)/p' "$dir/go.mod" >>"$dir/own.mod"
	mv "$dir/own.mod" "$dir/go.mod"
	cat go.sum >>"$dir/go.sum"
	sed -i -e '\#internal/testing/setup#d' \
		-e 's#cfg, rt, closer, _ := setup.*#cfg, _ := config.LoadDefaultConfig(ctx); rt, closer := http.DefaultTransport, func() {}#' \
		"$dir/pubsub/awssnssqs/awssnssqs_test.go"
	GOGC=400 go -C "$dir" test -mod=mod -vet=off -c -o suite ./pubsub/awssnssqs
}

fetch() {
	case $name in
	kafka)
		need mvn "apt-get install maven"
		mvn --quiet --batch-mode --file tools/servers/pom.xml -Dkafka="$version" -DoutputDirectory="$dir" \
			org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies
		;;
	sqs-java)
		need mvn "apt-get install maven"
		mvn --quiet --batch-mode --file tools/servers/sqs-pom.xml -Dsdk="$version" -DoutputDirectory="$dir" \
			org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies
		;;
	sqs-js)
		need npm "https://nodejs.org/en/download"
		npm install --silent --no-package-lock --prefix "$dir" "@aws-sdk/client-sqs@$version"
		;;
	gocloud) gocloud_suite ;;
	postgresql-15)
		if [ -x /usr/lib/postgresql/15/bin/initdb ]; then ln -s /usr/lib/postgresql/15 "$dir"; else from_conda postgresql=15; fi
		;;
	postgresql-18) from_conda "postgresql=$version" ;;
	pgbouncer) from_debian pgbouncer $(apt-cache depends pgbouncer | grep -oE 'libevent-[0-9a-z.-]+|libc-?ares2') ;;
	seaweedfs) from_conda "seaweedfs=$version" ;;
	jq | mdbook | shellcheck | actionlint | crane | gh) from_conda "$name=$version" ;;
	opentofu) from_conda "opentofu=$version" terraform-provider-aws=6.46.0 ;;
	helm) from_conda "kubernetes-helm=$version" ;;
	kubernetes-1.34) from_conda kubernetes-{server,client}="$version" kubernetes-helm=4.2.0 etcd=3.4.16 coredns=1.8.4 ;;
	kubernetes-1.30) from_conda kubernetes-{server,client}="$version" kubernetes-helm=3.19.0 etcd=3.4.16 coredns=1.8.4 ;;
	nginx) from_debian nginx ;;
	alertmanager)
		from_debian prometheus-alertmanager
		# Debian's build has a fixed path for its templates. This one of the same length is relative, so nothing goes to /usr.
		LC_ALL=C sed -i 's#/usr/share/prometheus/alertmanager#usr/share/prometheus//alertmanager#g' "$dir/usr/bin/prometheus-alertmanager"
		;;
	syslog-ng) update_lists; from_debian $(with_libraries syslog-ng-core syslog-ng-mod-http) ;;
	collectd) update_lists; from_debian $(with_libraries collectd-core) libyajl2 ;;
	age) from_debian age ;;
	tinyproxy) from_debian tinyproxy-bin ;;
	boto3 | awscli | mypy | ruff | schemathesis | openapi-python-client | pytest | flask | django) from_pypi "$name==$version" ;;
	fastapi) from_pypi "fastapi==$version" uvicorn==0.59.1 ;;
	flit) from_pypi "flit==$version" "flit_core==$version" ;;
	typescript)
		need npm "https://nodejs.org/en/download"
		npm install --silent --no-package-lock --prefix "$dir" "typescript@$version" @types/node@26.6.13
		;;
	eslint) # typescript-eslint needs the API of TypeScript 6
		need npm "https://nodejs.org/en/download"
		npm install --silent --no-package-lock --prefix "$dir" "eslint@$version" @eslint/js@10.0.1 \
			globals@17.16.0 typescript-eslint@8.80.0 typescript@6.0.3
		;;
	hono)
		need npm "https://nodejs.org/en/download"
		npm install --silent --no-package-lock --prefix "$dir" "hono@$version" @hono/node-server@2.2.0
		;;
	shopify-api)
		need npm "https://nodejs.org/en/download"
		npm install --silent --no-package-lock --prefix "$dir" "@shopify/shopify-api@$version"
		;;
	octokit-webhooks)
		need npm "https://nodejs.org/en/download"
		npm install --silent --no-package-lock --prefix "$dir" "@octokit/webhooks@$version"
		;;
	dynalite | oidc-provider | axe-core | esbuild | express | fastify | stripe | prettier)
		need npm "https://nodejs.org/en/download"
		npm install --silent --no-package-lock --prefix "$dir" "$name@$version"
		;;
	esac
}

# is_current reports whether the installation is complete and, if it is a virtual environment, has today's Python.
is_current() {
	[ -e "$dir.complete" ] || return 1
	[ ! -e "$dir/pyvenv.cfg" ] || [ "$("$dir/bin/python" --version)" = "${python_version:=$(python3 --version)}" ]
}

mkdir -p "$store" bin/servers
for name in "$@"; do
	version=${versions[$name]:?no such server}
	dir=$store/$name-$version
	if ! is_current; then
		echo "installing $name in $dir"
		rm -rf "$dir" "$dir.complete"
		fetch
		touch "$dir.complete"
	fi
	ln -sfn "$dir" "bin/servers/$name"
done
