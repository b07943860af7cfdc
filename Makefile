# "make help" lists the targets. build, install, demo and test need only Go. The others install what they need: see tools/deps.mk.

GO       ?= go
REVISION := $(shell git describe --always --exclude '*' --dirty 2>/dev/null || echo unknown)
VERSION  ?= $(shell cat VERSION)$(shell deploy/release/is-release.sh || echo -dev.$(REVISION))
LDFLAGS  := -s -w -X main.version=$(VERSION) -X main.revision=$(REVISION)

# Every go command gets the same flags, also those that tests start, so that each package is compiled once. No binary
# keeps debug information, so the compiler need not write any.
GO_FLAGS           := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS     := $(filter-out $(GO_FLAGS),$(shell $(GO) env GOFLAGS)) $(GO_FLAGS)
export CGO_ENABLED := 0
export GO
export PENSTOCK_BINARY := $(CURDIR)/bin/penstock
# Less garbage collection makes the compiler faster. The nodes that tests start must not inherit this.
COMPILE := GOGC=400 $(GO)
MAKEFLAGS += --no-print-directory

.PHONY: build build-core install demo help clean test test-race compile-race rerun test-e2e test-systems test-connect test-all test-kubernetes test-upgrade soak
.PHONY: check-gofmt format lint check rules mutants fuzz screenshots site sim sim-mutants jepsen jepsen-short jepsen-mutants jepsen-chaos bin/report bin/jepsen bin/sim

build: build-core ## bin/penstock, and the connectors in bin/penstock-connect
	$(COMPILE) -C connect build -ldflags '$(LDFLAGS)' -o ../bin/penstock-connect ./cmd/penstock-connect

build-core: ## only bin/penstock
	@$(COMPILE) build -ldflags '$(LDFLAGS)' -o bin/penstock ./cmd/penstock

install: ## penstock and penstock-connect, into GOBIN or else ~/go/bin
	$(COMPILE) install -ldflags '$(LDFLAGS)' ./cmd/penstock
	$(COMPILE) -C connect install -ldflags '$(LDFLAGS)' ./cmd/penstock-connect

demo: ## three nodes and a webhook, through a killed leader, an outage and a replay
	@tools/build-with-progress.sh $(MAKE) build-core
	@test/isolate.sh env $(COMPILE) run ./test/demo -bin bin/penstock

help: ## this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

clean: ## remove all that was built or installed in this clone
	rm -rf bin dist demo-data coverage.out

# Each of these targets passes ARGS to go test: make test-e2e ARGS='-v -run TestLeader'
test: check-gofmt build-core bin/report ## the package tests, and one short run of three processes
	@test/isolate.sh test/run.sh packages smoke -- $(ARGS)

test-race: race-deps bin/report ## the package tests with the race detector; THIRD=0, 1 or 2 runs a third of them
	@test/isolate.sh test/run.sh race -- $(ARGS)

# CI fills the build cache for test-race while other tests wait.
compile-race: race-deps
	@test/run.sh compile_race

test-e2e: e2e-deps build-core bin/report ## one path through each feature, on real processes
	@test/run.sh e2e -- $(ARGS)

test-systems: systems-deps build bin/report ## attacks, exhaustive forms, and one real server or client of each kind
	@test/run.sh systems -- $(ARGS)

test-connect: connect-deps build bin/report ## only the connectors, against real servers
	@test/run.sh connect -- $(ARGS)

test-all: all-deps check-gofmt build bin/report ## all of the above, with every server and client that we test against, and the slowest tests
	@export PENSTOCK_ALL=1; test/isolate.sh test/run.sh packages race -- $(ARGS); status=$$?; \
		test/run.sh e2e systems -- $(ARGS) && exit $$status

# Tests of real servers also need the connectors, and may need the user's proxy for their downloads.
WITH_SERVERS := $(PENSTOCK_SYSTEMS)$(PENSTOCK_FULL)
rerun: $(if $(WITH_SERVERS),build,build-core) bin/report ## one test, as a failure prints it: make rerun PACKAGE=./wal TEST=TestX
	@$(if $(WITH_SERVERS),,test/isolate.sh) test/run.sh rerun -- $(ARGS)

# The commit of the last release. A step in RELEASING.md moves it on.
LAST_RELEASE := 85cc2a57edc3a85d6b94416c4903753fc82ce94b

test-upgrade: build-core bin/report ## upgrades from the last release, which it builds from Git's history; FROM=FILE takes that binary instead
	@test/upgrade.sh $(LAST_RELEASE) '$(FROM)' $(ARGS)

soak: all-deps build bin/report ## the long forms of tests, in hours and 40 GiB of disk; SOAK=TestX selects
	@PENSTOCK_FULL=1 test/run.sh soak connect -- -v -run '$(or $(SOAK),.)' $(ARGS)

