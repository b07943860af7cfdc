#!/usr/bin/env bash
# Starts a Kubernetes cluster on this machine, runs the tests of this directory in it, and removes it.
# "make test-kubernetes" calls it with the directory of Kubernetes' programs. Further arguments, such as -test.run,
# go to the tests.
set -euo pipefail
cd "$(dirname "$0")"
export PATH=$(realpath "$1")/bin:$PATH HOSTS=4 # a dead host needs a spare one
shift
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY

dir=$(mktemp -d /tmp/k8s.XXXXXX)
trap './one-machine.sh down "$dir/c"; rm -rf "$dir"' EXIT
"${GO:-go}" test -c -vet=off -o "$dir/test" .
./one-machine.sh up "$dir/c"
./one-machine.sh image "$dir/c" registry.example/penstock:TAG "$PENSTOCK_BINARY"
PENSTOCK_KUBERNETES=1 ./one-machine.sh run "$dir/c" "$dir/test" -test.v -test.timeout 60m "$@"
