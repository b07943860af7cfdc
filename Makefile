# make build           bin/penstock and bin/penstock-connect; build-core leaves the connectors out
# make demo            three nodes, a few thousand events, and a killed leader
# make test            package tests with the race detector, one path through each feature, and a minute of simulation
# make test-systems    all other tests: attacks, upgrades, real servers, repeats, exhaustive forms
# make test-connect    the connectors against real servers; test-systems includes it
# make test-kubernetes the drill and the Kubernetes manual on real kubelets, in about 20 minutes
# make screenshots     every page of the console into bin/screenshots, and the pictures in docs/images
# make sim             whole clusters in virtual time, with new seeds, for FOR=5m; also sim-mutants
# make jepsen          the fault harness; also jepsen-short, jepsen-mutants and jepsen-chaos
# make mutants         small random changes to the code, and those that no package test notices
# make check           gofmt, go vet and staticcheck
# make bench           benchmarks; also bench-builds and bench-bucket
# make soak            the long form of every test that has one
# make release         binaries, packages, images, SBOMs and checksums in dist/
# make image, up, down the container image, and three nodes in Docker Compose
#
# You need Go, and a container engine for the last line. test-systems, test-connect and test-kubernetes need Maven, npm and
# micromamba, for real servers. The targets install everything else from Debian's packages.

GO       ?= go
REVISION := $(shell git describe --always --exclude '*' --dirty 2>/dev/null || echo unknown)
# Only "make release" builds binaries with the bare version.
VERSION  ?= $(shell cat VERSION)-dev.$(REVISION)
LDFLAGS  := -s -w -X main.version=$(VERSION) -X main.revision=$(REVISION)
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2

# Every go command gets the same flags, including those that tests start. So each package is compiled only twice:
# with and without the race detector.
export GOFLAGS     := $(filter-out -trimpath,$(shell $(GO) env GOFLAGS)) -trimpath
export CGO_ENABLED := 0
# By default, every test binary with the race detector sleeps for a second before it exits.
export GORACE ?= atexit_sleep_ms=50
# Less garbage collection makes the compiler faster. Tests must not inherit this, because some measure memory.
COMPILE := GOGC=400 $(GO)

# UNIT are the package tests. E2E are the tests that start real processes, and the checks of the source tree.
UNIT = $(shell $(GO) list ./... penstock/client/... penstock/plugin/... | grep -vx -e 'penstock/test/.*' -e "$$($(GO) list -m)")
E2E  = ./test/... .
WITH_BINARY := PENSTOCK_BINARY=$(CURDIR)/bin/penstock
# With "go test -json" as its arguments, REPORT notes the tests that were left out. Without arguments it lists them.
export REPORT := $(CURDIR)/bin/report $(CURDIR)/bin/left-out
THEN_LIST     := status=$$?; $(REPORT); exit $$status

.PHONY: build build-core test test-systems unit e2e check fmt vet deps rules demo bench bench-builds bin/compare bin/report soak clean
.PHONY: jepsen jepsen-deps jepsen-short jepsen-mutants jepsen-chaos
.PHONY: image image-of-binary compose-installed secrets up down release release-deps

build: build-core
	$(COMPILE) -C connect build -ldflags '$(LDFLAGS)' -o ../bin/penstock-connect ./cmd/penstock-connect

build-core:
	$(COMPILE) build -ldflags '$(LDFLAGS)' -o bin/penstock ./cmd/penstock

APT_INSTALL := apt-get update -q && apt-get install -qy --no-install-recommends

# The commands in the documents need curl and python3, the race detector needs a C compiler, and the tests that
# fail or delay a real fsync need strace.
deps:
	@{ command -v curl && command -v python3; } >/dev/null || { $(APT_INSTALL) curl python3; }
	@command -v gcc >/dev/null || { $(APT_INSTALL) gcc libc6-dev; }
	@command -v strace >/dev/null || { $(APT_INSTALL) strace; } || \
		echo "could not install strace: the tests that fail an fsync will be skipped"

