#!/usr/bin/env bash
# Usage: test/isolate.sh COMMAND...
#
# Runs a command without the user's settings for Penstock, AWS, OpenTelemetry and proxies. The nodes that the tests and the
# demo start would otherwise obey them, and might even use a real data directory or bucket.
set -euo pipefail

# Go may need the proxy to download libraries, so let it do that first. If it fails, the build reports what is missing.
if [ -n "${HTTPS_PROXY:-}${https_proxy:-}${HTTP_PROXY:-}${http_proxy:-}" ]; then
	"${GO:-go}" mod download || true
fi
unset HTTPS_PROXY https_proxy HTTP_PROXY http_proxy NO_PROXY no_proxy

for name in ${!PENSTOCK_*} ${!AWS_*} ${!OTEL_*}; do
	case $name in
	# These configure the tests themselves.
	PENSTOCK_BINARY | PENSTOCK_PREVIOUS | PENSTOCK_SYSTEMS | PENSTOCK_ALL | PENSTOCK_FULL | PENSTOCK_CORPUS) ;;
	PENSTOCK_TEST_* | PENSTOCK_WRITE_*) ;;
	*) unset "$name" ;;
	esac
done

# The AWS SDK also reads the files in ~/.aws.
export AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null

exec "$@"
