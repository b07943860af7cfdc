# Images, releases and Docker Compose. The Makefile includes this file.

.PHONY: image image-of-binary release vulncheck compose-installed secrets up down module-path

# The image builds with Docker's classic builder and with BuildKit, and pulls nothing. Each build recreates the
# image's files in TREE.
IMAGE  ?= penstock
BINARY ?= bin/penstock
TREE   ?= bin/image
CA_CERTIFICATES := /etc/ssl/certs/ca-certificates.crt

image: build image-of-binary ## the container image; needs a container engine

image-of-binary:
	@command -v docker >/dev/null || { echo "make $@ needs a container engine, e.g. apt-get install docker.io"; exit 1; }
	@[ -r $(CA_CERTIFICATES) ] || $(APT_INSTALL) ca-certificates
	rm -rf $(TREE)
	install -d -m 0755 $(TREE)/var/lib/penstock $(TREE)/var/lib/penstock-dlq
	install -D -m 0755 $(BINARY) $(TREE)/usr/local/bin/penstock
	[ ! -e $(BINARY)-connect ] || install -m 0755 $(BINARY)-connect $(TREE)/usr/local/bin/penstock-connect
	install -D -m 0644 $(CA_CERTIFICATES) $(TREE)$(CA_CERTIFICATES)
	docker build --build-arg TREE=$(TREE) --build-arg VERSION=$(VERSION) -t $(IMAGE):latest -t $(IMAGE):$(VERSION) .
	docker run --rm --network none $(IMAGE):$(VERSION) version   # a binary that is not static would not start

DIST      ?= dist
PLATFORMS ?= linux/amd64 linux/arm64 darwin/arm64

# Releases are built with this Go, which the go command downloads. go.mod does not name it, so that every other target
# works with any Go 1.27. Raise it when "make vulncheck" reports the standard library.
RELEASE_GO ?= go1.27.5
release_toolchain = $(or $(shell GOTOOLCHAIN=$(RELEASE_GO) $(GO) version >/dev/null && echo $(RELEASE_GO)), \
	$(error $(RELEASE_GO) is not available; RELEASE_GO=local uses your own Go, which may have known advisories))

release: release-deps ## binaries, packages, images, SBOMs and checksums, in dist/
	GOTOOLCHAIN=$(release_toolchain) GOGC=400 deploy/release/build.sh $(DIST) $(PLATFORMS)

# The steps that .github/workflows/release.yml takes around "make release". The script describes their settings.
PUBLISH_STEPS := release-check release-libraries publish-image publish-chart publish-modules publish-npm publish-files
.PHONY: $(PUBLISH_STEPS)

release-libraries: library-deps
publish-image publish-chart publish-files: publish-deps
$(PUBLISH_STEPS):
	deploy/release/publish.sh $@ $(DIST)

# The database is on the internet, so only the release workflow runs this. VULNDB=file:///PATH uses a copy.
vulncheck: bin/govulncheck ## known advisories for the code of a release and its Go
	export GOTOOLCHAIN=$(release_toolchain); status=0; \
	bin/govulncheck $(if $(VULNDB),-db $(VULNDB)) ./cmd/penstock penstock/client/... penstock/plugin/... || status=1; \
	bin/govulncheck $(if $(VULNDB),-db $(VULNDB)) -C connect ./cmd/... || status=1; \
	exit $$status

# The three nodes of docker-compose.yml, with Compose v2 where it is installed, else v1.
COMPOSE ?= $(shell if docker compose version >/dev/null 2>&1; then echo docker compose; else echo docker-compose; fi)
NODES   := 127.0.0.1:$(or $(PENSTOCK_PORT_N1),7070),127.0.0.1:$(or $(PENSTOCK_PORT_N2),7080),127.0.0.1:$(or $(PENSTOCK_PORT_N3),7090)

compose-installed:
	@command -v $(firstword $(COMPOSE)) >/dev/null || { echo "this needs Docker Compose, e.g. apt-get install docker-compose"; exit 1; }

# Creates the secrets of the three nodes, unless they exist. The script lists the role of each token.
secrets: build-core
	deploy/compose/make-tokens.sh $(or $(PENSTOCK_SECRETS),deploy/compose/secrets) bin/penstock

up: compose-installed image secrets ## start three nodes in Docker Compose
	PENSTOCK_IMAGE=$(IMAGE):latest $(COMPOSE) up -d
	bin/penstock health --ready --wait 2m --addr $(NODES)

# Keeps the volumes. "$(COMPOSE) down -v" removes them, with all acknowledged events.
down: compose-installed ## stop them
	$(COMPOSE) --profile metrics down

module-path: ## give the Go modules a public address: make module-path MODULE=example.com/you/penstock
	$(GO) run ./tools/modulepath '$(MODULE)'
