# The benchmarks. The Makefile includes this file. bench/ is a separate module, so that the systems that it compares
# Penstock with stay out of go.mod.

SECONDS   ?= 3
ROUNDS    ?= 5
PARTS     ?= single,slow,queues,ingest,webhooks,emit,filters,transforms,outbox,tls,traces,connectors,distant,scale,commands
# The benchmarks measure the disk of this directory.
BENCH_DIR ?= $(CURDIR)/bin

.PHONY: bench bench-builds bench-bucket bench-backup bin/compare

bench: e2e-deps build-core bin/compare ## compare with other systems, and write the tables of bench/RESULTS.md
	bin/compare -binary bin/penstock -dir $(BENCH_DIR) -doc bench/RESULTS.md -seconds $(SECONDS) -rounds $(ROUNDS) -parts $(PARTS) $(ARGS)

bench: $(if $(findstring outbox,$(PARTS))$(findstring single,$(PARTS))$(findstring webhooks,$(PARTS)),postgresql-deps)
bench: $(if $(findstring connectors,$(PARTS))$(findstring distant,$(PARTS)),build connect-deps)
bench: $(if $(findstring commands,$(PARTS)),zstd-deps)

bench-builds: build bin/compare ## compare with another binary: make bench-builds OLD=path/to/penstock
	bin/compare -binary bin/penstock -old '$(OLD)' -dir $(BENCH_DIR) -seconds $(SECONDS) -parts builds $(ARGS)

bench-bucket: build bin/versitygw ## the measurements of docs/reference/bucket.md, in several minutes
	PENSTOCK_FULL=1 $(GO) test -count=1 -timeout 30m -run TestBucketMeasure -v ./test/e2e

bench-backup: build-core ## what a continuous backup costs in CPU and requests, in three minutes
	PENSTOCK_FULL=1 $(GO) test -count=1 -run TestBackupMeasure -v ./test/e2e

bin/compare:
	$(COMPILE) -C bench build -o $(CURDIR)/$@ ./compare
