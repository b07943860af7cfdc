#!/usr/bin/env bash
# Runs "go build", "go test" or "go vet" with the race detector: test/race.sh test ./wal
#
# To compile faster, it leaves out debug information and does not optimize the largest libraries.
set -euo pipefail
flags=(-race -gcflags=all=-dwarf=false)
for large in github.com/aws google.golang.org/grpc github.com/miekg golang.org/x/net; do
	flags+=("-gcflags=$large/...=-dwarf=false -N -l")
done
CGO_ENABLED=1 exec "${GO:-go}" "$1" "${flags[@]}" "${@:2}"
