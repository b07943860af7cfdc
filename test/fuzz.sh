#!/usr/bin/env bash
# Usage: fuzz.sh TIME PATTERN [FLAG...]
#
# Runs each fuzz test whose directory and name match PATTERN, as in "wal FuzzSegmentScan", for TIME. The flags go to
# go test. It runs all of them, and then fails if one did. "make fuzz" calls this script.
set -euo pipefail
cd "$(dirname "$0")/.."
limit=$1
pattern=$2
shift 2

# go test fuzzes only one test at a time, so list them. Reading the source finds those of every module.
tests=$(git grep --untracked -o -E '^func Fuzz[A-Za-z0-9_]*' -- '*_test.go' | sed -E 's|/[^/]*:func | |' | grep -E -- "$pattern") || {
	echo "no fuzz test matches $pattern" >&2
	exit 1
}

# By default Go shrinks each input that reaches new code for up to a minute, which would leave no time to search.
flags=(-vet=off -run '^$' -fuzztime "$limit" -fuzzminimizetime 100x "$@")

failed=0
while read -r dir name; do
	if output=$("${GO:-go}" -C "$dir" test -fuzz "^$name\$" "${flags[@]}" 2>&1 </dev/null); then
		inputs=$(sed -n -E 's/.* execs: ([0-9]+) .*/\1/p' <<<"$output" | tail -n 1)

		# go test also succeeds if the test was skipped, or if its seeds took all the time.
		if [ "${inputs:-0}" -gt 0 ]; then
			echo "ok    $dir $name, $inputs inputs"
			continue
		fi
		output+=$'\nno input was generated'
	fi

	failed=1
	echo "FAIL  $dir $name"
	echo "$output"
	echo "rerun: make fuzz FOR=$limit ONLY='^$dir $name\$\$'"
done <<<"$tests"
exit $failed