test-kubernetes: kubernetes-deps build ## the Kubernetes manual on real kubelets, in 20 minutes; needs root and cgroups v1
	test/kubernetes/cluster/run.sh $(CURDIR)/bin/servers/kubernetes-$(KUBERNETES) $(ARGS)

RUFF     := bin/servers/ruff/bin/ruff format --no-cache client/python/penstock
PRETTIER := bin/servers/prettier/node_modules/.bin/prettier client/typescript/lib client/typescript/penstock.d.ts \
	node/console/static tools/site/manual.css

format: format-deps ## format the Go code, the libraries for Python and TypeScript, and the style sheets and scripts
	@"$$($(GO) env GOROOT)/bin/gofmt" -w $$(git ls-files '*.go')
	$(RUFF)
	$(PRETTIER) --write

# The packages that "make demo" and "make test" build on a Mac.
MAC          := GOOS=darwin GOARCH=arm64
MAC_PACKAGES  = $$($(MAC) $(GO) list -e ./... | grep -v "^$$($(GO) list -m)/test/") ./test/demo ./test/e2e ./test/repo ./test/report

lint: lint-deps ## only the linters and type checkers for Python, JavaScript, TypeScript and shell scripts
	@tools/lint/run.sh

check: check-gofmt format-deps lint bin/staticcheck ## formatting, make lint, go vet and staticcheck; go vet also in bench, and for macOS
	$(RUFF) --check
	$(PRETTIER) --check
	$(COMPILE) vet ./... penstock/client/... penstock/plugin/...
	$(MAC) $(COMPILE) vet $(MAC_PACKAGES) penstock/client/... penstock/plugin/...
	$(COMPILE) -C connect vet ./...
	$(COMPILE) -C bench vet ./...
	bin/staticcheck ./... penstock/client/... penstock/plugin/...
	cd connect && ../bin/staticcheck ./...

check-gofmt:
	@files=$$("$$($(GO) env GOROOT)/bin/gofmt" -l $$(git ls-files '*.go' 2>/dev/null || find . -name '*.go')); \
	if [ -n "$$files" ]; then echo "these files need gofmt:"; echo "$$files"; exit 1; fi

rules: bin/promtool ## check and test the alert rules
	PENSTOCK_SYSTEMS=1 $(GO) test -count=1 ./test/rules

mutants: ## list small changes to the code that no test notices: make mutants SEED=1 N=50 PACKAGES="wal fsm"
	$(GO) run ./test/mutate $(if $(SEED),-seed $(SEED)) $(if $(N),-n $(N)) $(ARGS) $(PACKAGES)

fuzz: FOR = 30s
fuzz: ## each fuzz test with new inputs, for FOR=30s; ONLY=regexp selects
	@test/isolate.sh test/fuzz.sh $(FOR) '$(or $(ONLY),.)' $(ARGS)

screenshots: console-deps build-core ## every page of the console, into bin/screenshots and docs/images; ONLY=regexp selects
	PENSTOCK_SYSTEMS=1 $(GO) test -vet=off -count=1 -timeout 20m -run 'TestScreenshots|TestEveryConfirmation' ./test/console -screenshots '$(or $(ONLY),.)'

site: site-deps ## the manual as a static site, in bin/site; it needs micromamba
	@$(GO) run ./tools/site

FOR ?= 5m
sim: bin/sim ## whole clusters in virtual time, with new seeds, for FOR=5m
	bin/sim -for $(FOR) $(ARGS)

sim-mutants: ## search for each planted bug with the simulator, for at most FOR; MUTANTS="a b" selects
	@jepsen/sim/mutants.sh $(FOR) '$(MUTANTS)' $(ARGS)

jepsen: jepsen-deps build-core bin/jepsen ## the fault harness, in 36 minutes; like the next three, it needs root on Linux
	bin/jepsen suite --binary bin/penstock $(ARGS)

jepsen-short: jepsen-deps build-core bin/jepsen ## its short form, in 8 minutes
	bin/jepsen suite --short --binary bin/penstock $(ARGS)

jepsen-mutants: jepsen-deps bin/jepsen ## search for each planted bug with the harness
	bin/jepsen mutants $(ARGS)

jepsen-chaos: jepsen-deps build-core bin/jepsen ## nodes kill themselves at random points for ten minutes
	bin/jepsen run --binary bin/penstock --nemesis none --chaos --time 10m --min-faults 20 $(ARGS)

bin/report:
	@$(COMPILE) build -o $@ ./test/report

bin/jepsen:
	$(COMPILE) build -o $@ ./jepsen

bin/sim:
	$(COMPILE) run ./jepsen/sim/build -o $@

include bench/bench.mk deploy/deploy.mk tools/deps.mk