# The two kinds of tests do not overlap, because tests of clusters need free cores to keep their leaders.
# The binary for the second kind is built meanwhile, in the time that the first leaves idle.
test: deps fmt bin/report
	nice -n 19 $(MAKE) build-core & $(MAKE) unit THEN_LIST=; status=$$?; wait; \
		[ $$status = 0 ] && $(MAKE) -o bin/report e2e THEN_LIST= && $(MAKE) sim FOR=1m ARGS='-from 1 -totals=false'; $(THEN_LIST)

# A test belongs here if it calls systems.Only.
test-systems: deps receiver-deps build bin/promtool bin/prometheus bin/report
	@$(MAKE) -s jepsen-deps || echo "could not install the tools of the fault harness: their tests will be left out"
	@$(MAKE) -s docker-deps || echo "could not install Docker and Compose: their tests will be left out"
	$(WITH_BINARY) GO=$(GO) test/systems.sh $(ARGS); $(THEN_LIST)

bin/report:
	@rm -f bin/left-out # of a run that was interrupted
	$(COMPILE) build -o $@ ./test/report

# The tests start an engine of their own if none runs.
.PHONY: docker-deps
docker-deps:
	@command -v dockerd >/dev/null || docker version >/dev/null 2>&1 || { export DEBIAN_FRONTEND=noninteractive; $(APT_INSTALL) docker.io; }
	@docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null || { $(APT_INSTALL) docker-compose; }

fmt:
	@files=$$(gofmt -l $$(git ls-files '*.go' 2>/dev/null || find . -name '*.go')); \
	if [ -n "$$files" ]; then echo "these files need gofmt:"; echo "$$files"; exit 1; fi

# With -race, vet shares its compiled packages with the package tests.
vet: deps
	GOGC=400 GO=$(GO) test/race.sh vet ./... penstock/client/... penstock/plugin/...
	$(COMPILE) -C connect vet ./...

unit: deps bin/report
	GOGC=400 GO=$(GO) test/race.sh build ./...
	GO=$(GO) $(REPORT) test/race.sh test -json -vet=off -p 3 -timeout 30m $(UNIT); $(THEN_LIST)

# -count=1 turns the test cache off, because the cache does not notice a changed binary.
e2e: deps build-core bin/report
	$(WITH_BINARY) $(REPORT) $(GO) test -json -vet=off -count=1 -parallel 3 -timeout 30m $(E2E); $(THEN_LIST)

# Unpacks Prometheus and promtool from Debian's package, without installing the service.
bin/promtool bin/prometheus &:
	@mkdir -p bin/deb && cd bin/deb && apt-get update -q >/dev/null && apt-get download -q prometheus >/dev/null 2>&1 && \
		dpkg -x prometheus_*.deb . && mv usr/bin/promtool usr/bin/prometheus .. && cd .. && rm -rf deb

# An S3 server that honours conditional writes under concurrency.
test-systems soak: bin/versitygw
bin/versitygw:
	GOBIN=$(CURDIR)/bin $(COMPILE) install github.com/versity/versitygw/cmd/versitygw@v1.8.0

# The example receivers are tested against PostgreSQL.
.PHONY: postgresql-installed receiver-deps
postgresql-installed:
	@ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || { export DEBIAN_FRONTEND=noninteractive; $(APT_INSTALL) postgresql; }

receiver-deps: postgresql-installed bin/node_modules
	@/usr/bin/python3 -c 'import psycopg2' 2>/dev/null || { $(APT_INSTALL) python3-psycopg2; }
	@command -v node >/dev/null || { $(APT_INSTALL) nodejs; }

# The clients in Python and TypeScript are installed as a user would, and checked against their types.
.PHONY: client-deps
test-systems soak: client-deps
client-deps:
	@/usr/bin/python3 -c 'import ensurepip' 2>/dev/null || { $(APT_INSTALL) python3-venv; }
	@{ command -v node && command -v npm; } >/dev/null || { $(APT_INSTALL) nodejs npm; }
	tools/servers/install.sh typescript mypy

