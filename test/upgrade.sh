#!/usr/bin/env bash
# Usage: test/upgrade.sh COMMIT BINARY [FLAG...]
#
# Runs the upgrade tests from BINARY to this build. If BINARY is empty, they start from a build of COMMIT, which stays in
# bin/releases. The flags go to go test. Use "make test-upgrade", which builds all else that the tests need.
set -euo pipefail
cd "$(dirname "$0")/.."
commit=$1
previous=$2

# leave_out REASON ends the script with success. .ci/run repeats the line in its summary.
leave_out() {
	echo "UPGRADE TEST LEFT OUT, because the last release ($commit) cannot be built: $1"
	exit 0
}

leave_out_without_commit() {
	[ -e .git ] || leave_out "this source has no Git history; use a clone, or pass FROM=FILE"

	# This comes first, so that a Git that doesn't work here is an error and no reason to skip.
	local is_shallow
	is_shallow=$(git rev-parse --is-shallow-repository)

	if git cat-file -e "$commit" 2>/dev/null; then
		return
	elif [ "$is_shallow" = true ]; then
		leave_out "this clone is shallow; run git fetch --unshallow, or pass FROM=FILE"
	else
		leave_out "this repository lacks that commit; fetch it, or pass FROM=FILE"
	fi
}

# build_release FILE builds the commit with its own Makefile.
build_release() {
	tree=$(mktemp -d)
	trap 'rm -rf "$tree"' EXIT
	git archive "$commit" | tar -x -C "$tree"

	# Neither a Go workspace nor the make variables of this tree may reach that build.
	local workspace=off
	[ ! -e "$tree/go.work" ] || workspace=$tree/go.work
	echo "building the last release, $(cat "$tree/VERSION"), from $commit"
	GOWORK=$workspace MAKEFLAGS='' make -s -C "$tree" build-core VERSION="$(cat "$tree/VERSION")" REVISION="${commit:0:8}"

	# The last step is a rename, so that an interrupted build never leaves a file that looks complete.
	mkdir -p "$(dirname "$1")"
	cp "$tree/bin/penstock" "$1.partial"
	mv "$1.partial" "$1"
}

if [ -z "$previous" ]; then
	previous=bin/releases/$commit/penstock
	if [ ! -x "$previous" ]; then
		leave_out_without_commit
		build_release "$previous"
	fi
elif [ ! -f "$previous" ] || [ ! -x "$previous" ]; then
	echo "FROM must be the binary of a release, but $previous is not an executable file" >&2
	exit 1
fi

[[ $previous = /* ]] || previous=$PWD/$previous
PENSTOCK_PREVIOUS=$previous test/isolate.sh test/run.sh upgrade -- "${@:3}"
