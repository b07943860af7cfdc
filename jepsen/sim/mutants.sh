#!/usr/bin/env bash
# Usage: mutants.sh TIME "BUG..." [FLAG...]
#
# Searches for each planted bug for at most TIME, and prints the first check that it breaks. Without names it takes all
# bugs of internal/mutant. The flags go to the simulator. "make sim-mutants" calls this script.
set -eu
cd "$(dirname "$0")/../.."
limit=$1
bugs=${2:-$(sed -n 's/.* Name = "\([a-z-]*\)".*/\1/p' internal/mutant/mutant.go)}
shift 2

GOGC=400 "${GO:-go}" run ./jepsen/sim/build -tags mutants -o bin/sim-mutants
for bug in $bugs; do
	began=$SECONDS
	found=$(PENSTOCK_MUTANT=$bug bin/sim-mutants -for "$limit" -shrink 0 -totals=false "$@" 2>&1 | grep -A1 -m1 ' broke ' | sed 's/^FAILED: //' || true)
	echo "$bug, $((SECONDS - began)) s: ${found:-NOT FOUND}"
done