# The example plugin in Python is tested directly, in an image, and under systemd.
.PHONY: plugin-deps generate
test-systems soak: plugin-deps
plugin-deps:
	@/usr/bin/python3 -c 'import grpc, google.protobuf' 2>/dev/null || { $(APT_INSTALL) python3-grpcio python3-protobuf; }
	@[ -x /usr/lib/systemd/systemd ] || { $(APT_INSTALL) systemd; }

# Run this after a change in plugin/proto.
generate:
	@command -v protoc >/dev/null || { $(APT_INSTALL) protobuf-compiler; }
	plugin/generate.sh

# The module has no public address. This gives it one: make module-path MODULE=example.com/you/penstock
.PHONY: module-path
module-path:
	$(GO) run ./tools/modulepath '$(MODULE)'

# Node's driver is only unpacked, because its package cannot be installed next to a Node from another source.
bin/node_modules:
	@mkdir -p $@.deb && cd $@.deb && apt-get update -q >/dev/null && apt-get download -q node-pg node-split2 node-xtend && \
		for package in *.deb; do dpkg -x $$package . || exit; done
	@mv $@.deb/usr/share/nodejs $@ && rm -rf $@.deb

# "make test" leaves the module connect out, because compiling its libraries takes minutes.
.PHONY: connect-deps test-connect
test-systems soak: connect-deps

connect-deps: postgresql-installed bin/versitygw bin/duckdb bin/nats-server bin/kumo
	@command -v kcat >/dev/null || { $(APT_INSTALL) kcat; }
	tools/servers/install.sh kafka postgresql-15 postgresql-18 pgbouncer seaweedfs dynalite

test-connect: build connect-deps bin/report
	$(WITH_BINARY) GO=$(GO) test/connect.sh $(ARGS); $(THEN_LIST)

bin/nats-server:
	GOBIN=$(CURDIR)/bin $(COMPILE) install github.com/nats-io/nats-server/v2@v2.15.3

# An OpenTelemetry Collector with one receiver and one exporter. Its own packages are built without optimization. Keep
# the others at the versions of go.mod, so that they are compiled already.
test-systems soak: bin/collector
bin/collector: tools/collector/go.sum tools/collector/main.go
	$(COMPILE) -C tools/collector build -buildvcs=false -ldflags='-s -w' -o $(CURDIR)/$@ \
		$(foreach own,go.opentelemetry.io/collector go.opentelemetry.io/contrib gonum.org,-gcflags='$(own)/...=-N -l -dwarf=false') .

# Emulates SQS.
bin/kumo:
	$(COMPILE) -C tools/kumo build -o $(CURDIR)/$@ .

# Reads Parquet in tests. DuckDB comes as a compiled library in a Go module.
bin/duckdb:
	@command -v g++ >/dev/null || { $(APT_INSTALL) g++; }
	CGO_ENABLED=1 $(COMPILE) -C tools/duckdb build -ldflags=-s -o $(CURDIR)/$@ .

# The console is tested in a real browser, also behind a proxy. The fonts are the first choices of its style sheet.
.PHONY: console-deps screenshots
test-systems soak: console-deps

console-deps:
	@{ command -v chromium && [ -d /usr/share/fonts/opentype/inter ] && [ -d /usr/share/fonts/truetype/jetbrains-mono ]; } >/dev/null || \
		{ $(APT_INSTALL) chromium fonts-inter fonts-jetbrains-mono; }
	tools/servers/install.sh axe-core nginx

# ONLY selects pictures by a regular expression: make screenshots ONLY=troubled-overview
screenshots: build-core console-deps
	$(WITH_BINARY) $(GO) test -vet=off -count=1 -timeout 20m -run TestScreenshots ./test/console -screenshots '$(or $(ONLY),.)'

