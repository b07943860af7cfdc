# Installs and builds the programs that tests, checks and benchmarks need. The Makefile includes this file.
#
# Debian's packages are installed system-wide, which needs root. Everything else goes to bin/, at a pinned version, and
# needs Python 3.15, Node.js 26, Maven and micromamba. A program that is there already costs no time.

APT_INSTALL := tools/apt-install.sh
INSTALL     := tools/servers/install.sh

.PHONY: race-deps e2e-deps systems-deps all-deps connect-deps postgresql-deps receiver-deps client-deps plugin-deps
.PHONY: scheme-deps console-deps queue-deps tools-deps openapi-deps chart-deps docker-deps jepsen-deps kubernetes-deps release-deps generate
.PHONY: site-deps library-deps publish-deps workflow-deps format-deps lint-deps zstd-deps

race-deps:
	@command -v gcc >/dev/null || $(APT_INSTALL) gcc libc6-dev

# The commands in the manual need curl, jq and python3. The tests that fail or delay a real fsync need strace.
e2e-deps:
	@{ command -v curl && command -v jq && command -v python3; } >/dev/null || $(APT_INSTALL) curl jq python3
	@command -v strace >/dev/null || $(APT_INSTALL) strace || echo "could not install strace: its tests will be left out"

systems-deps: e2e-deps connect-deps receiver-deps client-deps plugin-deps console-deps queue-deps tools-deps \
		scheme-deps openapi-deps chart-deps site-deps release-deps library-deps publish-deps workflow-deps \
		bin/promtool bin/prometheus bin/collector
	@$(MAKE) -s jepsen-deps || echo "could not install the tools of the fault harness: their tests will be left out"
	@$(MAKE) -s docker-deps || echo "could not install Docker and Compose: their tests will be left out"

# The programs of the tests that call systems.OnlyInAll. docs/internals/tests.md lists them.
all-deps: race-deps systems-deps bin/oapi-codegen
	@$(APT_INSTALL) awscli python3-celery python3-pycurl php-cli php-xml php-curl php-symfony-amazon-sqs-messenger
	@command -v javac >/dev/null || $(APT_INSTALL) default-jdk-headless
	@$(INSTALL) awscli sqs-js sqs-java gocloud opentofu seaweedfs syslog-ng collectd express hono fastapi django

connect-deps: postgresql-deps queue-deps bin/versitygw bin/duckdb bin/nats-server bin/kumo
	@command -v kcat >/dev/null || $(APT_INSTALL) kcat
	@$(INSTALL) kafka postgresql-15 postgresql-18 pgbouncer dynalite

postgresql-deps:
	@ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || $(APT_INSTALL) postgresql

# The benchmarks compare "penstock tail" with zstd.
zstd-deps:
	@command -v zstd >/dev/null || $(APT_INSTALL) zstd

# The example receivers are tested against PostgreSQL.
receiver-deps: postgresql-deps bin/node_modules
	@$(APT_INSTALL) python3-psycopg2

# The clients in Python and TypeScript are installed as a user would. Their verifiers run in one web framework each.
client-deps:
	@$(INSTALL) esbuild fastify flask pytest

# The formatters of those two clients. Prettier also formats the style sheets and the script of the console.
format-deps:
	@$(INSTALL) ruff prettier

# The linters and type checkers of tools/lint/run.sh.
lint-deps:
	@$(INSTALL) ruff eslint shellcheck mypy typescript

# The example plugin in Python is tested directly, in an image, and under systemd.
plugin-deps:
	@$(APT_INSTALL) python3-grpcio python3-protobuf
	@[ -x /usr/lib/systemd/systemd ] || $(APT_INSTALL) systemd

# The console is tested in a real browser, also behind a proxy. The fonts are the first choices of its style sheet.
console-deps:
	@command -v chromium >/dev/null || $(APT_INSTALL) chromium
	@$(APT_INSTALL) fonts-inter fonts-jetbrains-mono
	@$(INSTALL) axe-core nginx oidc-provider

# One SQS client for each dialect: Debian's boto3 speaks Query, and the pinned one JSON.
queue-deps:
	@$(APT_INSTALL) python3-boto3
	@$(INSTALL) boto3

# Programs of docs/guides/tools.md and sign-in.md, age for backups, and jq, with which transforms are compared.
tools-deps:
	@$(INSTALL) age alertmanager tinyproxy oidc-provider jq

# The official verifiers of GitHub's, Stripe's and Shopify's webhooks.
scheme-deps:
	@$(INSTALL) octokit-webhooks stripe shopify-api

# A generator of clients, a program that makes requests from the OpenAPI document, and the offsets table for those.
openapi-deps:
	@$(APT_INSTALL) iproute2
	@$(INSTALL) schemathesis openapi-python-client dynalite

