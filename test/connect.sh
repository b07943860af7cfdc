#!/usr/bin/env bash
# Runs all tests of the module connect. "make test-connect" builds their prerequisites and calls this script
# with REPORT set. Arguments are passed to go test, for example -v. For -race, also set CGO_ENABLED=1.
set -euo pipefail
cd "$(dirname "$0")/../connect"
PENSTOCK_SYSTEMS=1 exec $REPORT "${GO:-go}" test -json -vet=off -count=1 -p 1 -parallel 3 -timeout 40m "$@" ./...
