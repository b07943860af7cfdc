#!/usr/bin/env bash
# Usage: test/run.sh SUITE... -- [FLAG...]
#
# Runs suites of tests one after the other, and ends with one line that counts them. Each suite is a function below.
# The flags go to go test. Use the targets of the Makefile, which build and install what each suite needs.
set -uo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go}
report=$PWD/bin/report
module_dir=.

suites=()
while [ $# -gt 0 ] && [ "$1" != -- ]; do
	suites+=("$1")
	shift
done
flags=("${@:2}")

# go_test ARGUMENT... The flags come last, so that they override those of a suite.
go_test() {
	local own status=0
	own=$(mktemp)
	"$report" "$own" "$go" -C "$module_dir" test -json -vet=off -timeout 40m "$@" ${flags[@]+"${flags[@]}"} || status=1
	# Some suites select tests by name, and must notice if one is renamed.
	if [ ! -s "$own" ] && [ ${#flags[@]} = 0 ]; then
		echo "FAILED: no test has run: go test $*" >"$own"
		status=1
	fi
	cat "$own" >>"$results"
	rm "$own"
	return $status
}

# The race detector needs a second copy of every library. The largest are not optimized, so that they compile faster.
race_flags=(-race)
for large in github.com/aws google.golang.org/grpc github.com/miekg golang.org/x/net; do
	race_flags+=("-gcflags=$large/...=-dwarf=false -N -l")
done
# Packages run side by side, and the detector needs no second thread, because it looks for missing synchronization.
race_test_flags=("${race_flags[@]}" -cpu 1)
# By default, every binary with the race detector sleeps for a second before it exits.
export GORACE=${GORACE:-atexit_sleep_ms=50}

# with_tests PATTERN... lists the packages that have tests, and those that are broken, so that go test reports them.
with_tests() { "$go" -C "$module_dir" list -e -f '{{if or .TestGoFiles .XTestGoFiles .Error}}{{.ImportPath}}{{end}}' "$@"; }

cores=$(getconf _NPROCESSORS_ONLN)
jobs=$((cores + 1)) # because some tests wait

# The slowest packages come first, so that none of them runs alone at the end.
module=$("$go" list -m)
unit_packages() {
	with_tests ./node ./fsm ./cluster ./wal ./emit ./node/api ./... "$module/client/..." "$module/plugin/..." | grep -v "^$module/test/"
}

# Less garbage collection saves CPU time in the compiler, the linker and the tests. The tools run side by side, so each of
# them needs only one thread, and then wastes no time on idle ones.
packages() { GOGC=400 go_test -toolexec 'env GOMAXPROCS=1' -p "$jobs" $(unit_packages) ./test/repo; }

# With the race detector, tests need too much memory for that. So only their compilation gets the higher GOGC.
compile_race() {
	export CGO_ENABLED=1
	GOGC=400 "$go" list -e -export -test "${race_flags[@]}" $(unit_packages) >/dev/null # go test reports any error
}

# Here ./node takes as long as all other packages together, so it must have a core to itself.
#
# THIRD=0, 1 or 2 selects the tests by the length of their name, modulo three. So each test is in exactly one third.
race() {
	local names=.
	case ${THIRD:-} in
	"") ;;
	[012]) names="^(...)*.{$THIRD}\$" ;;
	*)
		echo "FAILED: THIRD must be 0, 1 or 2, not $THIRD" >>"$results"
		return 1
		;;
	esac

	compile_race
	go_test "${race_test_flags[@]}" -p "$cores" -run "$names" $(unit_packages)
}

# In the suites with processes, -count=1 turns the test cache off, because it does not notice a changed binary.
smoke() { go_test -count=1 -run '^TestPayloadsSentToAFollowerAreDeliveredByteForByte$' ./test/e2e; }

e2e() { go_test -count=1 -parallel 3 $(with_tests ./test/... | grep -vxF "$module/test/repo"); }

# test/upgrade.sh provides the binary of the last release. Four clusters at once would crowd a machine with two cores.
upgrade() { go_test -count=1 -parallel 2 -run '^TestUpgrade' ./test/e2e; }

