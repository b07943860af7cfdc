#!/usr/bin/env bash
# Runs a command that builds cmd/penstock, and says what it is waiting for: tools/build-with-progress.sh COMMAND...
# A first build takes minutes, and go itself prints nothing while it compiles.
set -euo pipefail
cd "$(dirname "$0")/.."

# This also downloads the libraries, and go names each of those.
stale=$("${GO:-go}" list -deps -f '{{if .Stale}}{{.ImportPath}}{{end}}' ./cmd/penstock | wc -l)
if [ "$stale" -lt 20 ]; then
	exec "$@"
fi

echo "Compiling $((stale)) packages. The first build takes two to four minutes on two cores; later ones take seconds."
# With -v, go names each package as it begins to compile it. All other lines are errors, and pass through.
GOFLAGS="${GOFLAGS:-} -v" "$@" 2>&1 | {
	begun=0
	printed=$SECONDS
	while IFS= read -r line; do
		if [[ ! $line =~ ^[[:alnum:]_./-]+$ ]]; then
			echo "$line" >&2
			continue
		fi
		begun=$((begun + 1))
		if [ $((SECONDS - printed)) -ge 10 ]; then
			printf '%5ds  %d of %d: %s\n' "$SECONDS" "$begun" "$stale" "$line"
			printed=$SECONDS
		fi
	done
}