site-deps:
	@$(INSTALL) mdbook

chart-deps: bin/strict
	@$(INSTALL) helm

# The tests start an engine of their own if none runs.
docker-deps:
	@command -v dockerd >/dev/null || docker version >/dev/null 2>&1 || $(APT_INSTALL) docker.io
	@docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null || $(APT_INSTALL) docker-compose

jepsen-deps: bin/versitygw
	@$(APT_INSTALL) iproute2 util-linux iptables e2fsprogs xfsprogs strace

# KUBERNETES is 1.34 or 1.30.
KUBERNETES ?= 1.34
kubernetes-deps: race-deps
	@{ command -v containerd && command -v runc; } >/dev/null || $(APT_INSTALL) containerd runc
	@$(APT_INSTALL) containernetworking-plugins iptables iproute2 jq e2fsprogs procps curl openssl
	@$(INSTALL) kubernetes-$(KUBERNETES)

release-deps:
	@{ command -v rpmbuild && command -v jq && [ -r $(CA_CERTIFICATES) ]; } >/dev/null || $(APT_INSTALL) rpm jq ca-certificates

library-deps:
	@$(APT_INSTALL) jq
	@$(INSTALL) flit

publish-deps:
	@$(INSTALL) crane helm gh

workflow-deps:
	@$(INSTALL) actionlint

generate: ## update every generated file: references, schemas, alert rules, and the code of plugin/proto
	@command -v protoc >/dev/null || $(APT_INSTALL) protobuf-compiler
	plugin/generate.sh
	tools/generate.sh

bin/staticcheck:
	GOBIN=$(CURDIR)/bin $(COMPILE) install honnef.co/go/tools/cmd/staticcheck@v0.8.2

bin/govulncheck:
	GOBIN=$(CURDIR)/bin $(COMPILE) install golang.org/x/vuln/cmd/govulncheck@v1.11.0

# An S3 server that honours conditional writes under concurrency.
bin/versitygw:
	GOBIN=$(CURDIR)/bin $(COMPILE) install github.com/versity/versitygw/cmd/versitygw@v1.12.0

bin/nats-server:
	GOBIN=$(CURDIR)/bin $(COMPILE) install github.com/nats-io/nats-server/v2@v2.15.4

bin/oapi-codegen:
	GOBIN=$(CURDIR)/bin $(COMPILE) install github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0

# Emulates SQS.
bin/kumo:
	$(COMPILE) -C tools/kumo build -o $(CURDIR)/$@ .

# Reads Parquet in tests. DuckDB comes as a compiled library in a Go module.
bin/duckdb:
	@command -v g++ >/dev/null || $(APT_INSTALL) g++
	CGO_ENABLED=1 $(COMPILE) -C tools/duckdb build -ldflags=-s -o $(CURDIR)/$@ .

# An OpenTelemetry Collector with one receiver and one exporter. Its own packages are built without optimization. Keep
# the others at the versions of go.mod, so that they are compiled already.
bin/collector: tools/collector/go.sum tools/collector/main.go
	$(COMPILE) -C tools/collector build -buildvcs=false -ldflags='-s -w' -o $(CURDIR)/$@ \
		$(foreach own,go.opentelemetry.io/collector go.opentelemetry.io/contrib gonum.org,-gcflags='$(own)/...=-N -l -dwarf=false') .

# Decodes manifests strictly. Kubernetes' packages are built without optimization, which is much faster.
bin/strict: tools/kubernetes/go.sum tools/kubernetes/strict/main.go
	$(COMPILE) -C tools/kubernetes build -buildvcs=false -ldflags='-s -w' -o $(CURDIR)/$@ \
		$(foreach own,k8s.io sigs.k8s.io,-gcflags='$(own)/...=-N -l -dwarf=false') ./strict

# Unpacks Prometheus and promtool from Debian's package, without installing the service.
bin/promtool bin/prometheus &:
	@mkdir -p bin/deb && cd bin/deb && apt-get update -q >/dev/null && apt-get download -q prometheus >/dev/null 2>&1 && \
		dpkg -x prometheus_*.deb . && mv usr/bin/promtool usr/bin/prometheus .. && cd .. && rm -rf deb

# Node's driver for PostgreSQL is only unpacked, because its package cannot be installed next to a Node from another source.
bin/node_modules:
	@mkdir -p $@.deb && cd $@.deb && apt-get update -q >/dev/null && apt-get download -q node-pg node-split2 node-xtend && \
		for package in *.deb; do dpkg -x $$package . || exit; done
	@mv $@.deb/usr/share/nodejs $@ && rm -rf $@.deb