# The SQS clients that judge the queues. Those of Debian speak the Query dialect.
SQS_PACKAGES := python3-venv python3-boto3 awscli python3-celery python3-pycurl php-cli php-xml php-curl php-symfony-amazon-sqs-messenger
.PHONY: queue-deps
test-systems test-connect soak: queue-deps
queue-deps:
	@dpkg -s $(SQS_PACKAGES) >/dev/null 2>&1 || { export DEBIAN_FRONTEND=noninteractive; $(APT_INSTALL) $(SQS_PACKAGES); }
	@command -v javac >/dev/null || { $(APT_INSTALL) default-jdk-headless; }
	tools/servers/install.sh boto3 awscli sqs-js sqs-java gocloud

# The programs of docs/guides/tools.md.
.PHONY: tools-deps
test-systems soak: tools-deps
tools-deps: deps
	tools/servers/install.sh alertmanager syslog-ng collectd tinyproxy

.PHONY: chart-tools test-kubernetes
test-systems soak: chart-tools openapi-tools

# Two generators of clients, a program that makes requests from the OpenAPI document, and the offsets table for those.
.PHONY: openapi-tools
openapi-tools: bin/oapi-codegen
	@command -v ip >/dev/null || { $(APT_INSTALL) iproute2; }
	@/usr/bin/python3 -c 'import ensurepip' 2>/dev/null || { $(APT_INSTALL) python3-venv; }
	tools/servers/install.sh schemathesis openapi-python-client dynalite

bin/oapi-codegen:
	GOBIN=$(CURDIR)/bin $(COMPILE) install github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0

chart-tools: bin/strict
	tools/servers/install.sh helm

# Decodes manifests strictly. It is built without optimization, which is much faster.
bin/strict: tools/kubernetes/go.sum tools/kubernetes/strict/main.go
	$(COMPILE) -C tools/kubernetes build -buildvcs=false -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' -o $(CURDIR)/$@ ./strict

# Needs root and cgroups v1. KUBERNETES is 1.34 or 1.30.
KUBERNETES ?= 1.34
test-kubernetes: build
	@{ command -v containerd && command -v runc && command -v iptables && command -v jq && command -v gcc && command -v pkill && \
		command -v mkfs.ext4 && command -v ip && [ -d /usr/lib/cni ]; } >/dev/null || \
		{ $(APT_INSTALL) containerd runc containernetworking-plugins iptables iproute2 jq gcc libc6-dev e2fsprogs procps curl openssl; }
	tools/servers/install.sh kubernetes-$(KUBERNETES)
	$(WITH_BINARY) GO=$(GO) test/kubernetes/cluster/run.sh $(CURDIR)/bin/servers/kubernetes-$(KUBERNETES) $(ARGS)

# make mutants SEED=1 N=50 PACKAGES="wal fsm". The bugs of jepsen-mutants are another thing: people plant those.
.PHONY: mutants
mutants:
	$(GO) run ./test/mutate $(if $(SEED),-seed $(SEED)) $(if $(N),-n $(N)) $(ARGS) $(PACKAGES)

rules: bin/promtool
	PENSTOCK_SYSTEMS=1 PROMTOOL=$(CURDIR)/bin/promtool $(GO) test -count=1 ./test/rules

check: fmt vet
	@if $(GO) run $(STATICCHECK) -version >/dev/null 2>&1; then \
		$(GO) run $(STATICCHECK) ./... penstock/client/... penstock/plugin/... && $(GO) -C connect run $(STATICCHECK) ./...; \
	else echo "could not download staticcheck; go vet passed"; fi

demo: build-core
	$(GO) run ./test/demo -bin bin/penstock

.PHONY: sim sim-mutants bin/sim
FOR ?= 5m

bin/sim:
	$(COMPILE) build -o $@ ./jepsen/sim

sim: bin/sim
	bin/sim -for $(FOR) $(ARGS)