# systems_in DIRECTORY runs the tests of a package that call systems.Only. TestSystemsTestsCanBeFound checks that every call
# is written in the form that this function looks for.
systems_call='systems.Only(t)'
systems_in() {
	local names
	names=$(awk -F '[ (]' -v call="\t$systems_call" '/^func / { name = $2 } index($0, call) == 1 { print name }' "$1"/*_test.go | paste -sd '|')
	[ -n "$names" ] || return 0
	# The long package tests take up to four times as long with the race detector, so only "make test-all" turns it on.
	# They then need a longer timeout, which also counts the time that a package at idle priority waits for a core.
	if [ "${PENSTOCK_ALL:-}" = 1 ] && [[ $1 != ./test/* ]]; then
		CGO_ENABLED=1 go_test "${race_test_flags[@]}" -count=1 -timeout 2h -run "^($names)\$" "$1"
	else
		go_test -count=1 -parallel 3 -run "^($names)\$" "$1"
	fi
}

# systems_in_each DIRECTORY... runs one package after the other.
systems_in_each() {
	local status=0 dir
	for dir; do
		systems_in "$dir" || status=1
	done
	return $status
}

# Tests of real processes mostly wait, so the systems tests run in three groups that overlap:
#
#   ./test/e2e    | all other packages
#                 | connectors_and_clients
#   systems_without_deadlines, on the CPU time that is left
#
# A package that mounts anything must stay among the other packages, because a new mount namespace keeps the mounts of
# concurrent tests alive.
without_deadlines=(
	./node ./jepsen/sim ./cluster ./cluster/repair ./emit ./fsm ./test/publish
	./internal/spec/schema ./node/api ./node/audit ./node/storage/retention ./node/telemetry
)
after_connectors=(./test/openapi ./test/queues)

other_systems_packages() {
	grep -rlF --exclude-dir=connect --exclude-dir=bin --include='*_test.go' "$systems_call" . | xargs dirname | sort -u |
		grep -vxF "$(printf '%s\n' ./test/e2e "${without_deadlines[@]}" "${after_connectors[@]}")"
}

systems() {
	export PENSTOCK_SYSTEMS=1
	local status=0 pids=() pid

	systems_without_deadlines &
	pids+=($!)

	# Several of these load the nodes fully and allow no election, so nothing else of normal priority runs beside them.
	systems_in ./test/e2e || status=1

	connectors_and_clients &
	pids+=($!)
	systems_in_each $(other_systems_packages) || status=1

	for pid in "${pids[@]}"; do
		wait "$pid" || status=1
	done
	return $status
}

# These tests only compute, or run in virtual time, so they pass however long they have to wait for a core.
# Call the function in a subshell, because it lowers the priority of its shell.
systems_without_deadlines() {
	local status=0 shell=$BASHPID
	chrt --idle --pid 0 "$shell" || renice 19 "$shell"

	systems_in_each "${without_deadlines[@]}" || status=1
	# These try every damaged bit of a log. In all other suites they take a sample.
	go_test -run 'TestEach.*OfALogIsClassified' ./wal || status=1
	# The random logs of the state machine have more seeds here.
	go_test ./fsm || status=1
	return $status
}

connectors_and_clients() {
	local status=0
	connect || status=1
	systems_in_each "${after_connectors[@]}" || status=1
	return $status
}

connect() {
	local module_dir=connect
	PENSTOCK_SYSTEMS=1 go_test -count=1 -p 1 -parallel 3 $(with_tests ./...)
}

soak() {
	go_test -count=1 -p 1 -timeout 2h ./fsm/... ./wal/... ./dlq ./emit ./node ./jepsen/sim &&
		go_test -count=1 -p 1 -parallel 1 -timeout 6h $(with_tests ./test/...)
}

# rerun runs the tests that a line of the report names, in the variables PACKAGE, TEST, MODULE_DIR and RACE.
rerun() {
	local module_dir=${MODULE_DIR:-.} selection=(-count=1 -timeout 6h -run "^(${TEST:-.*})\$" "${PACKAGE:?name a package}")
	if [ -n "${RACE:-}" ]; then
		CGO_ENABLED=1 go_test "${race_test_flags[@]}" "${selection[@]}"
	else
		go_test "${selection[@]}"
	fi
}

# This one runs no test, so there is nothing to count.
if [ "${suites[*]}" = compile_race ]; then
	compile_race
	exit
fi

results=$(mktemp)
failed=0
for suite in "${suites[@]}"; do
	("$suite") || failed=1
done
"$report" "$results" || failed=1
exit $failed
