#!/usr/bin/env bash
# Runs the tests that "make test" skips: those that call systems.Only, and the connectors.
# "make test-systems" builds their prerequisites and calls this script with REPORT set.
# Arguments are passed to go test, for example -v.
#
# Packages run one at a time, because several tests measure latency or memory.
# TestSystemsTestsCanBeFound checks that every call is written in the form that this script looks for.
set -euo pipefail
cd "$(dirname "$0")/.."

call='systems.Only(t)'
directories=$(grep -rlF --exclude-dir=connect --include='*_test.go' "$call" . | xargs dirname | sort -u)
status=0
for dir in $directories; do
	names=$(awk -F '[ (]' -v call="\t$call" '/^func / { name = $2 } index($0, call) == 1 { print name }' \
		"$dir"/*_test.go | paste -sd '|')
	[ -n "$names" ] || continue
	case $dir in
	./test/*) run=(env CGO_ENABLED=0 "${GO:-go}" test -parallel 3) ;;
	*) run=("$PWD/test/race.sh" test) ;;
	esac
	(cd "$dir" && PENSTOCK_SYSTEMS=1 $REPORT "${run[@]}" -json -vet=off -count=1 -timeout 40m -run "^($names)\$" "$@") || status=1
done
test/connect.sh "$@" || status=1
# This tries every damaged bit of a log. Under the race detector, the same tests take only a sample, and those
# of allocations do not run.
$REPORT "${GO:-go}" test -json -vet=off -timeout 30m -run 'TestEach.*OfALogIsClassified|Allocates' "$@" ./wal || status=1
exit $status