# Searches for each planted bug for at most FOR, and prints the first check that it breaks.
MUTANTS ?= $(shell sed -n 's/.* Name = "\([a-z-]*\)".*/\1/p' internal/mutant/mutant.go)
sim-mutants:
	$(COMPILE) build -tags mutants -o bin/sim-mutants ./jepsen/sim
	@for bug in $(MUTANTS); do began=$$(date +%s); \
		found=$$(PENSTOCK_MUTANT=$$bug bin/sim-mutants -for $(FOR) -shrink 0 -totals=false $(ARGS) 2>&1 | grep -A1 -m1 ' broke '); \
		echo "$$bug, $$(($$(date +%s) - began)) s: $${found:-NOT FOUND}"; \
	done

# The fault harness needs root on Linux. jepsen takes about 33 minutes, jepsen-short about 7, jepsen-mutants more
# than 20, and jepsen-chaos 11.
JEPSEN_PACKAGES := iproute2 util-linux iptables e2fsprogs xfsprogs strace

jepsen-deps:
	@for tool in ip nsenter losetup iptables mkfs.ext4 mkfs.xfs strace; do \
		command -v $$tool >/dev/null || { $(APT_INSTALL) $(JEPSEN_PACKAGES); break; }; \
	done

# Known failures, as SCENARIO=CHECK+CHECK. The suite lists them but still passes. See jepsen/README.md.
JEPSEN_OPEN :=

jepsen: build-core jepsen-deps bin/versitygw
	$(GO) run ./jepsen suite --binary bin/penstock $(if $(JEPSEN_OPEN),--open $(JEPSEN_OPEN)) $(ARGS)

jepsen-short: build-core jepsen-deps bin/versitygw
	$(GO) run ./jepsen suite --short --binary bin/penstock $(ARGS)

jepsen-mutants: jepsen-deps
	$(GO) run ./jepsen mutants $(ARGS)

# Nodes kill themselves at random points for ten minutes. A run with fewer than 20 kills is INVALID.
jepsen-chaos: build-core jepsen-deps
	$(GO) run ./jepsen run --binary bin/penstock --nemesis none --chaos --time 10m --min-faults 20 $(ARGS)

# The image builds with Docker's classic builder and with BuildKit, and pulls nothing. Each build recreates the
# image's files in TREE.
IMAGE  ?= penstock
BINARY ?= bin/penstock
TREE   ?= bin/image
CA_CERTIFICATES := /etc/ssl/certs/ca-certificates.crt

image: build image-of-binary

image-of-binary:
	@command -v docker >/dev/null || { echo "make $@ needs a container engine, e.g. apt-get install docker.io"; exit 1; }
	@[ -r $(CA_CERTIFICATES) ] || { $(APT_INSTALL) ca-certificates; }
	rm -rf $(TREE)
	install -d -m 0755 $(TREE)/var/lib/penstock $(TREE)/var/lib/penstock-dlq
	install -D -m 0755 $(BINARY) $(TREE)/usr/local/bin/penstock
	[ ! -e $(BINARY)-connect ] || install -m 0755 $(BINARY)-connect $(TREE)/usr/local/bin/penstock-connect
	install -D -m 0644 $(CA_CERTIFICATES) $(TREE)$(CA_CERTIFICATES)
	docker build --build-arg TREE=$(TREE) --build-arg VERSION=$(VERSION) -t $(IMAGE):latest -t $(IMAGE):$(VERSION) .
	docker run --rm --network none $(IMAGE):$(VERSION) version   # a binary that is not static would not start

DIST      ?= dist
PLATFORMS ?= linux/amd64 linux/arm64 darwin/arm64

release-deps:
	@{ command -v rpmbuild && command -v jq && [ -r $(CA_CERTIFICATES) ]; } >/dev/null || \
		{ $(APT_INSTALL) rpm jq ca-certificates; }

release: release-deps
	GO=$(GO) GOGC=400 deploy/release/build.sh $(DIST) $(PLATFORMS)

# The three nodes of docker-compose.yml, with Compose v2 where it is installed, else v1.
COMPOSE ?= $(shell if docker compose version >/dev/null 2>&1; then echo docker compose; else echo docker-compose; fi)
NODES   := 127.0.0.1:$(or $(PENSTOCK_PORT_N1),7070),127.0.0.1:$(or $(PENSTOCK_PORT_N2),7080),127.0.0.1:$(or $(PENSTOCK_PORT_N3),7090)

compose-installed:
	@command -v $(firstword $(COMPOSE)) >/dev/null || { echo "this needs Docker Compose, e.g. apt-get install docker-compose"; exit 1; }

# Creates the secrets of the three nodes, unless they exist. The script lists the role of each token.
secrets: build-core
	deploy/compose/make-tokens.sh $(or $(PENSTOCK_SECRETS),deploy/compose/secrets) bin/penstock

up: compose-installed image secrets
	PENSTOCK_IMAGE=$(IMAGE):latest $(COMPOSE) up -d
	bin/penstock health --ready --wait 2m --addr $(NODES)

# Keeps the volumes. "$(COMPOSE) down -v" removes them, with all acknowledged events.
down: compose-installed
	$(COMPOSE) --profile metrics down

# Compares Penstock with other systems on the disk of BENCH_DIR, and writes the tables into docs/reference/benchmarks.md.
# bench/ is a separate module, so that those systems stay out of go.mod.
SECONDS   ?= 3
ROUNDS    ?= 5
PARTS     ?= single,slow,queues,ingest,emit,filters,outbox,tls,traces,connectors,distant
BENCH_DIR ?= $(CURDIR)/bin

bin/compare:
	cd bench && $(COMPILE) build -o $(CURDIR)/$@ ./compare

bench: deps build-core bin/compare $(if $(findstring outbox,$(PARTS))$(findstring single,$(PARTS)),postgresql-installed) \
		$(if $(findstring connectors,$(PARTS))$(findstring distant,$(PARTS)),build connect-deps)
	bin/compare -binary bin/penstock -dir $(BENCH_DIR) -doc docs/reference/benchmarks.md -seconds $(SECONDS) -rounds $(ROUNDS) -parts $(PARTS) -old '$(OLD)' $(ARGS)

# Compares this build with an older binary, and prints the table: make bench-builds OLD=path/to/penstock
bench-builds: build bin/compare
	bin/compare -binary bin/penstock -old '$(OLD)' -dir $(BENCH_DIR) -seconds $(SECONDS) -parts builds $(ARGS)

# Prints the measurements of docs/operate/bucket.md in about six minutes.
.PHONY: bench-bucket
bench-bucket: build bin/versitygw
	PENSTOCK_FULL=1 $(WITH_BINARY) $(GO) test -count=1 -timeout 30m -run TestBucketMeasure -v ./test/e2e

# The long forms (PENSTOCK_FULL=1) take hours and about 40 GiB of disk. Tests that create a file system need root.
# SOAK selects tests: make soak SOAK=TestB35
SOAK ?= .
soak: deps jepsen-deps docker-deps build bin/promtool bin/report
	PENSTOCK_FULL=1 $(REPORT) $(GO) test -json -count=1 -p 1 -timeout 2h -run '$(SOAK)' -v ./fsm/... ./wal/... ./dlq ./emit ./jepsen/sim
	PENSTOCK_FULL=1 $(WITH_BINARY) PROMTOOL=$(CURDIR)/bin/promtool $(REPORT) $(GO) test -json -count=1 -p 1 -parallel 1 -timeout 6h -run '$(SOAK)' -v $(E2E)
	PENSTOCK_FULL=1 $(WITH_BINARY) GO=$(GO) test/connect.sh -run '$(SOAK)' -v; $(THEN_LIST)

clean:
	rm -rf bin dist demo-data coverage.out
